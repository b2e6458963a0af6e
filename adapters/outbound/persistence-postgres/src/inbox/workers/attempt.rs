//! The state of one attempt to have a worker process handle an event. The attempt is first
//! *screened*, which asks whether the event is still deliverable, and then *offered* as a *request*:
//! a row of `inbox_request` that a worker claims.

use application_core::inbox::ports::{FailedAttempt, Received};
use domain_core::inbox::Answer;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) type Outcome = Result<Answer, FailedAttempt>;

/// An attempt that has no outcome yet.
pub(super) struct Attempt {
    pub(super) event: Arc<Received>,
    pub(super) stage: Stage,
    pub(super) is_suspect: bool,
    pub(super) reply: oneshot::Sender<Outcome>,
}

pub(super) enum Stage {
    /// The event is a *suspect*: it has timed out before, and so may crash a worker. It waits until
    /// no other suspect is in flight, at most until this time.
    Waiting(Instant),
    /// The event has not been offered to the workers.
    Unoffered,
    /// The request with this token awaits a worker, or a worker is handling it. An event that
    /// `is_stored` for a retry must be screened again afterwards, which deletes its stored record.
    Offered { token: String, is_stored: bool },
    /// The request is gone, and another screening must tell whether the event was applied.
    Gone,
}

impl Attempt {
    /// The token of its open request.
    pub(super) fn token(&self) -> Option<&str> {
        match &self.stage {
            Stage::Offered { token, .. } => Some(token),
            Stage::Waiting(_) | Stage::Unoffered | Stage::Gone => None,
        }
    }

    pub(super) fn needs_screening(&self) -> bool {
        matches!(self.stage, Stage::Unoffered | Stage::Gone)
    }
}

/// What one transaction has done for an attempt.
pub(super) enum Progress {
    Unchanged,
    Reached(Stage),
    Ended(Outcome),
}
