//! The mutable state of the subscription simulation: the topic, the stored records, and each
//! consumer process as the receiver sees it. The rules in `checks.rs` judge the consumer by this
//! state alone.
//!
//! Keys, partitions and processes are numbers, and an event is its index in the plan. A *slot* is
//! one of a process's concurrent requests. A failed record is *stored* in the database for a retry.
//! The *receiver* is the webhook endpoint, and the *plan* is a run's events and settings.

use super::checks::Rule;
use super::plan::{Failure, Plan};
use super::store::{Row, Store};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;
use std::time::Duration;

/// This many keys that fail without a success in between open the circuit breaker.
const BREAKER_KEYS: usize = 5;

/// The result of a run. Requests, acceptances and dead letters each have their event and time.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) violation: Option<String>,
    pub(crate) requests: Vec<(usize, Duration)>,
    pub(crate) accepted: BTreeMap<usize, Duration>,
    pub(crate) dead_letters: Vec<(usize, Duration)>,
    /// The situations that occurred, by the names that the tests' coverage lists use.
    pub(crate) met: BTreeSet<&'static str>,
    /// The store at some times.
    pub(crate) samples: Vec<(Duration, Store)>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) history: History,
    pub(super) store: Store,
    /// Each key's events that are neither accepted, dead-lettered nor skipped.
    pub(super) unfinished: BTreeMap<usize, BTreeSet<usize>>,
    /// The events whose dead letter or skip the store has recorded.
    pub(super) decided: BTreeSet<usize>,
    /// The events, and the keys, for which a request has ever failed.
    pub(super) failed_events: BTreeSet<usize>,
    pub(super) failed_keys: BTreeSet<usize>,
    pub(super) partitions: Vec<Partition>,
    pub(super) processes: Vec<Process>,
    /// How the receiver currently fails every request.
    pub(super) outage: Option<Failure>,
    /// Whether the receiver has been repaired, and accepts everything.
    pub(super) is_fixed: bool,
    pub(super) is_stopping: bool,
    pub(super) database_returns_at: Option<Duration>,
    /// Since when each rule has been waiting for something to happen.
    pub(super) pending: BTreeMap<Rule, Duration>,
    /// When [`Self::note_change`] was last called.
    pub(super) changed_at: Duration,
    /// By partition, the polls for stored records that sleep until the next change.
    pub(super) idle_polls: BTreeMap<usize, Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// The process that owns it.
    pub(super) process: usize,
    /// The committed offset. An event's offset is its index in the plan.
    pub(super) committed: usize,
    /// The events that the consumer has not fetched, including those that have yet to arrive.
    pub(super) unread: VecDeque<usize>,
    /// The number of records in memory that came from the topic.
    pub(super) fetched: usize,
    /// The number of records in memory that came from the store.
    pub(super) loaded: usize,
    /// The events that found the storage full.
    pub(super) overflow: BTreeSet<usize>,
    /// The reason for waiting that the consumer currently reports.
    pub(super) stall: Option<String>,
    pub(super) task: Option<Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Process {
    /// The attempts in flight, by key.
    pub(super) slots: BTreeMap<usize, Slot>,
    pub(super) streak: Streak,
    pub(super) succeeded_at: Option<Duration>,
    pub(super) throttled_at: Option<Duration>,
    /// When it last had no free slot.
    pub(super) busy_at: Duration,
    /// When retries last used their whole share, which is half of the slots.
    pub(super) retries_busy_at: Duration,
    /// When it last had no memory to read ahead, past the records of busy keys.
    pub(super) crowded_at: Duration,
}

/// A process's failures since its last success.
#[derive(Debug, Default)]
pub(super) struct Streak {
    pub(super) keys: BTreeSet<usize>,
    /// Those keys whose failure cannot be put down to their event alone.
    pub(super) suspicious_keys: BTreeSet<usize>,
    /// Whether the receiver answered 410 Gone, which alone may open the breaker.
    pub(super) was_gone: bool,
    /// When the process first reported an open circuit breaker.
    pub(super) open_since: Option<Duration>,
    /// The number of events that failed and were dead-lettered while the breaker was open.
    pub(super) dead_letters: u64,
}

#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) is_retry: bool,
    /// Whether it was in flight when an open breaker closed.
    pub(super) is_leftover: bool,
    /// How its request failed, if the breaker was open then.
    pub(super) failure_while_open: Option<Failure>,
}

impl Streak {
    pub(super) fn may_open_breaker(&self) -> bool {
        self.was_gone || self.keys.len() >= BREAKER_KEYS
    }
}

impl State {
    /// Records a violation unless the condition holds. Only the first one is kept.
    pub(super) fn require(&mut self, condition: bool, violation: impl FnOnce() -> String) {
        if !condition {
            self.history.violation.get_or_insert_with(violation);
        }
    }

    pub(super) fn note_coverage(&mut self, situation: &'static str, occurs: bool) {
        if occurs {
            self.history.met.insert(situation);
        }
    }

    /// Wakes the idle polls, because they may now find another result.
    pub(super) fn note_change(&mut self, now: Duration) {
        self.changed_at = now;
        std::mem::take(&mut self.idle_polls).into_values().for_each(Waker::wake);
    }

    pub(super) fn owner(&self, plan: &Plan, event: usize) -> usize {
        self.partitions[plan.partition_of(event)].process
    }

    pub(super) fn finish(&mut self, plan: &Plan, event: usize) {
        let key = plan.events[event].key;
        self.store.remove(key, event);
        self.unfinished.entry(key).or_default().remove(&event);
    }

    /// Stores an event's record unless it is stored already.
    /// Returns the stored record, or `None` if the partition's storage is full.
    pub(super) fn insert(&mut self, plan: &Plan, event: usize, now: Duration) -> Option<&mut Row> {
        let (key, partition) = (plan.events[event].key, plan.partition_of(event));
        if !self.store.contains(key, event) {
            if self.store.keys_of(partition).map(VecDeque::len).sum::<usize>() >= plan.storage {
                self.partitions[partition].overflow.insert(event);
                self.note_coverage("full storage", true);
                return None;
            }
            let row = Row { event, partition, stored_at: now, ..Row::default() };
            self.store.keys.entry(key).or_default().push_back(row);
        }
        self.store.keys.get_mut(&key)?.iter_mut().find(|row| row.event == event)
    }

    /// Ends an event's attempt, and forgets that it found the storage full.
    pub(super) fn free_slot(&mut self, plan: &Plan, event: usize) {
        let owner = self.owner(plan, event);
        self.processes[owner].slots.remove(&plan.events[event].key);
        self.partitions[plan.partition_of(event)].overflow.remove(&event);
    }

    /// The records that a process may still read ahead. Fetched records get half of its memory.
    pub(super) fn room_ahead(&self, plan: &Plan, process: usize) -> usize {
        let own = self.partitions.iter().filter(|one| one.process == process);
        (plan.memory / 2).saturating_sub(own.map(|one| one.fetched).sum())
    }

    /// Notes which of a process's limits are reached now.
    pub(super) fn note_limits(&mut self, plan: &Plan, process: usize, now: Duration) {
        let is_crowded = self.room_ahead(plan, process) == 0;
        let process = &mut self.processes[process];
        let retries = process.slots.values().filter(|slot| slot.is_retry && !slot.is_leftover);
        if retries.count() >= plan.concurrency.div_ceil(2) {
            process.retries_busy_at = now;
        }

        if process.slots.len() >= plan.concurrency {
            process.busy_at = now;
        }
        if is_crowded {
            process.crowded_at = now;
        }
    }
}
