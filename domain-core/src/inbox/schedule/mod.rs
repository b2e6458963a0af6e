//! Schedules a subscription's records by key, after the key ordering mode of Confluent's
//! parallel-consumer. Times are durations since any fixed origin. A record is *fetched* from the
//! broker, or *stored* in the database after its key failed. A *probe* is a trial request while the
//! circuit is open. A *leftover* is a task that was still in flight when the circuit closed, so its
//! failure does not count. A *task* is one attempt to pass a record to the *receiver*, a handler or
//! webhook. A `KeyId` is a partition's `Assignment` with a record key, and an attempt's `Class` is
//! untried or retry.
//!
//! Invariants: a key has at most one task in flight, and its stored records go before its fetched
//! ones. A partition's offset is the end of its finished prefix. Each partition buffers a bounded
//! number of records, unless its caller reads ahead within a memory limit of its own.

mod breaker;
mod deferral;
mod impasse;
mod policy;
mod probing;
mod rate;
mod rejections;
mod task;
mod throttled_keys;

pub use policy::{FailureKind, Policy, Retry};
pub use task::{Assignment, Entry, Origin, Outcome, Pause, Task, Verdict};

use super::{Tries, Trouble};
use breaker::Breaker;
use deferral::Deferral;
use rate::{AdaptiveRate, Cause};
use rejections::Rejections;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use task::{Class, KeyId};

/// How many records a partition buffers from each [`Origin`].
const BUFFER_RECORDS: usize = 1_024;
/// How many bytes it buffers from each. One read may exceed this.
const BUFFER_BYTES: usize = 8 << 20;
/// The longest pause that a receiver can ask for.
const LONGEST_PAUSE: Duration = Duration::from_secs(3_600);
/// The delay after a failure that does not count, and between attempts to store a record while
/// storage is full.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// The delay while storage is full, for a record whose attempt reached the receiver.
const FULL_STORAGE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Unused rate limit that may be made up for, because timers fire late.
const RATE_SLACK: Duration = Duration::from_millis(10);
/// How much a retry's delay is lengthened at random.
const MAX_JITTER_PER_MILLE: u32 = 200;

/// The state of one subscription in one process.
#[derive(Debug)]
pub struct Scheduler<T> {
    policy: Policy,
    tries: Tries,
    /// The state of the random number generator.
    random: u64,
    /// The number of assignments so far.
    assignments: u64,
    partitions: BTreeMap<Assignment, Partition>,
    /// The queued records of each key.
    /// A key is in flight, in `ready`, in `waiting` until a given time, or in `deferrals`.
    keys: BTreeMap<KeyId, Key<T>>,
    /// The keys whose next record may start, in two queues: first attempts and retries.
    ready: [VecDeque<KeyId>; 2],
    waiting: BTreeSet<(Duration, KeyId)>,
    /// By the cause of their wait.
    deferrals: BTreeMap<String, Deferral>,
    breaker: Breaker,
    rejections: Rejections,
    last_failure: Option<FailureKind>,
    paused_until: Duration,
    rate: AdaptiveRate,
    /// The earliest time at which the rate limit lets another task start.
    next_rate_slot: Duration,
}

#[derive(Debug)]
struct Key<T> {
    /// The key's stored records and its fetched records, in that order.
    queues: [VecDeque<Entry<T>>; 2],
    state: KeyState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Ready,
    InFlight(Origin),
    Waiting(Duration),
    Deferred,
}

#[derive(Debug, Default)]
struct Partition {
    /// The offset after the last record that was fetched.
    read_to: Option<i64>,
    /// The offsets of the fetched records that are queued or in flight.
    unfinished: BTreeSet<i64>,
    /// The offsets of records that found the database's storage full.
    /// Fetching pauses while there are any.
    overflow: BTreeSet<i64>,
    /// Records and bytes, by [`Origin`].
    buffered: [(usize, usize); 2],
    /// Whether the caller's memory limit keeps further fetched records out of the buffer.
    is_crowded: bool,
    /// The start times of its tasks in flight, in order.
    starts: VecDeque<Duration>,
    /// The numbers of first attempts and of retries in flight, without the leftovers of an outage.
    in_flight: [usize; 2],
}

