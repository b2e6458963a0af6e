//! Paces a relay worker while it keeps up with the applications that append events.
//!
//! In each *cycle* the worker fetches pending events and sends them, in one batch for each lane.
//! The *tick* is the time from the start of one cycle to the start of the next.
//!
//! Most of a cycle's cost does not depend on the number of events, so the worker starts one cycle
//! per tick and batches form in between. The tick grows with a cycle's duration, so that many lanes
//! or a slow machine do not make cycles run back to back. After an empty cycle, [`FastPolls`] sets
//! it. On a busy database most cycles are much slower than the fastest, so the tick then grows
//! further and leaves more capacity to the writers. A distant database slows all cycles alike, and
//! the wait for it costs nothing, so it does not lengthen the tick.
//!
//! A job that appends events, such as the one that reads an application's own outbox table, wakes
//! the worker. While it does so at every tick, the worker follows the job instead of its own clock.
//!
//! Invariant: the cadence only delays cycles. It never changes what is sent or recorded.

use super::fast_polls::{BUSY_TICK, FastPolls, LIGHT_TICK, LONGEST_TICK};
use domain_core::instant::MonotonicInstant;
use std::collections::VecDeque;
use std::time::Duration;

/// The shortest tick of a job that appends events. Each of its cycles causes one of the worker's, so
/// it is longer than `BUSY_TICK`.
const APPENDING_JOB_TICK: Duration = Duration::from_millis(14);
/// The tick after work lasts this many typical cycles, from `BUSY_TICK` to `LIGHT_TICK`.
const CYCLES_PER_TICK: u32 = 3;
/// A cycle with work takes one round trip to fetch, and two to write.
const ROUND_TRIPS: u32 = 3;
/// Each millisecond by which a typical cycle exceeds the fastest one and at least this margin adds
/// `SLOW_FACTOR` milliseconds to the tick, up to `LONGEST_TICK`.
const SLOW_MARGIN: Duration = Duration::from_millis(6);
const SLOW_FACTOR: u32 = 8;
/// How many cycles are compared.
/// The typical one is their median, so that a short stall does not slow the following cycles.
const SAMPLES: usize = 32;
/// Added to the tick after a wake-up. Otherwise the worker would often start a needless cycle just
/// before the next one.
const WAKE_UP_GRACE: Duration = Duration::from_millis(5);

/// The tick of a job that appends events, after one of its cycles took this long. Like the
/// worker's, it grows on a busy database.
pub(crate) fn appending_job_tick(took: Duration) -> Duration {
    (took * CYCLES_PER_TICK).clamp(APPENDING_JOB_TICK, LIGHT_TICK)
}

/// How a relay without a backlog schedules its cycles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Polling {
    /// Polls at [`Settings::poll_interval`](super::Settings::poll_interval), and sends and records
    /// events at once.
    Fixed,
    /// Starts a cycle 8 to 22 ms after one with work, and 4 ms after an empty one. It slows to
    /// 22 ms when the outbox is idle, and to as much as 120 ms when the database is busy. This costs
    /// the database far less than a short fixed interval.
    Adaptive,
}

#[derive(Default)]
pub(super) struct Cadence {
    pub(super) fast_polls: FastPolls,
    /// The durations of the latest cycles that sent events.
    /// Other cycles have fewer round trips, and are not comparable.
    samples: VecDeque<Duration>,
    /// The duration of a typical one of those cycles.
    typical: Duration,
    /// The time that a busy database adds to the tick.
    extra: Duration,
    /// Whether a wake-up started the current cycle.
    pub(super) was_woken: bool,
}

impl Cadence {
    /// Takes the duration of a cycle that sent events.
    pub(super) fn record(&mut self, took: Duration) {
        self.samples.truncate(SAMPLES - 1);
        self.samples.push_front(took);
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        let fastest = sorted[0];
        let median = sorted[(sorted.len() - 1) / 2];

        // The median alone would keep the long tick for two seconds after the load has ended.
        let slower_of_last_two = self.samples.get(1).map_or(took, |previous| took.max(*previous));
        self.typical = median.min(slower_of_last_two);

        // Network jitter grows with distance, so the margin grows with the fastest cycle.
        let margin = SLOW_MARGIN.max(fastest * 3 / 4);
        self.extra = self.typical.saturating_sub(fastest + margin) * SLOW_FACTOR;
    }

