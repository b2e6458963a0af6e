//! Metrics of the subscriptions in this process.

use super::names::{CONSUMER, ERROR, HELD, LAG, OPEN_REQUESTS, OUTCOME};
use super::{Metrics, lock, owned_labels};
use application_core::inbox::consume::{Observation, Observer};
use domain_core::inbox::Answer;
use std::sync::Arc;
use std::time::Duration;

/// Counts one subscription's records.
pub struct ConsumerMetrics {
    /// The process's metrics.
    pub metrics: Arc<Metrics>,
    /// The subscription's name.
    pub consumer: String,
}

impl ConsumerMetrics {
    /// Counts one record. `class` is the failure's class, and empty for a success.
    fn count(&self, outcome: &str, class: &str) {
        let labels = [(CONSUMER, &*self.consumer), (OUTCOME, outcome), (ERROR, class)];
        self.metrics.consumed.get_or_create(&owned_labels(labels)).inc();
    }
}

impl Observer for ConsumerMetrics {
    fn rebalanced(&self) {
        let labels = owned_labels([(CONSUMER, &*self.consumer)]);
        self.metrics.rebalances.get_or_create(&labels).inc();
    }

    fn requests_opened(&self, change: i32) {
        self.metrics.gauge(OPEN_REQUESTS, [(CONSUMER, &*self.consumer)]).inc_by(change.into());
    }

    fn handler_ran(&self, time: Duration) {
        let labels = owned_labels([(CONSUMER, &*self.consumer)]);
        self.metrics.handler_durations.get_or_create(&labels).observe(time.as_secs_f64());
    }

    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Applied(_, answers) => {
                answers.iter().for_each(|answer: &Answer| self.count(answer.as_str(), ""));
            }
            Observation::Held(_, failure) => self.count("HELD", failure.class.as_str()),
            Observation::DeadLettered(_, failure) => {
                self.count("DEAD_LETTER", failure.class.as_str());
            }
            Observation::Retried(..) => {
                let labels = owned_labels([(CONSUMER, &*self.consumer)]);
                self.metrics.retries.get_or_create(&labels).inc();
            }
            // Progress and stalls reach the metrics through the health report.
            Observation::Passed(_) | Observation::Waits(..) => {}
        }
    }
}

impl Metrics {
    /// Records a subscription's lag, and how many of its records are held for an operator.
    /// `held` is `None` while the database is unavailable.
    pub fn set_consumer(&self, consumer: &str, lag: u64, held: Option<u64>) {
        let _registry = lock(&self.registry);
        let labels = [(CONSUMER, consumer)];
        self.set(LAG, labels, lag);
        match held {
            Some(held) => self.set(HELD, labels, held),
            None => self.gauges[HELD.name].clear(),
        }
    }
}
