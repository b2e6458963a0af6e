//! The load on the relay's Kafka producers.

use super::names::{BUFFER, GENERATION, IN_FLIGHT, Metric, THROTTLE};
use super::{Metrics, lock};
use std::time::Duration;

pub(super) const PRODUCER_GAUGES: [Metric; 4] = [GENERATION, IN_FLIGHT, BUFFER, THROTTLE];

/// The load on the producers. Optional values are absent until the client has emitted statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProducerUsage {
    /// The number of the current producer, starting at 1.
    pub generation: u64,
    /// Events that the broker has not answered yet.
    pub in_flight: u64,
    /// Free bytes in the send buffer.
    pub buffer_available: Option<u64>,
    /// The longest recent quota delay.
    pub throttle: Option<Duration>,
}

impl Metrics {
    /// Records the producers' load.
    pub fn set_producer(&self, usage: ProducerUsage) {
        let _registry = lock(&self.registry);
        self.set(GENERATION, [], usage.generation);
        self.set(IN_FLIGHT, [], usage.in_flight);

        for (metric, value) in [
            (BUFFER, usage.buffer_available.map(|bytes| bytes as f64)),
            (THROTTLE, usage.throttle.map(|delay| delay.as_secs_f64())),
        ] {
            match value {
                Some(value) => _ = self.gauge(metric, []).set(value),
                None => self.gauges[metric.name].clear(),
            }
        }
    }
}