    /// When the next cycle is due, given this one's start and whether it left or did any work.
    pub(super) fn next(&mut self, started: MonotonicInstant, worked: bool) -> MonotonicInstant {
        // A long tick without any event means that the burst is over.
        if !worked && !self.extra.is_zero() {
            self.samples.clear();
            self.extra = Duration::ZERO;
        }

        let tick = if worked {
            self.tick_after_work() + self.extra
        } else {
            self.fast_polls.interval(started, LIGHT_TICK)
        };
        started.plus(tick.min(LONGEST_TICK))
    }

    fn tick_after_work(&self) -> Duration {
        if self.was_woken {
            appending_job_tick(self.typical) + WAKE_UP_GRACE
        } else {
            let work = self.typical.saturating_sub(self.fast_polls.distance() * ROUND_TRIPS);
            (work * CYCLES_PER_TICK).clamp(BUSY_TICK, LIGHT_TICK)
        }
    }

    /// The earliest start of the next cycle, so that wake-ups add no load to a busy database.
    pub(super) fn earliest(&self, started: MonotonicInstant) -> MonotonicInstant {
        started.plus(LONGEST_TICK.min(self.extra))
    }
}

#[cfg(test)]
mod tests {
    use super::super::fast_polls::EMPTY_TICK;
    use super::*;

    /// Whether a cycle had work, as passed to `Cadence::next`.
    const WORKED: bool = true;
    const EMPTY: bool = false;
    /// Cycle durations in milliseconds on a database so busy that the tick reaches its maximum.
    const OVERLOADED: &[u64] = &[20, 300, 500];

    #[test]
    fn an_idle_relay_polls_at_the_light_tick_unless_its_polls_are_slow() {
        let mut cadence = Cadence::default();
        let at = |millis| MonotonicInstant::since_origin(Duration::from_millis(millis));
        cadence.fast_polls.record_event(at(0));
        cadence.fast_polls.record_empty_poll(Duration::ZERO);
        for (millis, tick) in [(0, EMPTY_TICK), (59_999, LIGHT_TICK), (3_600_000, LIGHT_TICK)] {
            assert_eq!(at(millis).until(cadence.next(at(millis), EMPTY)), tick);
        }

        // Dead rows make each poll take 50 ms.
        (0..2).for_each(|_| cadence.fast_polls.record_empty_poll(Duration::from_millis(50)));
        let later = at(3_600_100);
        assert_eq!(later.until(cadence.next(later, EMPTY)), LONGEST_TICK);
    }

    #[test]
    fn the_tick_after_work_grows_with_a_cycles_duration() {
        // In milliseconds: three times the cycle, from `BUSY_TICK` (8) to `LIGHT_TICK` (22).
        for (cycle, tick) in [(1, 8), (4, 12), (7, 21), (10, 22)] {
            let found = tick_after(&mut Cadence::default(), &[cycle], 100);
            assert_eq!(found, Duration::from_millis(tick), "{cycle}");
        }
    }

    /// The tick after `cycles` cycles with work, whose durations in milliseconds repeat `pattern`.
    fn tick_after(cadence: &mut Cadence, pattern: &[u64], cycles: usize) -> Duration {
        for millis in pattern.iter().cycle().take(cycles) {
            cadence.record(Duration::from_millis(*millis));
        }
        let started = MonotonicInstant::since_origin(Duration::ZERO);
        started.until(cadence.next(started, WORKED))
    }

