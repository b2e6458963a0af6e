//! The reasons for which the client stops. The client retries all other failures.

use super::HostError;
use crate::Error;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The URL, the token or the TLS setup is unusable.
    #[error("cannot call the host; check its URL, its certificate and the token")]
    Configuration(#[source] Error),
    /// The host or a proxy answered with this HTTP status, such as 401 for an expired token.
    #[error(
        "the host answered with HTTP status {0}; check its URL, the token and the command's size"
    )]
    Status(u16),
    /// The host rejected the request or the command.
    #[error(transparent)]
    Rejected(#[from] HostError),
    /// The host's answer cannot be trusted.
    #[error(transparent)]
    Violation(#[from] Violation),
}

/// Why a cursor must not advance. The numbers are sequence numbers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// A message does not match the protocol's schema, or does not answer the request.
    #[error(
        "the host sent a malformed or unsupported message; check its URL, or upgrade this client"
    )]
    Malformed,
    /// A message or a saved cursor has another `source`.
    #[error(
        "the host's source is not the expected one; if its database was replaced, rebuild your state with a new cursor"
    )]
    OtherHost,
    /// An update or a saved cursor belongs to another session.
    #[error(
        "the update or the cursor belongs to another session; keep one cursor for each session"
    )]
    OtherSession,
    /// The profile does not list this application update.
    #[error("update {0} has the unknown name `{1}`; handle it, and add it with `Profile::update`")]
    UnknownUpdate(u64, String),
    /// An applied update arrived again with another identity or other data.
    #[error(
        "update {0} differs from the one that was applied, as after a restore; rebuild your state with a new cursor"
    )]
    ChangedDuplicate(u64),
    /// An applied update arrived again, and the cursor no longer has its hash.
    #[error(
        "update {0} arrived again and is too old to compare; read the updates after your saved cursor"
    )]
    UnverifiableDuplicate(u64),
    /// The session ends before the cursor.
    #[error(
        "the host no longer has update {0}, as after a restore; rebuild your state with a new cursor"
    )]
    HistoryLost(u64),
    /// The host reports that the session has this update, but does not return it.
    #[error(
        "the host has not returned update {0} for 30 seconds, although the session has reached it; \
         have the host's history checked"
    )]
    MissingUpdate(u64),
}
