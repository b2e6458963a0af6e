//! Turns a request that has ended into the result of its attempt. A *request* asks a worker process
//! to run its handler for one event. The worker deletes it in the handler's transaction, and inserts
//! an *inbox row* that records the event as applied.

use super::attempt::{Attempt, Progress, Stage};
use crate::columns::from_row;
use application_core::inbox::ports::{ApplyError, FailedAttempt, Later, Received, Response};
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Answer, Trouble, TroubleClass};

/// The handler has failed, and a retry cannot help.
const REJECTED: &str = "REJECTED";
/// The handler has failed, and a retry may succeed.
const FAILED: &str = "FAILED";
/// The worker has crashed or hung.
const TIMED_OUT: &str = "TIMED_OUT";
/// No worker has asked for events of this contract, which is the event's type.
const NO_WORKER: &str = "NO_WORKER";

/// A row of the SQL function `collect_requests`.
pub(super) struct Collected {
    /// The request's token.
    pub(super) request: String,
    /// One of the constants above, or `GONE` for a request that no longer exists.
    outcome: String,
    /// After a failure, the handler's error. It may quote the payload, so it goes only into the
    /// response's excerpt, which is not logged. With `GONE`, the inbox row's hashes, if there is one.
    detail: Option<String>,
}
from_row!(Collected: request, outcome, detail);

impl Collected {
    pub(super) fn has_timed_out(&self) -> bool {
        self.outcome == TIMED_OUT
    }

    pub(super) fn into_progress(self, attempt: &Attempt) -> Progress {
        let later = |reason: &str| ApplyError::Later(Later(reason.to_owned()));

        // Only a failure that the worker itself has reported has a kind, and counts as a response.
        let (error, kind) = match self.outcome.as_str() {
            REJECTED => {
                let reason = "the worker's handler rejected the event";
                let rejection = Trouble::new(TroubleClass::HandlerFailed, reason);
                (ApplyError::Failed(rejection), Some(FailureKind::Rejected))
            }
            FAILED => (later("the worker's handler failed"), Some(FailureKind::Transient)),
            TIMED_OUT => (
                later("the worker did not finish within `timeout`; it may have crashed or hung"),
                None,
            ),
            NO_WORKER => {
                let contract = attempt.event.contract_id.as_str();
                (later(&format!("no running worker has a handler for {contract}")), None)
            }
            _ => return self.progress_when_gone(attempt),
        };

        let response = kind.map(|kind| Response {
            status: Response::WORKER,
            kind,
            excerpt: self.detail.unwrap_or_default(),
        });
        Progress::Ended(Err(FailedAttempt { error, response }))
    }

    /// The attempt has succeeded if the inbox row is that of its event. It needs another transaction
    /// if there is no such row, or if a record that was stored for a retry must be deleted.
    fn progress_when_gone(&self, attempt: &Attempt) -> Progress {
        let is_stored = matches!(attempt.stage, Stage::Offered { is_stored: true, .. });
        if !is_stored && self.detail == Some(hashes(&attempt.event)) {
            Progress::Ended(Ok(Answer::Applied))
        } else {
            Progress::Reached(Stage::Gone)
        }
    }
}

/// The hashes of an event's content, and of its key and type, as `collect_requests` returns them.
/// They tell it from another event with the same id.
fn hashes(event: &Received) -> String {
    let key_and_type = event.record.twin_hash().unwrap_or_default();
    hex::encode([&event.envelope_sha256, key_and_type].concat())
}
