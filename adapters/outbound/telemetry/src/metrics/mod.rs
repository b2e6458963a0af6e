//! The metrics of one process, in Prometheus's text format.
//!
//! The relay's observations identify a lane by its number.
//!
//! Invariant: label values come from the configuration or from this program, never from an event. A
//! value that the database did not provide is omitted rather than left stale.

mod cdc;
mod certificates;
mod consumer;
mod names;
mod nats;
mod producer;
mod reconciliation;
#[cfg(test)]
mod tests;

pub use cdc::CdcSample;
pub use consumer::ConsumerMetrics;
pub use nats::NatsMetrics;
pub use producer::ProducerUsage;

use application_core::health::HealthMonitor;
use application_core::jobs;
use application_core::jobs::ports::{Depth, FailedCount};
use application_core::relay::{Observation, RelayObserver};
use domain_core::failure::Certainty;
use names::{
    APPENDS, BLOCKED, CODE, CONSUMED, DESTINATION, DURATION, ERROR, FAILED, FAILURES,
    HANDLER_DURATION, HELD, LAG, LANES, LEASE_EXPIRIES, Metric, OLDEST, OPEN_REQUESTS, OUTCOME,
    PARKED, PENDING, READY, REASON, REBALANCES, REQUEUED, RETRIES, ROLE, SENT, STALLED_LANES,
    STATE, STEP, UNCOUNTED,
};
use producer::PRODUCER_GAUGES;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Labels = Vec<(&'static str, String)>;
type Counters = Family<Labels, Counter>;
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;
type Gauges = Family<Labels, Gauge<f64, AtomicU64>>;

/// The metrics of one process.
pub struct Metrics {
    health: Arc<HealthMonitor>,
    /// The destination of each lane that this process has owned.
    destinations: Mutex<BTreeMap<i32, String>>,
    sent: Counters,
    durations: Histograms,
    failures: Counters,
    lease_expiries: Counter,
    consumed: Counters,
    retries: Counters,
    rebalances: Counters,
    handler_durations: Histograms,
    /// By metric name.
    gauges: BTreeMap<&'static str, Gauges>,
    /// Locked while several gauges change, so that a scrape sees all changes or none.
    registry: Mutex<Registry>,
    /// Set only in a process that also executes NATS operations.
    nats_ready: std::sync::OnceLock<Gauge>,
}

/// Gauges that are read from the database.
const STORE_GAUGES: [Metric; 8] =
    [APPENDS, PENDING, UNCOUNTED, OLDEST, FAILED, PARKED, REQUEUED, BLOCKED];

impl Metrics {
    /// Registers every metric.
    pub fn new(health: Arc<HealthMonitor>) -> Self {
        let mut registry = Registry::default();
        let sent = Counters::default();
        let durations = Family::new_with_constructor(histogram as fn() -> Histogram);
        let failures = Counters::default();
        let lease_expiries = Counter::default();
        let [consumed, retries, rebalances] = <[Counters; 3]>::default();
        // From 2 ms to 17 minutes, which is beyond the longest timeout.
        let handler_durations = Histograms::new_with_constructor(|| {
            Histogram::new(exponential_buckets(0.002, 2.0, 20))
        });
        registry.register(SENT.name, SENT.help, sent.clone());
        registry.register(DURATION.name, DURATION.help, durations.clone());
        registry.register(FAILURES.name, FAILURES.help, failures.clone());
        registry.register(LEASE_EXPIRIES.name, LEASE_EXPIRIES.help, lease_expiries.clone());
        registry.register(CONSUMED.name, CONSUMED.help, consumed.clone());
        registry.register(RETRIES.name, RETRIES.help, retries.clone());
        registry.register(REBALANCES.name, REBALANCES.help, rebalances.clone());
        registry.register(HANDLER_DURATION.name, HANDLER_DURATION.help, handler_durations.clone());

        let process_gauges = [LANES, STALLED_LANES, READY, REASON, LAG, HELD, OPEN_REQUESTS];
        let gauges = process_gauges
            .into_iter()
            .chain(PRODUCER_GAUGES)
            .chain(STORE_GAUGES)
            .chain(cdc::CDC_GAUGES)
            .chain(names::CERTIFICATE_GAUGES)
            .chain(names::RECONCILIATION_GAUGES);
        let gauges = gauges.map(|Metric { name, help }| {
            let gauge = Gauges::default();
            registry.register(name, help, gauge.clone());
            (name, gauge)
        });

        Self {
            health,
            destinations: Mutex::default(),
            sent,
            durations,
            failures,
            lease_expiries,
            consumed,
            retries,
            rebalances,
            handler_durations,
            gauges: gauges.collect(),
            registry: Mutex::new(registry),
            nats_ready: std::sync::OnceLock::new(),
        }
    }

    /// The response to a scrape.
    pub fn encode(&self) -> String {
        let registry = lock(&self.registry);
        self.set_health();
        let mut page = String::new();
        encode(&mut page, &registry).expect("writing to a string cannot fail");
        page
    }

    /// Replaces the database's gauges. `depth` has the outbox's event counts, and `blocked` is the
    /// number of blocked aggregates. The gauges of an argument that is `None` are omitted.
    fn set_backlog(&self, depth: Option<&Depth>, blocked: Option<u64>) {
        let _registry = lock(&self.registry);
        self.clear(&STORE_GAUGES);
        if let Some(blocked) = blocked {
            self.set(BLOCKED, [], blocked);
        }

        let Some(depth) = depth else { return };
        if let Some(appends) = depth.appends {
            self.set(APPENDS, [], appends);
        }

        self.set(PARKED, [], depth.parked);
        self.set(REQUEUED, [], depth.requeued);
        for waiting in &depth.destinations {
            let to = [(DESTINATION, waiting.destination.as_str())];
            self.set(PENDING, to, waiting.events);
            self.set(UNCOUNTED, to, waiting.uncounted);
            self.gauge(OLDEST, to).set(waiting.age.as_secs_f64());
        }

        for FailedCount { destination, state, class, events } in &depth.failures {
            let labels = [(DESTINATION, destination.as_str()), (STATE, state), (ERROR, class)];
            self.set(FAILED, labels, *events);
        }
    }

    /// Replaces the gauges that come from the current health report.
    fn set_health(&self) {
        self.clear(&[LANES, STALLED_LANES, READY, REASON]);
        let report = self.health.report();
        for (role, ready) in report.roles {
            self.set(READY, [(ROLE, role.as_str())], u64::from(ready));
        }

        for reason in report.reasons {
            let since = self.gauge(REASON, [(CODE, reason.finding.code)]);
            // Several destinations can have the same code.
            since.set(since.get().max(reason.seconds as f64));
        }

        for lane in report.lanes {
            let to = [(DESTINATION, lane.destination.as_str())];
            self.gauge(LANES, to).inc();
            // Adding zero creates the series of a destination that has no stalled lane.
            let is_stalled = lane.waits_for.is_some();
            self.gauge(STALLED_LANES, to).inc_by(f64::from(u8::from(is_stalled)));
        }
    }

    fn clear(&self, metrics: &[Metric]) {
        for Metric { name, .. } in metrics {
            self.gauges[name].clear();
        }
    }

    fn gauge<const N: usize>(
        &self,
        metric: Metric,
        labels: [(&'static str, &str); N],
    ) -> Gauge<f64, AtomicU64> {
        self.gauges[metric.name].get_or_create_owned(&owned_labels(labels))
    }

    fn set<const N: usize>(&self, metric: Metric, labels: [(&'static str, &str); N], value: u64) {
        self.gauge(metric, labels).set(value as f64);
    }

    fn destination(&self, lane: i32) -> String {
        lock(&self.destinations).get(&lane).cloned().unwrap_or_default()
    }

    /// Counts events that were sent. `class` is the failure's class, and empty for a success.
    fn count(&self, lane: i32, outcome: Certainty, class: &str, events: usize) {
        let destination = self.destination(lane);
        let labels = [(DESTINATION, &*destination), (OUTCOME, outcome.as_str()), (ERROR, class)];
        self.sent
            .get_or_create(&owned_labels(labels))
            .inc_by(u64::try_from(events).unwrap_or(u64::MAX));
    }
}

impl RelayObserver for Metrics {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Lanes(lanes) => {
                let named =
                    lanes.into_iter().map(|lane| (lane.number, lane.destination.to_string()));
                lock(&self.destinations).extend(named);
            }
            Observation::Recorded { lane, events, times } => {
                self.count(lane, Certainty::Accepted, "", events);
                let destination = self.destination(lane);
                let steps = [
                    ("wait", times.wait),
                    ("send", times.send),
                    ("acknowledge", times.acknowledge),
                    ("record", times.record),
                ];

                for (step, time) in steps {
                    let labels = owned_labels([(DESTINATION, &*destination), (STEP, step)]);
                    self.durations.get_or_create(&labels).observe(time.as_secs_f64());
                }
            }
            Observation::Unacknowledged { lane, events, failure } => {
                self.count(lane, failure.certainty, failure.code(), events);
            }
            // An event has failed, and needs an operator.
            Observation::Trouble { lane, state, failure, .. } => {
                let labels = [
                    (DESTINATION, lane.destination.as_str()),
                    (STATE, state.as_str()),
                    (ERROR, failure.class.as_str()),
                ];
                self.failures.get_or_create(&owned_labels(labels)).inc();
            }
            Observation::LeaseLapsed(_) => {
                self.lease_expiries.inc();
            }
            // These reach the metrics through the health report.
            Observation::Polled
            | Observation::LaneWaits { .. }
            | Observation::LaneGoes(_)
            | Observation::StoreAway(_)
            | Observation::StoreBack => {}
        }
    }
}

impl jobs::JobObserver for Metrics {
    fn observe(&self, observation: jobs::Observation<'_>) {
        match observation {
            jobs::Observation::Backlog { depth, blocked_aggregates } => {
                self.set_backlog(depth, blocked_aggregates)
            }
            jobs::Observation::Reconciled(accounts) => self.set_accounts(accounts),
            other => crate::log::log_job(other),
        }
    }
}

/// From a tenth of a millisecond to an hour.
fn histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 3.0, 17))
}

fn owned_labels<const N: usize>(labels: [(&'static str, &str); N]) -> Labels {
    labels.map(|(name, value)| (name, value.to_owned())).into()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
