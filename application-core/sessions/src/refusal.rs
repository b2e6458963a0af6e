//! Why a request to a session is refused.

use application_core::store::StoreError;

/// A rejected request, with its error code from the DASP draft. Nothing was changed, unless the
/// store reports an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The message or the command's input is invalid.
    #[error("{0}")]
    InvalidMessage(String),
    /// The message uses another protocol version.
    #[error("unsupported protocol version; `type` must start with dasp.v1.")]
    UnsupportedVersion,
    /// The session has another profile.
    #[error("`profile` does not match the session's profile; check its id and version")]
    UnsupportedProfile,
    /// The session's profile has no such command.
    #[error("the session does not support this command; check `name`")]
    UnsupportedCommand,
    /// The session or command does not exist, or the caller may not see it.
    #[error(
        "the session or command does not exist, or you are not allowed to see it; check its id and your roles"
    )]
    NotFound,
    /// The session is another actor's, or the command's id was used for something else.
    #[error(
        "the id is already in use: `session_id` belongs to another actor, or `command_id` to a different command; use a new id"
    )]
    Conflict,
    /// The session has no such update yet.
    #[error(
        "the cursor is past the session's last update; pass a sequence number that you have received, or 0"
    )]
    InvalidCursor,
    /// The session has reached its capacity.
    #[error(
        "the session has reached its capacity and accepts no more commands; use another session"
    )]
    LimitExceeded,
    /// The profile declines the command.
    #[error("{message}")]
    Declined {
        /// The profile's error code: `[a-z][a-z0-9_.-]*`.
        code: &'static str,
        /// The error message.
        message: String,
    },
    /// The store failed or is unavailable.
    #[error("the session store failed or is unavailable; retry with the same ids")]
    Unavailable(#[from] StoreError),
}

impl Refusal {
    /// The stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::InvalidMessage(_) => "invalid_message",
            Self::UnsupportedVersion => "unsupported_version",
            Self::UnsupportedProfile => "unsupported_profile",
            Self::UnsupportedCommand => "unsupported_command",
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::InvalidCursor => "invalid_cursor",
            Self::LimitExceeded => "limit_exceeded",
            Self::Declined { code, .. } => code,
            Self::Unavailable(_) => "unavailable",
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(error) if !matches!(error, StoreError::Refused { .. }))
    }
}
