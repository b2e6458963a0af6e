//! Keeps a queue's polls fast for a minute after its last event, so that light traffic has a low
//! latency.
//!
//! Dead rows can make an empty poll slow.
//! The interval then grows, so that the polls leave the database time for other work.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// The usual interval. An event waits half of it on average.
pub(crate) const TICK: Duration = Duration::from_millis(22);
const FAST_FOR: Duration = Duration::from_mins(1);
/// The interval is at least this many times an empty poll's excess over the fastest one.
const SLOW_FACTOR: u32 = 5;

/// The recent events and polls of one queue.
#[derive(Debug, Default)]
pub struct FastPolls {
    last_event: Option<MonotonicInstant>,
    fastest: Option<Duration>,
    /// The durations of the last two empty polls.
    /// The shorter one counts, so that a single stall changes nothing.
    latest: [Duration; 2],
}

impl FastPolls {
    /// Starts the fast minute again.
    pub fn record_event(&mut self, now: MonotonicInstant) {
        self.last_event = Some(now);
    }

    /// Takes the duration of a poll that found nothing.
    pub fn record_empty_poll(&mut self, took: Duration) {
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
        self.latest = [took, self.latest[0]];
    }

    /// Forgets the fastest poll, because after a failover the database may have a higher latency.
    pub fn record_failure(&mut self) {
        self.fastest = None;
    }

    /// Whether the queue has had no event for a minute.
    pub(super) fn is_idle(&self, now: MonotonicInstant) -> bool {
        self.last_event.is_none_or(|at| at.until(now) >= FAST_FOR)
    }

    /// The time between two polls. It is `idle` outside the fast minute, and never longer.
    pub fn interval(&self, now: MonotonicInstant, idle: Duration) -> Duration {
        if self.is_idle(now) {
            return idle;
        }
        let typical = self.latest[0].min(self.latest[1]);
        let excess = typical.saturating_sub(self.fastest.unwrap_or(typical));
        (excess * SLOW_FACTOR).max(TICK).min(idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_five_times_the_excess_of_slow_empty_polls() {
        let (mut polls, millis) = (FastPolls::default(), Duration::from_millis);
        let now = MonotonicInstant::since_origin(Duration::ZERO);
        polls.record_event(now);

        // A distant database, one stall, dead rows, many dead rows, and a vacuum.
        for (took, interval) in
            [(9, 22), (9, 22), (500, 22), (19, 50), (90, 50), (90, 120), (9, 22)]
        {
            polls.record_empty_poll(millis(took));
            assert_eq!(polls.interval(now, millis(120)), millis(interval), "{took}");
        }

        polls.record_failure();
        (0..2).for_each(|_| polls.record_empty_poll(millis(40)));
        assert_eq!(polls.interval(now, millis(120)), TICK);
    }
}