impl<T> Entry<T> {
    fn class(&self) -> Class {
        self.attempts.map_or(Class::Untried, |_| Class::Retry)
    }
}

impl<T> Task<T> {
    /// The partition that it belongs to.
    pub fn assignment(&self) -> Assignment {
        let (assignment, _) = self.key;
        assignment
    }
}

impl Partition {
    fn unbuffer<T>(&mut self, entry: &Entry<T>) {
        let (records, bytes) = &mut self.buffered[entry.origin as usize];
        (*records, *bytes) = (*records - 1, *bytes - entry.bytes);
    }
}

impl<T> Scheduler<T> {
    /// `tries` applies to rejected events; `seed` drives jitter and the choice of probes.
    pub fn new(policy: Policy, tries: Tries, seed: u64) -> Self {
        Self {
            policy,
            tries,
            random: seed,
            assignments: 0,
            partitions: BTreeMap::new(),
            keys: BTreeMap::new(),
            ready: Default::default(),
            waiting: BTreeSet::new(),
            deferrals: BTreeMap::new(),
            breaker: Breaker::default(),
            rejections: Rejections::default(),
            last_failure: None,
            paused_until: Duration::ZERO,
            rate: AdaptiveRate::default(),
            next_rate_slot: Duration::ZERO,
        }
    }

    /// Adds a partition.
    pub fn assign(&mut self) -> Assignment {
        self.assignments += 1;
        let assignment = Assignment(self.assignments);
        self.partitions.insert(assignment, Partition::default());
        assignment
    }

    /// Drops a partition's queued records.
    /// Its tasks in flight can still finish and advance its offset.
    pub fn drain(&mut self, assignment: Assignment) {
        let is_other_partition = |(owner, _): &KeyId| *owner != assignment;
        self.keys.retain(|id, _| is_other_partition(id));
        self.waiting.retain(|(_, id)| is_other_partition(id));
        for ready in &mut self.ready {
            ready.retain(is_other_partition);
        }
        for deferral in self.deferrals.values_mut() {
            deferral.remove_partition(assignment);
        }
    }

    /// Removes a partition and frees the capacity of its tasks.
    pub fn revoke(&mut self, assignment: Assignment) {
        self.drain(assignment);
        self.partitions.remove(&assignment);
    }

    /// How many more records the partition takes from this origin.
    pub fn room(&self, assignment: Assignment, origin: Origin) -> usize {
        let partition = &self.partitions[&assignment];
        let (records, bytes) = partition.buffered[origin as usize];
        let paused = origin == Origin::Fetched && !partition.overflow.is_empty();
        if paused || bytes >= BUFFER_BYTES { 0 } else { BUFFER_RECORDS.saturating_sub(records) }
    }

    /// Whether a request slot is idle while the partition's full buffer may hide other keys.
    /// Ask after dispatching.
    pub fn should_read_ahead(&self, assignment: Assignment) -> bool {
        let partition = &self.partitions[&assignment];
        (partition.is_crowded || self.room(assignment, Origin::Fetched) == 0)
            && partition.overflow.is_empty()
            && !self.breaker.is_open()
            && self.ready[Class::Untried as usize].is_empty()
            && self.has_free_slot()
    }

    /// Whether a record waits for its turn, here or outside a full buffer.
    pub fn has_backlog(&self) -> bool {
        self.partitions.iter().any(|(assignment, partition)| {
            let buffered: usize = partition.buffered.iter().map(|(records, _)| records).sum();
            buffered > partition.starts.len()
                || partition.is_crowded
                || self.room(*assignment, Origin::Fetched) == 0
        })
    }

    /// The bytes of the partition's records from this origin that are queued or in flight.
    pub fn bytes(&self, assignment: Assignment, origin: Origin) -> usize {
        let (_, bytes) = self.partitions[&assignment].buffered[origin as usize];
        bytes
    }

    /// Notes whether a limit of the caller's keeps further fetched records out of the partition's
    /// buffer.
    pub fn set_crowded(&mut self, assignment: Assignment, is_crowded: bool) {
        self.partition(assignment).is_crowded = is_crowded;
    }

