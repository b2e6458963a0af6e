//! Load statistics of the producers.
//!
//! Invariant: a query only reads memory. librdkafka's own statistics are refreshed every
//! [`INTERVAL`].

use library_kafka::Throttle;
use rdkafka::Statistics;
use std::time::Duration;

/// How often the client emits statistics. They are the only source of quota delays, which must be
/// known before a throttled metadata probe times out after three seconds.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// The load of the active producers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// The main producer's number within this process, from 1. It is also the suffix of the
    /// producer's name.
    pub generation: u64,
    /// Enqueued events without a delivery report.
    pub in_flight: u64,
    /// The latest librdkafka statistics; `None` until the first arrive.
    pub statistics: Option<ProducerStatistics>,
}

/// Statistics reported by librdkafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerStatistics {
    /// Free bytes in the send buffer.
    pub room: u64,
    /// The longest quota delay in force during the last 15 seconds.
    pub throttled: Duration,
}

impl ProducerStatistics {
    pub(crate) fn of(statistics: &Statistics) -> Self {
        Self {
            room: statistics.msg_size_max.saturating_sub(statistics.msg_size),
            throttled: Throttle::delay_in(statistics),
        }
    }

    /// Combines two producers' statistics, keeping the worse value of each field.
    pub(crate) fn and(self, other: Self) -> Self {
        Self { room: self.room.min(other.room), throttled: self.throttled.max(other.throttled) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::statistics::{Broker, Window};

    #[test]
    fn the_slowest_broker_and_the_fullest_buffer_count() {
        let broker = |max| Broker {
            throttle: Some(Window { max, ..Window::default() }),
            ..Broker::default()
        };

        let brokers = [("a", broker(0)), ("b", broker(70)), ("c", Broker::default())];
        let busy = ProducerStatistics::of(&Statistics {
            msg_size: 300,
            msg_size_max: 1_000,
            brokers: brokers.map(|(name, broker)| (name.to_owned(), broker)).into(),
            ..Statistics::default()
        });
        let throttled = Duration::from_millis(70);
        assert_eq!(busy, ProducerStatistics { room: 700, throttled });

        let idle = ProducerStatistics { room: 1_000, throttled: Duration::ZERO };
        assert_eq!(idle.and(busy), busy);
    }
}
