//! Keeps a queue's polls fast for a minute after its last event, so that light traffic has a low
//! latency.
//!
//! The interval grows with the silence, which bounds the polls that one event causes. It also grows
//! when dead rows make an empty poll slow, so that the polls leave the database time for other work.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// The interval after a poll that found work. The next batch forms in this time.
pub(super) const BUSY_TICK: Duration = Duration::from_millis(8);
/// The shortest interval after an empty poll. An event waits half of it on average.
pub(super) const EMPTY_TICK: Duration = Duration::from_millis(4);
/// The longest interval that silence causes within the fast minute.
pub(super) const LIGHT_TICK: Duration = Duration::from_millis(22);
/// The longest interval that a slow database causes.
pub(super) const LONGEST_TICK: Duration = Duration::from_millis(120);
/// The silence so far is this many times the interval.
const SILENCE_FACTOR: u32 = 500;
const FAST_FOR: Duration = Duration::from_mins(1);
/// The interval is at least this many times an empty poll's excess over the fastest one.
const SLOW_FACTOR: u32 = 5;
/// A round trip that is shorter than this adds little to an event's latency.
const NEARBY: Duration = Duration::from_millis(1);

/// The recent events and polls of one queue.
#[derive(Debug, Default)]
pub struct FastPolls {
    last_event: Option<MonotonicInstant>,
    /// Whether a poll has found nothing since the last event.
    is_drained: bool,
    fastest: Option<Duration>,
    /// The durations of the last two empty polls.
    /// The shorter one counts, so that a single stall changes nothing.
    latest: [Duration; 2],
}

impl FastPolls {
    /// Starts the fast minute again.
    pub fn record_event(&mut self, now: MonotonicInstant) {
        self.last_event = Some(now);
        self.is_drained = false;
    }

    /// Takes the duration of a poll that found nothing.
    pub fn record_empty_poll(&mut self, took: Duration) {
        self.is_drained = true;
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
        self.latest = [took, self.latest[0]];
    }

    /// Forgets the fastest poll, because after a failover the database may have a higher latency.
    pub fn record_failure(&mut self) {
        self.fastest = None;
    }

    /// The time of a round trip to a distant database. It is zero for a nearby one.
    pub(super) fn distance(&self) -> Duration {
        self.fastest.filter(|fastest| *fastest >= NEARBY).unwrap_or_default()
    }

    /// Whether the next poll is so likely to be empty that it should start with a *probe*: a cheap
    /// check for any pending event, which costs the next event an extra round trip.
    pub(super) fn prefers_probe(&self, now: MonotonicInstant) -> bool {
        let is_nearby = self.fastest.is_some_and(|fastest| fastest < NEARBY);
        self.silence(now).is_none() || (self.is_drained && is_nearby)
    }

    /// The time between two polls. It is `idle` outside the fast minute, unless the polls are slow.
    pub fn interval(&self, now: MonotonicInstant, idle: Duration) -> Duration {
        let shortest = if self.is_drained { EMPTY_TICK } else { BUSY_TICK };
        let after = |silence: Duration| (silence / SILENCE_FACTOR).clamp(shortest, LIGHT_TICK);
        let tick = self.silence(now).map_or(idle, after);

        let typical = self.latest[0].min(self.latest[1]);
        let excess = typical.saturating_sub(self.fastest.unwrap_or(typical));
        (excess * SLOW_FACTOR).min(LONGEST_TICK).max(tick)
    }

    /// The time since the last event, within the fast minute.
    fn silence(&self, now: MonotonicInstant) -> Option<Duration> {
        self.last_event.map(|at| at.until(now)).filter(|silence| *silence < FAST_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_millis(120);

    fn at(millis: u64) -> MonotonicInstant {
        MonotonicInstant::since_origin(Duration::from_millis(millis))
    }

    #[test]
    fn waits_five_times_the_excess_of_slow_empty_polls() {
        let (mut polls, millis) = (FastPolls::default(), Duration::from_millis);
        polls.record_event(at(0));

        // Each empty poll's duration and the interval after it, in milliseconds.
        for (took, interval) in [
            // A distant database has no excess over its fastest poll.
            (9, 4),
            (9, 4),
            // One stall is ignored.
            (500, 4),
            // Dead rows: the shorter of the last two polls takes 19, so 5 * (19 - 9).
            (19, 50),
            (90, 50),
            // Many dead rows: `LONGEST_TICK` is the limit.
            (90, 120),
            // A vacuum has removed them.
            (9, 4),
        ] {
            polls.record_empty_poll(millis(took));
            assert_eq!(polls.interval(at(0), IDLE), millis(interval), "{took}");
        }

        // After a failover, slower polls are the new baseline.
        polls.record_failure();
        (0..2).for_each(|_| polls.record_empty_poll(millis(40)));
        assert_eq!(polls.interval(at(0), IDLE), EMPTY_TICK);
    }

    #[test]
    fn the_interval_grows_with_the_silence() {
        let mut polls = FastPolls::default();
        polls.record_event(at(0));
        assert_eq!(polls.interval(at(0), IDLE), BUSY_TICK);

        polls.record_empty_poll(Duration::ZERO);
        // In milliseconds: the silence divided by 500, at most 22, and `IDLE` after a minute.
        for (silence, interval) in [(2_000, 4), (5_000, 10), (59_999, 22), (60_000, 120)] {
            assert_eq!(polls.interval(at(silence), IDLE), Duration::from_millis(interval));
        }
    }

    #[test]
    fn a_distant_database_is_probed_only_after_the_fast_minute() {
        // Round trips in microseconds, one below `NEARBY` and one above it.
        for (took, probes) in [(300, true), (3_000, false)] {
            let mut polls = FastPolls::default();
            polls.record_empty_poll(Duration::from_micros(took));
            polls.record_event(at(0));
            assert!(!polls.prefers_probe(at(0)));

            polls.record_empty_poll(Duration::from_micros(took));
            assert_eq!(polls.prefers_probe(at(10)), probes);
            assert!(polls.prefers_probe(at(60_000)));
        }
    }
}
