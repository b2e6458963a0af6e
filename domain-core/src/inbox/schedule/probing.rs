//! Schedules probes, the trial requests of an open circuit breaker: when one starts, which key it
//! takes, and when its event is given up (dead-lettered) so that the key's next event can be tried.
//!
//! A `Task` is one attempt. Its `Class` says whether it is the record's first (untried) or a retry,
//! and each class is probed separately. The *impasse* is the wait after which an open circuit with
//! no untried event gives one up. Times are durations since a fixed origin.
//!
//! Invariant: no probe is cancelled, or a slow receiver could never succeed.

use super::breaker::Probes;
use super::task::Class;
use super::{BUFFER_BYTES, BUFFER_RECORDS, FailureKind, Origin, Partition, Scheduler, Task};
use std::time::Duration;

/// The shortest time that requests may hang before another probe starts beside them.
const HANGS_AFTER: Duration = Duration::from_secs(10);

impl<T> Scheduler<T> {
    /// Whether an outage has ended since the task started.
    /// Its failure then says nothing about its event or the receiver.
    pub fn is_leftover(&self, task: &Task<T>) -> bool {
        task.recoveries != self.breaker.recoveries()
    }

    /// Whether a later record of the task's key is buffered.
    pub fn has_successor(&self, task: &Task<T>) -> bool {
        let queues = self.keys.get(&task.key).into_iter().flat_map(|key| &key.queues);
        // Compare offsets, because after a restart the buffer may also have the task's own record
        // and earlier ones, fetched again from the broker.
        queues.flatten().any(|entry| entry.offset > task.entry.offset)
    }

    /// Whether the open circuit has lacked an untried event for so long that this failed probe may
    /// be given up.
    pub fn may_give_up(&mut self, task: &Task<T>) -> bool {
        self.breaker.impasse().is_some_and(|impasse| impasse.is_reached(task.started))
    }

    /// Notes that a failed probe is given up, so that its successor becomes a probe.
    /// Returns `false` if it may not be.
    pub fn give_up(&mut self, task: &Task<T>, now: Duration) -> bool {
        let impasse = self.breaker.impasse();
        let Some(impasse) = impasse.filter(|impasse| impasse.is_reached(task.started)) else {
            return false;
        };
        impasse.given_up(&task.key, now);
        self.rejections.given_up(&task.key);
        true
    }

    /// The backoff state of the class's probes, or `None` if the class may run at full speed. That
    /// is the case while the circuit is closed, and with one exception while it is open.
    ///
    /// Probes reach only buffered records, so a run of poison messages that fills the buffer would
    /// hide the healthy events behind it. A receiver that rejects is not overloaded, so such a run
    /// is attempted once at full speed. Each failed record is stored in the database, so the limit
    /// on stored records bounds these attempts.
    pub(super) fn probes(&self, class: Class) -> Option<Probes> {
        let probes = self.breaker.probes(class)?;

        let needs_draining = |partition: &Partition| {
            let (records, bytes) = partition.buffered[Origin::Fetched as usize];
            // `overflow` has the records that found the database's storage full.
            let can_store_failures = partition.overflow.is_empty();
            // `is_crowded` says that the caller's memory limit keeps further records out.
            let is_filling_up =
                partition.is_crowded || records > BUFFER_RECORDS / 2 || bytes > BUFFER_BYTES / 2;
            can_store_failures && is_filling_up
        };
        let runs_at_full_speed = class == Class::Untried
            && self.last_failure == Some(FailureKind::Rejected)
            && self.partitions.values().any(needs_draining);
        (!runs_at_full_speed).then_some(probes)
    }

    /// The index of the next probe among the ready keys of its class.
    pub(super) fn choose_probe(&mut self, class: Class, probes: Probes, now: Duration) -> usize {
        let ready = self.ready[class as usize].len();
        match class {
            // Poison messages come in runs, so probes alternate between the newest key and a random
            // one.
            Class::Untried if probes.failed.is_multiple_of(2) => ready - 1,
            // `draw` returns a random number.
            Class::Untried => self.draw() as usize % ready,
            // Stay on the key whose event was last given up, or else take the first key.
            Class::Retry => self
                .breaker
                .impasse()
                .and_then(|impasse| impasse.take_preferred_key(now))
                .and_then(|key| self.ready[class as usize].iter().position(|id| *id == key))
                .unwrap_or(0),
        }
    }

    /// When a probe may start beside the requests in flight.
    /// Probes are spread evenly over the attempt timeout, so that hanging requests cannot use up
    /// the concurrency limit before the first of them times out.
    pub(super) fn next_parallel_probe(&self) -> Duration {
        let slots = u32::try_from(self.concurrency()).unwrap_or(u32::MAX);
        let interval = self.policy.attempt_timeout.unwrap_or_default() / slots;
        // `starts` has the start times of a partition's tasks in flight, in order.
        let starts = self.partitions.values().filter_map(|partition| partition.starts.back());
        let newest = starts.max().copied().unwrap_or_default();
        newest.saturating_add(interval.max(HANGS_AFTER))
    }
}
