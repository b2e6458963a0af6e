//! The errors that handlers return, and how each affects the command.
//!
//! Invariant: only a [`Failure`] reaches the client.
//! Database messages may quote values, so they are not logged either.
//!
//! A boxed `anyhow` error hides the type of the error inside it, but not its source. Each error
//! with a meaning is therefore recognised by a private source.

use crate::Later;
use application_core::causes;
use outbound_persistence_postgres::guard;
use sessions_core::HandlerError;

/// A handler's error. [`Failure`], [`Cancelled`] and [`Later`] have their own meanings. Any other
/// error is logged, so it should not contain payloads, and the command is tried up to five times.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A business error for the client.
/// From a handler, it makes the outcome `failed`. From a validator, it rejects the command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", .0.code, .0.message)]
pub struct Failure(#[source] pub(crate) Declined);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the command failed")]
pub(crate) struct Declined {
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Failure {
    /// `code` should match `[a-z][a-z0-9_.-]*`; other characters are replaced.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Declined { code, message })
    }
}

/// The handler has stopped and left no external effect. The outcome is `cancelled`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cancelled;

/// The source by which [`Cancelled`] is recognised.
#[derive(Debug, thiserror::Error)]
#[error("the handler stopped")]
struct Stopped;

impl std::fmt::Display for Cancelled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the command was cancelled")
    }
}

impl std::error::Error for Cancelled {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&Stopped)
    }
}

/// An output, update or state that the session protocol cannot carry, such as one with a fractional
/// number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {}", .0.0)]
pub struct InvalidOutput(#[source] BrokenRule);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the protocol cannot carry the value")]
struct BrokenRule(String);

impl InvalidOutput {
    pub(crate) fn new(rule: String) -> Self {
        Self(BrokenRule(rule))
    }
}

/// The problems found in a service's actors and settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid session configuration: {}", .0.join("; "))]
pub struct ConfigurationError(pub Vec<String>);

const SERIALIZATION_FAILURE: &str = "40001";
const DEADLOCK_DETECTED: &str = "40P01";
const IN_FAILED_TRANSACTION: &str = "25P02";

/// Decides from a handler's error whether its command fails, is cancelled or is tried again.
pub(crate) fn classify(error: &Error) -> HandlerError {
    if let Some(Later(reason)) = Later::find(&**error) {
        return HandlerError::Later(reason);
    }

    for cause in causes(&**error) {
        if let Some(Declined { code, message }) = cause.downcast_ref() {
            return HandlerError::Failed { code: (*code).to_owned(), message: message.clone() };
        } else if cause.is::<Stopped>() {
            return HandlerError::Cancelled;
        } else if let Some(BrokenRule(rule)) = cause.downcast_ref() {
            return HandlerError::InvalidOutput(rule.clone());
        } else if countersign::Error::is_frozen(cause) {
            return HandlerError::Transient(cause.to_string());
        }
    }

    let Some(database) = guard::database_error(&**error) else {
        return HandlerError::Unexpected(error.to_string());
    };

    let code = database.code().unwrap_or_default();
    let mut reason = format!("a statement of the handler failed with SQLSTATE {code}");
    // Class 42 names missing objects and privileges, never values.
    if code.starts_with("42") {
        reason = format!("{reason}: {}", database.message());
    } else if let Some(constraint) = database.constraint() {
        reason = format!("{reason}, constraint {constraint}");
    }

    match &*code {
        SERIALIZATION_FAILURE | DEADLOCK_DETECTED => HandlerError::Transient(reason),
        IN_FAILED_TRANSACTION => {
            HandlerError::Unexpected(format!("{reason}, because it ignored an earlier failure"))
        }
        _ => HandlerError::Unexpected(reason),
    }
}