    /// The keys that have stored records buffered or in flight.
    /// Reading those again would return stale copies.
    pub fn stored_keys(&self, assignment: Assignment) -> Vec<Vec<u8>> {
        let keys = self
            .keys
            .range((assignment, Vec::new())..)
            .take_while(|((owner, _), _)| *owner == assignment);
        let stored = keys.filter(|(_, key)| {
            key.state == KeyState::InFlight(Origin::Stored)
                || !key.queues[Origin::Stored as usize].is_empty()
        });
        stored.map(|((_, record_key), _)| record_key.clone()).collect()
    }

    /// Queues a record behind the earlier ones of its key and origin.
    pub fn push(&mut self, assignment: Assignment, key: Vec<u8>, entry: Entry<T>) {
        let partition = self.partition(assignment);
        let (records, bytes) = &mut partition.buffered[entry.origin as usize];
        (*records, *bytes) = (*records + 1, *bytes + entry.bytes);
        if entry.origin == Origin::Fetched {
            partition.unfinished.insert(entry.offset);
            self.skip(assignment, entry.offset);
        }

        let id = (assignment, key);
        let origin = entry.origin;
        let known = self.keys.get(&id).map(|key| key.state);
        let key = self
            .keys
            .entry(id.clone())
            .or_insert_with(|| Key { queues: Default::default(), state: KeyState::Ready });
        key.queues[origin as usize].push_back(entry);

        match known {
            None => self.make_ready(id),
            // The key waits for free storage, and delivering its stored records frees some.
            Some(KeyState::Waiting(until)) if origin == Origin::Stored => {
                self.waiting.remove(&(until, id.clone()));
                self.make_ready(id);
            }
            Some(_) => {}
        }
    }

    /// Notes that the partition has been read through `offset`.
    pub fn skip(&mut self, assignment: Assignment, offset: i64) {
        self.partition(assignment).read_to = Some(offset + 1);
    }

    /// The offset that may be committed.
    pub fn offset(&self, assignment: Assignment) -> Option<i64> {
        let partition = &self.partitions[&assignment];
        partition.unfinished.first().copied().or(partition.read_to)
    }

    /// The next task that may start now.
    pub fn dispatch(&mut self, now: Duration) -> Option<Task<T>> {
        while self.waiting.first().is_some_and(|(until, _)| *until <= now) {
            let (_, id) = self.waiting.pop_first()?;
            self.make_ready(id);
        }
        self.try_deferred(now);

        // Take the first ready key, retries first. While the circuit is open, choose a probe.
        let due = |class: &Class| self.earliest_start(*class).is_some_and(|at| at <= now);
        let class = [Class::Retry, Class::Untried].into_iter().find(due)?;
        let probes = self.probes(class);
        let index = probes.map_or(0, |probes| self.choose_probe(class, probes, now));
        let id = self.ready[class as usize].remove(index)?;
        let key = self.keys.get_mut(&id)?;
        let entry = key.queues.iter_mut().find_map(VecDeque::pop_front)?;
        key.state = KeyState::InFlight(entry.origin);

        // Charge the task to its partition and to the rate limit.
        let partition = self.partition(id.0);
        partition.in_flight[entry.class() as usize] += 1;
        partition.starts.push_back(now);
        self.rate.started(now);
        self.next_rate_slot =
            self.next_rate_slot.max(now.saturating_sub(RATE_SLACK)) + self.rate_interval();

        Some(Task {
            entry,
            key: id,
            probe: probes.is_some(),
            started: now,
            recoveries: self.breaker.recoveries(),
        })
    }

    /// When [`dispatch`](Self::dispatch) has work if nothing else happens.
    pub fn next_deadline(&self) -> Option<Duration> {
        let starts = [Class::Retry, Class::Untried].map(|class| self.earliest_start(class));
        let waits = self.waiting.first().map(|(until, _)| *until);
        let trials = self.deferrals.values().map(|deferral| deferral.next_trial);
        starts.into_iter().flatten().chain(waits).chain(trials).min()
    }

