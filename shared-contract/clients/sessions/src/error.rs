//! The errors that handlers return, and how each affects the command.
//!
//! Invariant: only a [`Failure`] reaches the client. Database messages may quote values, so they are not logged either.

use crate::Later;
use application_core::sessions::HandlerError;

/// A handler's error. [`Failure`], [`Cancelled`] and [`Later`] have their own meanings. Any other error is logged, so it
/// should not contain payloads, and the command is tried up to five times.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A business error for the client. A handler's makes the outcome `failed`; a validator's rejects the command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Failure {
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Failure {
    /// `code` should match `[a-z][a-z0-9_.-]*`; other characters are replaced.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }
}

/// The handler has stopped and left no external effect. The outcome is `cancelled`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the command was cancelled")]
pub struct Cancelled;

/// An output, update or state that DASP cannot carry, such as one with a fraction.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {0}")]
pub struct InvalidOutput(pub(crate) String);

/// Everything that is wrong with a service's actors and settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid session configuration: {}", .0.join("; "))]
pub struct ConfigurationError(pub Vec<String>);

pub(crate) fn classify(error: &Error) -> HandlerError {
    let outermost: &(dyn std::error::Error + 'static) = &**error;
    for cause in std::iter::successors(Some(outermost), |error| error.source()) {
        if let Some(Failure { code, message }) = cause.downcast_ref() {
            return HandlerError::Failed {
                code: (*code).to_owned(),
                message: message.clone(),
            };
        } else if cause.is::<Cancelled>() {
            return HandlerError::Cancelled;
        } else if let Some(Later(reason)) = cause.downcast_ref() {
            return HandlerError::Later(reason.clone());
        } else if let Some(InvalidOutput(rule)) = cause.downcast_ref() {
            return HandlerError::InvalidOutput(rule.clone());
        } else if let Some(countersign::Error::Frozen) = cause.downcast_ref() {
            return HandlerError::Transient(cause.to_string());
        } else if let Some(sqlx::Error::Database(database)) = cause.downcast_ref() {
            let code = database.code().unwrap_or_default();
            let mut reason = format!("a statement of the handler failed with SQLSTATE {code}");
            // Class 42 names missing objects and privileges, never values.
            if code.starts_with("42") {
                reason = format!("{reason}: {}", database.message());
            } else if let Some(constraint) = database.constraint() {
                reason = format!("{reason}, constraint {constraint}");
            }
            return match &*code {
                "40001" | "40P01" => HandlerError::Transient(reason),
                _ => HandlerError::Unexpected(reason),
            };
        }
    }
    HandlerError::Unexpected(error.to_string())
}
