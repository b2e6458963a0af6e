//! Finds a task that has stopped finishing its store and broker calls, as in a deadlock. A task
//! *stamps* its handle whenever a call ends, and is stuck if it goes too long without a stamp.
//!
//! Invariant: a failed call counts like a successful one, so an outage never looks like a deadlock.
//! Time is the number of the watchdog's own ticks, so a suspended process or a clock step adds
//! none.

use crate::clock::Timer;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);

/// The watched tasks of one process.
#[derive(Debug, Default)]
pub struct Watchdog {
    tasks: Mutex<Vec<Weak<Task>>>,
}

/// A task's handle for stamping its calls. The task is watched until the handle is dropped. The
/// default value belongs to no watchdog.
#[derive(Debug, Default)]
pub struct Liveness(Arc<Task>);

#[derive(Debug, Default)]
struct Task {
    name: &'static str,
    ticks_since_stamp: AtomicU32,
    has_long_calls: AtomicBool,
    unwatched_steps: AtomicU32,
}

/// How long a task may go without a stamp.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    ordinary: Duration,
    long: Duration,
}

/// A task has exceeded its limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{task} is stuck: it has finished no database or broker call for {} seconds", limit.as_secs())]
pub struct Stuck {
    task: &'static str,
    limit: Duration,
}

/// Ends an unwatched step, also if it is cancelled.
struct UnwatchedStep<'a>(&'a Liveness);

impl Watchdog {
    /// Starts watching a task.
    pub fn watch(&self, name: &'static str) -> Liveness {
        let task = Arc::new(Task { name, ..Task::default() });

        let mut tasks = self.tasks();
        tasks.retain(|task| task.strong_count() > 0);
        tasks.push(Arc::downgrade(&task));
        Liveness(task)
    }

    /// Returns when a task is stuck. A reload can change the limits, so each tick asks for them.
    pub async fn run(&self, timer: &dyn Timer, current_limits: impl Fn() -> Limits) -> Stuck {
        let mut limits = Limits::default();
        loop {
            timer.sleep(TICK).await;

            // A limit never shrinks, because a call may have begun under the former settings.
            let current = current_limits();
            limits.ordinary = limits.ordinary.max(current.ordinary);
            limits.long = limits.long.max(current.long);

            if let Some(stuck) = self.tick(limits) {
                return stuck;
            }
        }
    }

    fn tick(&self, limits: Limits) -> Option<Stuck> {
        self.tasks().iter().find_map(|task| task.upgrade()?.tick(limits))
    }

    fn tasks(&self) -> MutexGuard<'_, Vec<Weak<Task>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Task {
    fn tick(&self, limits: Limits) -> Option<Stuck> {
        if self.unwatched_steps.load(Relaxed) > 0 {
            return None;
        }

        let limit = if self.has_long_calls.load(Relaxed) { limits.long } else { limits.ordinary };
        let silence = TICK * self.ticks_since_stamp.fetch_add(1, Relaxed);
        (silence >= limit).then_some(Stuck { task: self.name, limit })
    }
}

impl Limits {
    /// `long` applies after `Liveness::allow_long_calls`.
    pub fn new(ordinary: Duration, long: Duration) -> Self {
        Self { ordinary, long }
    }
}

impl Liveness {
    /// Records that a call has finished, whatever its result.
    pub fn stamp(&self) {
        self.0.ticks_since_stamp.store(0, Relaxed);
    }

    /// Awaits a store or broker call, and stamps its end.
    pub async fn call<T>(&self, call: impl Future<Output = T>) -> T {
        let result = call.await;
        self.stamp();
        result
    }

    /// Awaits a step that has no time limit.
    pub async fn unwatched<T>(&self, step: impl Future<Output = T>) -> T {
        let _step = UnwatchedStep::start(self);
        step.await
    }

    /// Like [`Self::unwatched`], for a step that blocks its thread.
    pub fn unwatched_blocking<T>(&self, step: impl FnOnce() -> T) -> T {
        let _step = UnwatchedStep::start(self);
        step()
    }

    /// Selects the longer limit, for a task that waits for the broker or has long transactions.
    pub(crate) fn allow_long_calls(&self) {
        self.0.has_long_calls.store(true, Relaxed);
    }
}

impl<'a> UnwatchedStep<'a> {
    fn start(liveness: &'a Liveness) -> Self {
        liveness.0.unwatched_steps.fetch_add(1, Relaxed);
        Self(liveness)
    }
}

impl Drop for UnwatchedStep<'_> {
    fn drop(&mut self) {
        let Self(liveness) = self;
        liveness.stamp();
        liveness.0.unwatched_steps.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_executor::block_on;
    use futures_util::FutureExt as _;
    use std::future::{pending, ready};

    const LIMITS: Limits =
        Limits { ordinary: Duration::from_secs(10), long: Duration::from_secs(50) };

    /// The ticks that pass without a finding, or `None` if a thousand do.
    fn ticks_until_stuck(watchdog: &Watchdog) -> Option<u32> {
        (0..1_000).find(|_| watchdog.tick(LIMITS).is_some())
    }

    #[test]
    fn names_the_task_that_never_finishes_its_first_call() {
        let watchdog = Watchdog::default();
        let retention = watchdog.watch("retention");
        let _relay = watchdog.watch("relay");

        let stuck = (0..=10).find_map(|_| {
            retention.stamp();
            watchdog.tick(LIMITS)
        });

        assert_eq!(stuck, Some(Stuck { task: "relay", limit: LIMITS.ordinary }));
    }

    #[test]
    fn failed_calls_keep_a_task_alive() {
        let watchdog = Watchdog::default();
        let relay = watchdog.watch("relay");

        for _ in 0..1_000 {
            assert_eq!(watchdog.tick(LIMITS), None);
            block_on(relay.call(ready(Err::<(), _>("unavailable")))).unwrap_err();
        }

        assert_eq!(ticks_until_stuck(&watchdog), Some(10));
    }

    #[test]
    fn long_calls_have_the_longer_limit() {
        let watchdog = Watchdog::default();
        let erasure = watchdog.watch("erasure");

        erasure.allow_long_calls();

        assert_eq!(ticks_until_stuck(&watchdog), Some(50));
    }

    #[test]
    fn ignores_an_unwatched_step_and_a_dropped_task() {
        let watchdog = Watchdog::default();
        let verification = watchdog.watch("verification");

        let mut step = Box::pin(verification.unwatched(pending::<()>()));
        assert_eq!(step.as_mut().now_or_never(), None);
        assert_eq!(ticks_until_stuck(&watchdog), None);

        drop(step);
        assert_eq!(ticks_until_stuck(&watchdog), Some(10));

        drop(verification);
        assert_eq!(ticks_until_stuck(&watchdog), None);
    }
}
