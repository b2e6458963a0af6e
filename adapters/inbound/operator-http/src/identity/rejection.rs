//! Why a token was rejected, and the log of those reasons.
//!
//! Invariant: a detail quotes single claims, never the token.

use domain_core::severity::code;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Each reason is logged at most this often, so that a flood can neither fill the log nor hide
/// another reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const EXCERPT_BYTES: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Reason {
    MissingToken,
    TooLong,
    Malformed,
    UnknownKey,
    BadSignature,
    WrongIssuer,
    WrongAudience,
    Expired,
    SignedOut,
    NotYetValid,
    InvalidSubject,
    MissingRoles,
    CrossOrigin,
    SsoFailed,
    SsoStale,
}

#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) reason: Reason,
    /// For the log only, because it reveals the configuration.
    pub(crate) detail: String,
}

impl Reason {
    pub(crate) fn because(self, detail: impl Into<String>) -> Rejection {
        Rejection { reason: self, detail: detail.into() }
    }

    /// The log's `reason` field.
    fn as_str(self) -> &'static str {
        match self {
            Self::MissingToken => "missing_token",
            Self::TooLong => "too_long",
            Self::Malformed => "malformed",
            Self::UnknownKey => "unknown_key",
            Self::BadSignature => "bad_signature",
            Self::WrongIssuer => "wrong_issuer",
            Self::WrongAudience => "wrong_audience",
            Self::Expired => "expired",
            Self::SignedOut => "signed_out",
            Self::NotYetValid => "not_yet_valid",
            Self::InvalidSubject => "invalid_subject",
            Self::MissingRoles => "missing_roles",
            Self::CrossOrigin => "cross_origin",
            Self::SsoFailed => "sso_failed",
            Self::SsoStale => "sso_stale",
        }
    }

    /// The advice that the console shows.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Expired => "Your session has expired. Sign in again.",
            Self::SignedOut => {
                "This session has ended, because you signed out. Sign in again, with a new token if you paste one."
            }
            Self::MissingRoles => {
                "Your account has none of the roles that Countersign accepts. Ask an administrator to assign one."
            }
            Self::TooLong => {
                "The token exceeds the limit of 32 KiB. Configure your identity provider to include fewer claims."
            }
            Self::SsoFailed => {
                "The identity provider is unavailable or refused the sign-in. The server's log gives the reason under the code NO_TOKEN."
            }
            Self::SsoStale => {
                "This sign-in has expired, or began in another browser. Sign in again."
            }
            _ => {
                "The token is not valid here. The server's log gives the reason under the code NO_TOKEN."
            }
        }
    }
}

/// A claim as JSON, which escapes line breaks, cut to a bounded length.
pub(super) fn excerpt(claim: Option<&Value>) -> String {
    let text = claim.map_or_else(|| "missing".to_owned(), Value::to_string);
    if text.len() > EXCERPT_BYTES {
        format!("{}…", &text[..text.floor_char_boundary(EXCERPT_BYTES)])
    } else {
        text
    }
}

/// Logs rejections, each reason at most once per [`LOG_INTERVAL`].
#[derive(Default)]
pub(crate) struct RejectionLog(Mutex<LogState>);

#[derive(Default)]
struct LogState {
    /// The number of rejections so far.
    total: u64,
    /// When each reason was last logged.
    logged: HashMap<Reason, Instant>,
}

impl RejectionLog {
    /// Counts and logs a rejection, and returns its reason.
    pub(crate) fn record(&self, rejection: &Rejection) -> Reason {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let LogState { total, logged } = &mut *state;
        *total += 1;

        if logged.get(&rejection.reason).is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged.insert(rejection.reason, Instant::now());
            tracing::warn!(
                code = code::NO_TOKEN,
                reason = rejection.reason.as_str(),
                detail = rejection.detail,
                strangers = *total,
                "rejected a request without a valid token; each reason is logged at most every 10 seconds"
            );
        }
        rejection.reason
    }
}