    /// Notes that the receiver accepted an event.
    pub fn succeeded(&mut self, task: &Task<T>, now: Duration) {
        if self.breaker.is_open() {
            // The tasks in flight become leftovers.
            for partition in self.partitions.values_mut() {
                partition.in_flight = [0; 2];
            }
        }
        self.breaker.succeeded(task.started, now);
        self.rate.succeeded(&task.key, task.started, now);
        self.rejections.accepted(&task.key, task.entry.offset, now);
    }

    /// Notes that a task ended without reaching the receiver, so it does not count against the rate
    /// limit.
    pub fn not_attempted(&mut self) {
        self.next_rate_slot = self.next_rate_slot.saturating_sub(self.rate_interval());
    }

    /// Decides about a failed attempt.
    /// While the circuit is open, failures do not count against their events.
    pub fn failed(
        &mut self,
        task: &Task<T>,
        kind: FailureKind,
        failure: &Trouble,
        now: Duration,
    ) -> Verdict {
        let class = task.entry.class();
        let is_leftover = self.is_leftover(task);
        let mut outage = None;
        if !is_leftover {
            outage = self.breaker.failed(&task.key, class, kind == FailureKind::Gone, now);
            if task.probe {
                self.breaker.probe_failed(class, task.started, now);
            }
            self.last_failure = Some(kind);
        }

        if let FailureKind::Throttled(pause) = kind {
            self.throttle(task, pause, now);
        }

        let before = task.entry.attempts.unwrap_or(0);
        let (attempts, delay) = match kind {
            _ if is_leftover || self.breaker.is_open() => (before, Some(SHORT_DELAY)),
            // The adaptive rate finds the receiver's limit by exceeding it, which is not the
            // event's fault.
            FailureKind::Throttled(_) if class == Class::Untried => (before, Some(SHORT_DELAY)),
            // A rejected event gets only a few quick retries, unless the receiver has lately
            // accepted an event that it had rejected.
            FailureKind::Rejected if self.rejections.are_trusted(now) => {
                (before + 1, self.tries.wait_after(before + 1, failure))
            }
            _ => (before + 1, self.policy.retry_schedule.get(before as usize).copied()),
        };

        // Without a delay there is no retry left.
        match delay {
            None => self.rejections.given_up(&task.key),
            Some(_) if kind == FailureKind::Rejected => {
                self.rejections.rejected(&task.key, task.entry.offset)
            }
            Some(_) => {}
        }

        let retry = delay.map(|delay| {
            let jittered = delay + delay / 1_000 * (self.draw() % MAX_JITTER_PER_MILLE);
            Retry { attempts, delay: jittered.max(self.paused_until.saturating_sub(now)) }
        });
        Verdict { retry, outage }
    }

    /// Pauses all attempts for as long as the receiver asked, and adapts the rate.
    fn throttle(&mut self, task: &Task<T>, pause: Duration, now: Duration) {
        self.paused_until = self.paused_until.max(now + pause.min(LONGEST_PAUSE));
        // A pause must not end with a burst.
        self.next_rate_slot = self.next_rate_slot.max(self.paused_until);
        if self.rate.throttled(&task.key, task.started, pause, now) == Cause::Key {
            // Another key gets this turn. The configured limit still counts the request.
            let turn = self.rate_interval() - self.configured_interval();
            self.next_rate_slot = self.next_rate_slot.saturating_sub(turn);
        }
    }

    /// Ends a task and lets its key continue.
    pub fn finish(&mut self, task: Task<T>, outcome: Outcome, now: Duration) {
        self.free_slot(&task);
        self.end_deferral_of(&task.key);
        let Task { mut entry, key: id, .. } = task;
        let Some(partition) = self.partitions.get_mut(&id.0) else {
            return;
        };

        // The record could not be stored, so it stays in memory at the front of its key's queue.
        if let (Outcome::Full { attempted }, Origin::Fetched) = (outcome, entry.origin) {
            partition.overflow.insert(entry.offset);
            // The failure was not stored, so it does not count against the event.
            entry.attempts = entry.attempts.or(attempted.then_some(0));

            if let Some(key) = self.keys.get_mut(&id) {
                // Retry soon, because the whole partition waits for this record and its own backoff
                // may be hours.
                let until = now + if attempted { FULL_STORAGE_RETRY_DELAY } else { SHORT_DELAY };
                key.queues[Origin::Fetched as usize].push_front(entry);
                key.state = KeyState::Waiting(until);
                self.waiting.insert((until, id));
            }
            return;
        }

        partition.unbuffer(&entry);
        if entry.origin == Origin::Fetched {
            partition.unfinished.remove(&entry.offset);
            partition.overflow.remove(&entry.offset);
        } else if outcome != Outcome::Done
            && let Some(key) = self.keys.get_mut(&id)
        {
            // The record stays stored, so drop its key's later stored records.
            // They are read again when it is due.
            key.queues[Origin::Stored as usize]
                .drain(..)
                .for_each(|entry| partition.unbuffer(&entry));
        }
        self.make_ready(id);
    }

