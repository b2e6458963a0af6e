//! Paces a worker while it keeps up with the writers.
//!
//! A cycle costs about the same for one event as for fifty, so the worker starts one cycle per tick and batches form in
//! between. When no events arrive, it skips ticks. Slow cycles mean a busy database, so the tick then grows and leaves more
//! of it to the writers.
//!
//! Invariant: the cadence only delays cycles. It never changes what is sent or recorded.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// An event waits half a tick on average.
const TICK: Duration = Duration::from_millis(28);
/// After this long without work, the worker polls at `QUIET_TICK`.
const QUIET_AFTER: Duration = Duration::from_secs(1);
const QUIET_TICK: Duration = Duration::from_millis(120);
/// Each millisecond that cycles take beyond this adds `SLOW_FACTOR` milliseconds to the tick, up to `QUIET_TICK`.
const SLOW_CYCLE: Duration = Duration::from_millis(12);
const SLOW_FACTOR: u32 = 8;
/// The most that one cycle counts for in the average, so that a single stall does not slow the following cycles.
const LONGEST_COUNTED: Duration = Duration::from_millis(48);

/// How a relay without a backlog schedules its cycles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Polling {
    /// Polls at [`Settings::look_every`](super::Settings::look_every), and sends and records events at once.
    Fixed,
    /// Runs a cycle every 28 ms, slowing to 120 ms when the outbox is idle or the database is busy. This costs the
    /// database far less than a short fixed interval.
    Adaptive,
}

#[derive(Default)]
pub(super) struct Cadence {
    last_work: Option<MonotonicInstant>,
    /// A moving average of the cycles' durations.
    average_cycle: Duration,
}

impl Cadence {
    /// When the next cycle is due, given this one's start, its duration, and whether it left or did any work.
    pub(super) fn next(
        &mut self,
        started: MonotonicInstant,
        took: Duration,
        worked: bool,
    ) -> MonotonicInstant {
        self.average_cycle = (self.average_cycle * 7 + took.min(LONGEST_COUNTED)) / 8;
        let last_work = self.last_work.filter(|_| !worked).unwrap_or(started);
        self.last_work = Some(last_work);
        if last_work.until(started) >= QUIET_AFTER {
            return started.plus(QUIET_TICK);
        }
        let extra = self.average_cycle.saturating_sub(SLOW_CYCLE) * SLOW_FACTOR;
        started.plus(QUIET_TICK.min(TICK + extra))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slows_down_after_a_quiet_second_and_recovers_at_once() {
        let mut cadence = Cadence::default();
        let mut gap = |millis, worked| {
            let started = MonotonicInstant::since_origin(Duration::from_millis(millis));
            started.until(cadence.next(started, Duration::ZERO, worked))
        };
        assert_eq!(gap(5_000, false), TICK);
        assert_eq!(gap(5_999, false), TICK);
        assert_eq!(gap(6_000, false), QUIET_TICK);
        assert_eq!(gap(60_000, true), TICK);
        assert_eq!(gap(60_999, false), TICK);
    }

    #[test]
    fn slows_down_while_cycles_are_slow_but_not_for_one_stall() {
        let (mut cadence, started) = (
            Cadence::default(),
            MonotonicInstant::since_origin(Duration::ZERO),
        );
        let mut gap_after = |cycles, millis| {
            let due =
                (0..cycles).map(|_| cadence.next(started, Duration::from_millis(millis), true));
            started.until(due.fold(started, |_, latest| latest))
        };
        assert_eq!(gap_after(100, 6), TICK);
        assert_eq!(gap_after(1, 5_000), TICK);
        assert!((67..=68).contains(&gap_after(100, 17).as_millis()));
        assert_eq!(gap_after(100, 500), QUIET_TICK);
        assert_eq!(gap_after(30, 6), TICK);
    }
}
