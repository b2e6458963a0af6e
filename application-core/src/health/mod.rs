//! The health of a process: current findings, readiness for each role, and the log lines for their changes.
//!
//! Invariant: normal operation produces no log line. A finding is logged once when it starts and once when it clears.

pub(crate) mod accounts;
mod append;
mod deployment;
mod durability;
mod finding;
mod identity;
pub(crate) mod jobs;
mod readiness;
mod report;
pub(crate) mod routes;
mod state;
#[cfg(test)]
mod state_tests;

#[doc(hidden)]
pub use append::AppendObstacle;
pub use finding::{About, Finding};
pub use readiness::Role;
pub use report::{LaneReport, Level, Line, Reason, Report};
pub use state::HealthState;

use crate::clock::Clock;
use crate::relay::ports::{Broker, RouteProblem};
use crate::relay::{Observation, Observer};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A [`HealthState`] with a clock, shared by the relay, the background jobs and the status endpoints.
pub struct HealthMonitor {
    clock: Arc<dyn Clock>,
    state: Mutex<HealthState>,
}

impl HealthMonitor {
    /// Creates a monitor that is not ready until [`start`](Self::start) is called.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let state = Mutex::default();
        Self { clock, state }
    }

    /// Shortens the readiness debounce, for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn with_max_debounce(self, maximum: std::time::Duration) -> Self {
        let mut state = self.state();
        state.debounce.0 = state.debounce.0.min(maximum);
        drop(state);
        self
    }

    fn state(&self) -> MutexGuard<'_, HealthState> {
        // The state stays readable after a panic during an update.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current health.
    pub fn report(&self) -> Report {
        self.state().report(self.clock.now())
    }

    /// Records that the database is reachable and the relay has started.
    pub fn start(&self) {
        self.state().start();
    }

    /// Probes the broker, so that an outage is detected even when there is nothing to send.
    pub fn probe(&self, broker: &dyn Broker) {
        let now = self.clock.now();
        self.state()
            .probe(now, broker.reachable(), |lane| broker.ready(lane));
    }

    /// Records the store's count of failed events.
    pub fn set_failed_events(&self, count: usize) {
        self.state().set_failed_events(self.clock.now(), count);
    }

    /// Replaces the findings of one source.
    pub fn set_findings(&self, source: &'static str, findings: Vec<Finding>) {
        self.state()
            .set_findings(self.clock.now(), source, findings);
    }

    /// Records whether a managed connector is the publication authority. The relay then needs no Write ACL.
    pub fn set_cdc_active(&self, active: bool) {
        self.state().set_cdc_active(active);
    }

    /// Records the quota delay on the relay's producer, or that there is none.
    pub fn set_throttling(&self, delay: Option<Duration>) {
        let finding = delay.map(|delay| Finding::throttled(About::Whole("producer"), delay));
        self.set_findings(state::QUOTA, finding.into_iter().collect());
    }

    /// The changes since the last call. Call it about once a second.
    pub fn take_log_lines(&self) -> Vec<Line> {
        self.state().take_log_lines(self.clock.now())
    }

    /// The same at shutdown, without recovery lines: findings that disappear with the process have not cleared.
    pub fn take_final_log_lines(&self) -> Vec<Line> {
        let mut lines = self.take_log_lines();
        lines.retain(|line| line.level != Level::Info);
        lines
    }
}

impl Observer for HealthMonitor {
    fn observe(&self, observation: Observation) {
        let now = self.clock.now();
        self.state().observe(observation, now);
    }

    fn observe_routes(&self, problems: &[RouteProblem]) {
        self.set_findings("routes", problems.iter().map(routes::finding).collect());
    }
}