    #[test]
    fn slows_down_for_a_busy_database_but_not_for_one_stall() {
        let cadence = &mut Cadence::default();
        assert_eq!(tick_after(cadence, &[2], 100), BUSY_TICK);
        // One stall of five seconds does not move the median.
        assert_eq!(tick_after(cadence, &[5_000], 1), BUSY_TICK);
        // The median (17) exceeds the fastest cycle (6) and `SLOW_MARGIN` (6) by 5 ms.
        assert_eq!(
            tick_after(cadence, &[6, 17, 40], 100),
            LIGHT_TICK + Duration::from_millis(5) * SLOW_FACTOR
        );
        assert_eq!(tick_after(cadence, OVERLOADED, 100), LONGEST_TICK);
        assert_eq!(tick_after(cadence, &[2], SAMPLES), BUSY_TICK);
    }

    #[test]
    fn an_appending_job_slows_to_the_light_tick_and_the_worker_still_follows_it() {
        for (cycle, tick) in [(2, 14), (6, 18), (9, 22)] {
            let job_tick = appending_job_tick(Duration::from_millis(cycle));
            assert_eq!(job_tick, Duration::from_millis(tick));

            let worker = &mut Cadence { was_woken: true, ..Cadence::default() };
            assert_eq!(tick_after(worker, &[cycle], 100), job_tick + WAKE_UP_GRACE);
        }
    }

    #[test]
    fn a_wake_up_waits_only_for_a_busy_database() {
        let cadence = &mut Cadence { was_woken: true, ..Cadence::default() };
        let started = MonotonicInstant::since_origin(Duration::ZERO);
        assert_eq!(tick_after(cadence, &[2], 100), APPENDING_JOB_TICK + WAKE_UP_GRACE);
        assert_eq!(cadence.earliest(started), started);

        assert_eq!(tick_after(cadence, OVERLOADED, 100), LONGEST_TICK);
        assert_eq!(cadence.earliest(started), started.plus(LONGEST_TICK));
    }

    #[test]
    fn keeps_the_tick_for_a_distant_database_also_after_a_failover() {
        let cadence = &mut Cadence::default();
        // The cycles are slow but alike, before and after a failover to a more distant server.
        assert_eq!(tick_after(cadence, &[18, 20, 25], 100), LIGHT_TICK);
        assert_eq!(tick_after(cadence, &[50, 52, 57], SAMPLES), LIGHT_TICK);
    }

    #[test]
    fn waiting_for_a_distant_database_does_not_lengthen_the_tick() {
        let cadence = &mut Cadence::default();
        cadence.fast_polls.record_empty_poll(Duration::from_millis(4));
        // Three round trips take 12 ms of each cycle, which leaves 2 ms of work, and then 5 ms.
        assert_eq!(tick_after(cadence, &[14], 100), BUSY_TICK);
        assert_eq!(tick_after(cadence, &[17], 100), Duration::from_millis(15));
    }

    #[test]
    fn recovers_from_a_burst_after_two_fast_cycles_or_an_empty_one() {
        let cadence = &mut Cadence::default();
        // After 99 cycles, the last is the pattern's slowest. One fast cycle is then not enough.
        assert_eq!(tick_after(cadence, OVERLOADED, 99), LONGEST_TICK);
        assert_eq!(tick_after(cadence, &[2], 1), LONGEST_TICK);
        assert_eq!(tick_after(cadence, &[2], 1), BUSY_TICK);

        // It is enough after an empty cycle, which discards the samples.
        assert_eq!(tick_after(cadence, OVERLOADED, 99), LONGEST_TICK);
        cadence.next(MonotonicInstant::since_origin(Duration::ZERO), EMPTY);
        assert_eq!(tick_after(cadence, &[2], 1), BUSY_TICK);
    }

    #[test]
    fn keeps_the_tick_for_a_distant_database_with_jitter() {
        let cadence = &mut Cadence::default();
        // Each median exceeds the fastest cycle by less than three quarters of that cycle.
        assert_eq!(tick_after(cadence, &[20, 32, 45], 100), LIGHT_TICK);
        assert_eq!(tick_after(cadence, &[100, 130, 170], SAMPLES), LIGHT_TICK);
    }
}
