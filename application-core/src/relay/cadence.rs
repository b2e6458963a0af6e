//! Paces a worker while it keeps up with the writers.
//!
//! A cycle costs about the same for one event as for fifty, so the worker starts one cycle per tick and batches form in
//! between. When no events arrive, it skips ticks.
//!
//! Invariant: the cadence only delays cycles. It never changes what is sent or recorded.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// An event waits half a tick on average.
const TICK: Duration = Duration::from_millis(28);
/// After this long without work, the worker polls at `QUIET_TICK`.
const QUIET_AFTER: Duration = Duration::from_secs(1);
const QUIET_TICK: Duration = Duration::from_millis(120);

/// How a relay without a backlog schedules its cycles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Polling {
    /// Polls at [`Settings::look_every`](super::Settings::look_every), and sends and records events at once.
    Fixed,
    /// Runs a cycle every 28 ms, or every 120 ms when idle. This costs the database far less than a short fixed
    /// interval.
    Adaptive,
}

#[derive(Default)]
pub(super) struct Cadence {
    last_work: Option<MonotonicInstant>,
}

impl Cadence {
    /// When the next cycle is due, given this one's start and whether it left or did any work.
    pub(super) fn next(&mut self, started: MonotonicInstant, worked: bool) -> MonotonicInstant {
        let last_work = self.last_work.filter(|_| !worked).unwrap_or(started);
        self.last_work = Some(last_work);
        let quiet = last_work.until(started) >= QUIET_AFTER;
        started.plus(if quiet { QUIET_TICK } else { TICK })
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
            started.until(cadence.next(started, worked))
        };
        assert_eq!(gap(5_000, false), TICK);
        assert_eq!(gap(5_999, false), TICK);
        assert_eq!(gap(6_000, false), QUIET_TICK);
        assert_eq!(gap(60_000, true), TICK);
        assert_eq!(gap(60_999, false), TICK);
    }
}
