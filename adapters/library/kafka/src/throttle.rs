//! Distinguishes quota throttling from an outage.
//!
//! A broker that enforces a quota announces a delay in one response and then ignores the connection
//! for that long, so the following requests time out as they would in an outage.
//!
//! Invariant: a failure counts as throttling only during, or just after, a delay long enough to
//! have caused it.

use domain_core::failure::{Failure, FailureClass};
use rdkafka::Statistics;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a delay is still reported after it ended: a usual metrics scrape interval.
const REPORT_FOR: Duration = Duration::from_secs(15);
/// How long after a delay a timeout is still attributed to it.
const GRACE: Duration = Duration::from_secs(5);
/// Shorter delays cause no timeout.
const BLOCKING_DELAY: Duration = Duration::from_secs(1);

/// The quota delays that brokers announced recently, each with its end.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Vec<(Duration, Instant)>>);

impl Throttle {
    /// The longest delay in a client's statistics.
    pub fn delay_in(statistics: &Statistics) -> Duration {
        let delays =
            statistics.brokers.values().filter_map(|broker| Some(broker.throttle.as_ref()?.max));
        Duration::from_millis(delays.max().unwrap_or(0).max(0).unsigned_abs())
    }

    /// Records a delay announced just before `now`.
    pub fn record(&self, delay: Duration, now: Instant) {
        if delay.is_zero() {
            return;
        }
        let mut delays = self.delays();
        delays.retain(|(_, end)| now < *end + REPORT_FOR);
        delays.push((delay, now + delay));
    }

    /// The longest delay that is in force or ended in the last 15 seconds.
    pub fn recent(&self, now: Instant) -> Option<Duration> {
        self.longest(now, REPORT_FOR)
    }

    /// Reclassifies a timeout or disconnect as `THROTTLED` if a quota delay explains it.
    pub fn explain(&self, failure: Failure, now: Instant) -> Failure {
        let unanswered = matches!(
            failure.class,
            FailureClass::BrokerUnavailable | FailureClass::DeadlineExceeded
        );
        match self.longest(now, GRACE) {
            Some(delay) if unanswered && delay >= BLOCKING_DELAY => failure.throttled(delay),
            _ => failure,
        }
    }

    /// The longest delay that is in force, or ended less than `margin` ago.
    fn longest(&self, now: Instant, margin: Duration) -> Option<Duration> {
        self.delays().iter().filter(|(_, end)| now < *end + margin).map(|(delay, _)| *delay).max()
    }

    fn delays(&self) -> MutexGuard<'_, Vec<(Duration, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FailureClass::{BrokerUnavailable, DeadlineExceeded, Unauthorized};
    use domain_core::failure::Certainty;

    #[test]
    fn only_a_long_current_delay_explains_a_timeout() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let code = |class, second| {
            let failure =
                throttle.explain(Failure::new(Certainty::Indeterminate, class, ""), at(second));
            assert_eq!(failure.certainty, Certainty::Indeterminate);
            failure.code()
        };
        throttle.record(Duration::ZERO, start);
        assert_eq!(throttle.recent(start), None);

        throttle.record(Duration::from_millis(20), start);
        assert_eq!(throttle.recent(at(14)), Some(Duration::from_millis(20)));
        assert_eq!(code(BrokerUnavailable, 0), "BROKER_UNAVAILABLE");

        throttle.record(Duration::from_secs(40), start);
        assert_eq!(code(DeadlineExceeded, 30), "THROTTLED");
        assert_eq!(code(Unauthorized, 30), "UNAUTHORIZED");
        assert_eq!(code(BrokerUnavailable, 46), "BROKER_UNAVAILABLE");
        assert_eq!(throttle.recent(at(56)), None);
    }
}
