//! Keeps the keys whose records nobody can receive yet, such as those of a contract that has no
//! running worker.
//!
//! A *deferred* key has no task in flight, and its records stay in memory. The keys are grouped by
//! the cause of their wait. Twice a second, one key of each group is tried, and the others follow
//! unless it is deferred again.
//!
//! Invariant: a deferral counts neither against the event nor toward the circuit breaker.

use super::task::KeyId;
use super::{Assignment, KeyState, Scheduler, Task};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

const TRIAL_INTERVAL: Duration = Duration::from_millis(500);

/// The keys that wait for the same cause.
#[derive(Debug)]
pub(super) struct Deferral {
    /// This includes the key that is being tried.
    keys: BTreeSet<KeyId>,
    /// The key that was tried last.
    trial: Option<KeyId>,
    pub(super) next_trial: Duration,
}

impl Deferral {
    pub(super) fn remove_partition(&mut self, assignment: Assignment) {
        self.keys.retain(|(owner, _)| *owner != assignment);
    }

    /// Takes the keys in turn, because a trial also finds out that a record is a duplicate.
    fn advance_trial(&mut self) -> Option<KeyId> {
        let after = self.trial.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.keys.range((after, Bound::Unbounded)).next();
        self.trial = next.or(self.keys.first()).cloned();
        self.trial.clone()
    }
}

impl<T> Scheduler<T> {
    /// Ends a task whose record was not attempted, and makes its key wait for `cause`.
    pub fn defer(&mut self, task: Task<T>, cause: &str, now: Duration) {
        self.free_slot(&task);
        let Task { entry, key: id, .. } = task;

        // A partition that is draining has no keys, and its offset stays before the record.
        let Some(key) = self.keys.get_mut(&id) else {
            return;
        };
        key.queues[entry.origin as usize].push_front(entry);
        key.state = KeyState::Deferred;

        // The key's first record may have changed since its last deferral, and with it the cause.
        for deferral in self.deferrals.values_mut() {
            deferral.keys.remove(&id);
        }
        let new = Deferral { keys: BTreeSet::new(), trial: None, next_trial: now + TRIAL_INTERVAL };
        self.deferrals.entry(cause.to_owned()).or_insert(new).keys.insert(id);
    }

    /// Why a key of the partition is deferred, if one is.
    pub fn deferral(&self, assignment: Assignment) -> Option<&str> {
        let includes_partition = |deferral: &Deferral| {
            let first = deferral.keys.range((assignment, Vec::new())..).next();
            first.is_some_and(|(owner, _)| *owner == assignment)
        };
        let mut deferrals = self.deferrals.iter();
        deferrals.find(|(_, deferral)| includes_partition(deferral)).map(|(cause, _)| &**cause)
    }

    /// Starts the trials that are due, and ends each deferral whose trial has not come back.
    pub(super) fn try_deferred(&mut self, now: Duration) {
        let mut ready = Vec::new();
        self.deferrals.retain(|_, deferral| {
            if now < deferral.next_trial {
                return true;
            }
            deferral.next_trial = now + TRIAL_INTERVAL;

            let trial = deferral.trial.as_ref().filter(|id| deferral.keys.contains(*id));
            match trial.and_then(|id| self.keys.get(id)).map(|key| key.state) {
                Some(KeyState::Ready) => {}
                Some(KeyState::InFlight(_)) => ready.extend(std::mem::take(&mut deferral.keys)),
                _ => ready.extend(deferral.advance_trial()),
            }
            !deferral.keys.is_empty()
        });
        self.resume(ready);
    }

    /// Ends the deferral of a key whose trial has been attempted.
    pub(super) fn end_deferral_of(&mut self, id: &KeyId) {
        let ended = self.deferrals.extract_if(.., |_, deferral| deferral.keys.contains(id));
        let keys = Vec::from_iter(ended.flat_map(|(_, deferral)| deferral.keys));
        self.resume(keys);
    }

    fn resume(&mut self, keys: Vec<KeyId>) {
        for id in keys {
            if self.keys.get(&id).is_some_and(|key| key.state == KeyState::Deferred) {
                self.make_ready(id);
            }
        }
    }
}
