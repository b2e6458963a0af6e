//! The health of a process: current findings, readiness for each role, and the log lines for their
//! changes.
//!
//! A *finding* is a condition that operators should know about. A *role* is a function of the
//! process, such as relaying or consuming.
//!
//! Invariant: normal operation produces no log line.
//! A finding is logged once when it starts and once when it clears.

pub(crate) mod accounts;
mod append;
mod deployment;
mod durability;
mod finding;
mod identity;
pub(crate) mod jobs;
mod lag;
pub(crate) mod progress;
mod readiness;
mod report;
pub(crate) mod routes;
mod state;
#[cfg(test)]
mod state_tests;
mod subscription;
mod successes;

pub use append::AppendObstacle;
pub use finding::{About, Finding};
pub use lag::LagWatch;
pub use progress::{DELIVERY_LIMIT, LaneHead};
pub use readiness::Role;
pub use report::{LaneReport, Level, LogEntry, Reason, Report};
pub use state::HealthState;
pub use subscription::{MissingWorker, SubscriptionHealth};

use crate::clock::Clock;
use crate::relay::ports::{RelayBroker, RouteProblem};
use crate::relay::{Observation, RelayObserver};
use crate::store::StoreError;
use crate::watchdog::{Liveness, Watchdog};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A [`HealthState`] with a clock, shared by the relay, the background jobs and the status
/// endpoints.
pub struct HealthMonitor {
    pub(crate) clock: Arc<dyn Clock>,
    state: Mutex<HealthState>,
    watchdog: Watchdog,
    /// See [`Self::set_only_consumes`].
    pub(crate) only_consumes: AtomicBool,
}

/// A running background job. Until it is dropped, it is a finding whenever it has not succeeded
/// recently.
///
/// The watchdog watches it too, so each of its calls must end in [`Job::check`] or
/// [`Liveness::call`].
pub struct Job<'a> {
    id: u64,
    name: &'static str,
    health: &'a HealthMonitor,
    liveness: Liveness,
    observer: Option<&'a dyn jobs::JobObserver>,
}

impl HealthMonitor {
    /// Creates a monitor that is not ready until [`start`](Self::start) is called.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let state = Mutex::default();
        Self { clock, state, watchdog: Watchdog::default(), only_consumes: AtomicBool::new(false) }
    }

    /// Records that the process has no destinations, and so needs no published contracts.
    pub fn set_only_consumes(&self, only_consumes: bool) {
        self.only_consumes.store(only_consumes, Ordering::Relaxed);
    }

    /// Shortens the readiness debounce, for tests.
    #[must_use]
    pub fn with_max_debounce(self, maximum: std::time::Duration) -> Self {
        let mut state = self.state();
        let readiness::Debounce(delay) = &mut state.debounce;
        *delay = maximum.min(*delay);
        drop(state);
        self
    }

    /// Replaces the time after which a job, lane or subscription counts as stalled, for tests.
    #[must_use]
    pub fn with_stall_limit(self, limit: Option<Duration>) -> Self {
        self.state().progress.limit = limit;
        self
    }

    /// How long a lane or a subscription with work may go without a success.
    pub fn delivery_limit(&self) -> Duration {
        self.state().progress.delivery_limit()
    }

    /// The watchdog of the jobs and the relay. It does nothing unless it is run.
    pub fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    /// Starts watching a job. The store's refusals go to `observer` if there is one, and other
    /// failures to the log lines.
    pub fn job<'a>(
        &'a self,
        name: &'static str,
        observer: Option<&'a dyn jobs::JobObserver>,
    ) -> Job<'a> {
        let id = self.state().progress.start_job(name, self.clock.now());
        Job { id, name, health: self, liveness: self.watchdog.watch(name), observer }
    }

    /// Records the first pending event of each lane that may send.
    pub(crate) fn set_lane_heads(&self, heads: Vec<LaneHead>) {
        self.state().set_lane_heads(self.clock.now(), heads);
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
    pub fn probe(&self, broker: &dyn RelayBroker) {
        let now = self.clock.now();
        self.state().probe(now, broker.reachable(), |lane| broker.ready(lane));
    }

    /// Selects the broker whose tools the findings name.
    pub fn set_broker_kind(&self, kind: crate::BrokerKind) {
        self.state().broker = kind;
    }

    /// Selects the advice for `countersign dev`.
    pub fn set_development(&self) {
        self.state().is_development = true;
    }

    /// Records the store's count of failed events.
    pub(crate) fn set_failed_events(&self, count: usize) {
        self.state().set_failed_events(self.clock.now(), count);
    }

    /// Replaces the findings of one source.
    pub fn set_findings(&self, source: &'static str, findings: Vec<Finding>) {
        self.state().set_findings(self.clock.now(), source, findings);
    }

    /// Records whether a managed connector is the publication authority.
    /// The relay then needs no Write ACL.
    pub(crate) fn set_cdc_active(&self, active: bool) {
        self.state().set_cdc_active(active);
    }

    /// Records the quota delay on the relay's producer, or that there is none.
    pub fn set_throttling(&self, delay: Option<Duration>) {
        let finding = delay.map(|delay| Finding::throttled(About::Whole("producer"), delay));
        self.set_findings(state::QUOTA, finding.into_iter().collect());
    }

    /// The changes since the last call. Call it about once a second.
    pub fn take_log_entries(&self) -> Vec<LogEntry> {
        self.state().take_log_entries(self.clock.now())
    }
}

impl RelayObserver for HealthMonitor {
    fn observe(&self, observation: Observation) {
        let now = self.clock.now();
        self.state().observe(observation, now);
    }

    fn observe_routes(&self, problems: &[RouteProblem]) {
        self.set_findings("routes", problems.iter().map(routes::finding).collect());
    }
}

impl Job<'_> {
    /// Records that the job has made progress, or has found nothing to do.
    pub fn succeeded(&self) {
        self.liveness.stamp();
        let now = self.health.clock.now();
        self.health.state().progress.job_succeeded(self.id, now);
    }

    /// Records the result of one round of the job, and returns its value.
    pub fn check<T>(&self, result: Result<T, StoreError>) -> Option<T> {
        match &result {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
        result.ok()
    }

    /// Records a failure. The first refusal since a success also goes to the observer.
    fn failed(&self, error: &StoreError) {
        // A failed call has ended too, so the watchdog need not suspect a hang.
        self.liveness.stamp();

        let now = self.health.clock.now();
        let mut state = self.health.state();
        state.progress.job_failed(self.id, crate::error_chain(error), now);
        if let (StoreError::Refused { what: reason, .. }, Some(observer)) = (error, self.observer)
            && state.progress.claim_log_line(self.id)
        {
            drop(state);
            let job = self.name;
            observer.observe(jobs::Observation::Refused { job, reason });
        }
    }
}

impl Deref for Job<'_> {
    type Target = Liveness;

    fn deref(&self) -> &Liveness {
        &self.liveness
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        self.health.state().progress.end_job(self.id);
    }
}
