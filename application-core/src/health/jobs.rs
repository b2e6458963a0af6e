//! The results that background jobs report, for logs and metrics.

use super::accounts::Account;
use crate::store::StoreError;
use std::time::Duration;

/// A result of a job, for logs and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observation<'a> {
    /// The store rejected a job's request.
    /// Reported once until the job succeeds; the relay reports outages.
    Refused {
        /// The job's name.
        job: &'static str,
        /// The store's reason.
        reason: &'a str,
    },
    /// The database user cannot run bulk actions, which is normal for a relay-only user.
    /// Reported once.
    BulkActionsUnavailable(&'a str),
    /// Retention removed this many events.
    Removed(u64),
    /// The backlog was measured. A value is `None` if the store did not provide it.
    Backlog {
        /// The event counts.
        depth: Option<&'a Depth>,
        /// Aggregates that are blocked or paused.
        blocked_aggregates: Option<u64>,
    },
    /// This destination now uses its topic's added partitions.
    HandoverCompleted(&'a str),
    /// Reconciliation's counts for this process's destinations; empty if the store did not provide
    /// them.
    Reconciled(&'a [Account]),
}

/// Receives [`Observation`]s. It must not block.
pub trait JobObserver: Send + Sync {
    /// Called once for each observation.
    fn observe(&self, observation: Observation<'_>);
}

impl JobObserver for () {
    fn observe(&self, _: Observation<'_>) {}
}

/// Reports the first refusal in a series of a job's failures.
pub(crate) struct FailureReporter<'a> {
    job: &'static str,
    observer: &'a dyn JobObserver,
    reported: bool,
}

impl<'a> FailureReporter<'a> {
    /// A reporter for the named job.
    pub(crate) fn new(job: &'static str, observer: &'a dyn JobObserver) -> Self {
        Self { job, observer, reported: false }
    }

    /// Returns the value of a successful result.
    pub(crate) fn check<T>(&mut self, result: Result<T, StoreError>) -> Option<T> {
        match &result {
            Ok(_) => self.reported = false,
            Err(StoreError::Refused { what: reason, .. }) if !self.reported => {
                self.reported = true;
                let job = self.job;
                self.observer.observe(Observation::Refused { job, reason });
            }
            Err(_) => {}
        }
        result.ok()
    }
}

/// The size of the backlog. Large counts are capped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Depth {
    /// Pending events by destination.
    pub destinations: Vec<Waiting>,
    /// Failed events.
    pub failures: Vec<FailedCount>,
    /// Events parked behind a failed event.
    pub parked: u64,
    /// Requeued events that retention has not removed yet.
    pub requeued: u64,
    /// All appends, including rolled-back ones; `None` while the outbox is empty.
    pub appends: Option<u64>,
}

/// The failed events of one destination that have the same state and failure class.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailedCount {
    /// The destination.
    pub destination: String,
    /// The delivery state, such as `EXHAUSTED`.
    pub state: String,
    /// The failure class, or empty if there is none.
    pub class: String,
    /// The count.
    pub events: u64,
}

/// The pending events of one destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The destination.
    pub destination: String,
    /// The count; a lower bound if `uncounted` is not zero.
    pub events: u64,
    /// The number of its partitions (lanes) whose count was capped.
    pub uncounted: u64,
    /// The age of the oldest event; zero if there is none.
    pub age: Duration,
}