    /// Stops counting a task toward the limits on concurrency.
    fn free_slot(&mut self, task: &Task<T>) {
        let is_leftover = self.is_leftover(task);
        self.rate.finished(task.started);
        let Some(partition) = self.partitions.get_mut(&task.assignment()) else {
            return;
        };

        // A leftover has not been counted since the circuit closed.
        if !is_leftover {
            partition.in_flight[task.entry.class() as usize] -= 1;
        }
        if let Some(index) = partition.starts.iter().position(|at| *at == task.started) {
            partition.starts.remove(index);
        }
    }

    /// The time that all retries of an event take together.
    pub fn retry_period(&self) -> Duration {
        self.policy.retry_schedule.iter().sum()
    }

    /// When the longest pause that the receiver has asked for ends.
    pub fn paused_until(&self) -> Duration {
        self.paused_until
    }

    /// Why the partition is paused.
    pub fn pause(&self, assignment: Assignment, now: Duration) -> Option<Pause> {
        if now < self.paused_until {
            Some(Pause::Throttled)
        } else if self.breaker.shows_outage(now) {
            Some(Pause::CircuitOpen)
        } else {
            (!self.partitions[&assignment].overflow.is_empty()).then_some(Pause::StorageFull)
        }
    }

    /// When the next first attempt or retry may start.
    /// `None` if no key is ready or a task must finish first.
    fn earliest_start(&self, class: Class) -> Option<Duration> {
        self.ready[class as usize].front()?;
        let in_flight: usize =
            self.partitions.values().map(|partition| partition.in_flight[class as usize]).sum();
        let turn = match self.probes(class) {
            _ if !self.has_free_slot() => return None,
            Some(probes) if in_flight == 0 => probes.next,
            Some(probes) => probes.next.max(self.next_parallel_probe()),
            // Retries go first, but leave half of the capacity to other keys.
            None if class == Class::Retry && in_flight >= self.concurrency().div_ceil(2) => {
                return None;
            }
            None => Duration::ZERO,
        };
        Some(turn.max(self.paused_until).max(self.next_rate_slot).max(self.rate.earliest_start()))
    }

    fn concurrency(&self) -> usize {
        self.policy.concurrency.max(1)
    }

    fn has_free_slot(&self) -> bool {
        let in_flight = self.partitions.values().map(|partition| partition.starts.len());
        in_flight.sum::<usize>() < self.concurrency()
    }

    /// Queues a key under the class of its next record, or forgets it if it has none.
    fn make_ready(&mut self, id: KeyId) {
        let Some(key) = self.keys.get_mut(&id) else {
            return;
        };
        key.state = KeyState::Ready;
        match key.queues.iter().find_map(VecDeque::front) {
            Some(entry) => self.ready[entry.class() as usize].push_back(id),
            None => drop(self.keys.remove(&id)),
        }
    }

    fn partition(&mut self, assignment: Assignment) -> &mut Partition {
        self.partitions.get_mut(&assignment).expect("the partition is assigned")
    }

    fn rate_interval(&self) -> Duration {
        self.configured_interval().max(self.rate.interval())
    }

    fn configured_interval(&self) -> Duration {
        let limit = self.policy.rate_limit;
        limit.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate.get())
    }

    /// The high bits of a linear congruential generator.
    fn draw(&mut self) -> u32 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 32) as u32
    }
}
