//! The progress and the failures that a cutover (a change of the outbox's publisher) reports.

use crate::store::StoreError;
use serde::Serialize;

/// Progress of a run or an abort.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(tag = "event", content = "detail", rename_all = "camelCase")]
pub enum Event<'a> {
    /// A step begins.
    Started {
        /// Its number, from 1.
        number: usize,
        /// The number of steps.
        total: usize,
        /// Its name.
        step: &'a str,
        /// Its description.
        description: &'a str,
    },
    /// The current step reports its progress, or what it waits for.
    Progress(&'a str),
    /// The operator must make this change on the platform.
    NeedsPlatform(&'a str),
    /// This step has taken effect, and is not recorded yet.
    Applied(&'a str),
    /// This step is recorded as done.
    Recorded(&'a str),
    /// This step has been undone, and that is not recorded yet.
    Undone(&'a str),
    /// A forced abort skipped a step that could not be undone.
    NotUndone {
        /// Its name.
        step: &'a str,
        /// The reason.
        reason: &'a str,
    },
}

/// Receives [`Event`]s. It must not block.
pub trait CutoverObserver: Send + Sync {
    /// Called once for each event.
    fn observe(&self, event: Event<'_>);

    /// Whether the operator has asked the run to stop. It then ends like a failed one.
    fn is_interrupted(&self) -> bool {
        false
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is not allowed now. Nothing was changed.
    #[error("{0}")]
    Rejected(String),
    /// A step failed. The cutover can be resumed.
    #[error("step {step} failed: {reason}")]
    Step {
        /// Its name.
        step: &'static str,
        /// The reason.
        reason: String,
    },
    /// A step could not be undone. The abort can be repeated.
    #[error("step {step} could not be undone: {reason}")]
    Undo {
        /// Its name.
        step: &'static str,
        /// The reason.
        reason: String,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}
