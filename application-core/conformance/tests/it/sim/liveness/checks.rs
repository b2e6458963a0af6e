//! The liveness rules of the subscription simulation. Each names a situation that may last only so
//! long, and none reads the scheduler's state. A slot is one of a process's concurrent requests, a
//! probe is a request sent while the circuit breaker is open, and a partition pages (alerts) by
//! reporting a stall.
//!
//! A key's stored records are its `rows`; `rows[0]` is the one that blocks the others. A *streak*
//! is a process's failures since its last success. An event is named by its index in the plan, and
//! key `k` belongs to partition `k % plan.partitions`.
//!
//! The simulation runs these checks every `CHECK_INTERVAL`. `state.require` records a violation,
//! and `state.pending` has the time since which each rule has been waiting.

use super::plan::{Bug, Failure, Plan};
use super::state::{Process, State};
use super::store::RecordState;
use super::{
    BUFFER_BYTES, BUFFER_RECORDS, CHECK_INTERVAL, LOADED_PER_KEY, MINUTE, RETRY_AFTER, SECOND,
    Simulation,
};
use application_core::health::SubscriptionHealth;
use application_core::inbox::ports::Outstanding;
use std::time::Duration;

/// This many keys that fail without a success in between open the circuit breaker.
const BREAKER_KEYS: usize = 5;
/// The shortest time that probes may hang before the consumer starts another.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The consumer's longest wait before it dead-letters a probe, with a margin of ten seconds.
const LONGEST_DEAD_LETTER_WAIT: Duration = Duration::from_secs(310);
/// The health report pages once this many keys have been stuck for `STUCK_PERIOD`.
const MANY_KEYS: usize = 10;
const STUCK_PERIOD: Duration = Duration::from_mins(15);
/// How long the situations of [`Rule::NoIdleSlot`] and [`Rule::PagesEnd`] may last.
const IDLE_SLOT_LIMIT: Duration = Duration::from_secs(15);
const NEEDLESS_PAGE_LIMIT: Duration = Duration::from_secs(10);
/// The only status after which the consumer may dead-letter a probe.
const UNPROCESSABLE: Failure = Failure::Status(422);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// A key's first record is due and has a slot, but does not start.
    NoIdleSlot { key: usize },
    /// A process has a free slot and a record to probe with, but sends nothing.
    Recovery { process: usize },
    /// An event waits behind an answer of 422, although there is a dead-letter topic.
    Completion { process: usize },
    /// Five keys have failed and work remains, but nothing pages.
    PagesLast { process: usize },
    /// A partition pages without a cause.
    PagesEnd { partition: usize },
}

/// The rules that are waiting for something at one moment, with the time that each allows.
struct Check<'a> {
    plan: &'a Plan,
    state: &'a State,
    now: Duration,
    /// Whether all due stored records of each partition fit into its memory.
    can_load: Vec<bool>,
    waiting: Vec<(Rule, Duration)>,
}

/// The next record that a key must send.
struct NextRecord {
    due_at: Duration,
    /// Whether the consumer has the record in memory, or has room to load it.
    is_in_memory_or_loadable: bool,
    /// Whether the consumer could reach the record by reading past its full buffer.
    can_read_ahead: bool,
}

impl Check<'_> {
    /// Whether `at` was before the previous check.
    fn is_before_last_check(&self, at: Duration) -> bool {
        at + CHECK_INTERVAL < self.now
    }

    /// `None` if the key is held or finished.
    fn next_record(&self, key: usize, owner: &Process) -> Option<NextRecord> {
        let number = key % self.plan.partitions;
        // A key's stored records come before those that are still in the topic.
        if let Some(rows) = self.state.store.keys.get(&key) {
            let due_at = rows[0].due_at()?;
            return Some(NextRecord {
                due_at,
                is_in_memory_or_loadable: self.can_load[number],
                can_read_ahead: false,
            });
        }

        let partition = &self.state.partitions[number];
        let event = *self.state.unfinished[&key].first()?;
        let is_fetched = partition.unread.front().is_none_or(|next| event < *next);
        let has_storage_room = partition.overflow.is_empty();
        let had_memory_since_last_check = self.is_before_last_check(owner.crowded_at);
        Some(NextRecord {
            due_at: self.plan.events[event].at,
            is_in_memory_or_loadable: is_fetched,
            can_read_ahead: has_storage_room && had_memory_since_last_check,
        })
    }

    /// Applies [`Rule::NoIdleSlot`] and [`Rule::Recovery`] to a key that could be sent now.
    fn progress(&mut self, key: usize) {
        let (plan, state, now) = (self.plan, self.state, self.now);
        let number = key % plan.partitions;
        let partition = &state.partitions[number];
        let owner = &state.processes[partition.process];

        // The adaptive rate limit lasts a minute.
        let is_throttled = owner.throttled_at.is_some_and(|at| now < at + MINUTE + RETRY_AFTER);
        let is_in_flight = owner.slots.contains_key(&key);
        let had_free_slot_since_last_check = self.is_before_last_check(owner.busy_at);
        if is_in_flight || !had_free_slot_since_last_check || is_throttled {
            return;
        }

        let Some(NextRecord { due_at, is_in_memory_or_loadable, can_read_ahead }) =
            self.next_record(key, owner)
        else {
            return;
        };
        if now < due_at {
            return;
        }

        // Retries may use only half of the slots.
        let is_eligible =
            !state.failed_keys.contains(&key) || self.is_before_last_check(owner.retries_busy_at);
        if !owner.streak.may_open_breaker()
            && is_eligible
            && (is_in_memory_or_loadable || can_read_ahead)
        {
            self.waiting.push((Rule::NoIdleSlot { key }, IDLE_SLOT_LIMIT));
        }

        // An open breaker may start one probe in each interval, so two intervals are allowed.
        let is_breaker_open = owner.streak.open_since.is_some();
        if is_breaker_open && is_in_memory_or_loadable {
            let interval = (plan.timeout / plan.concurrency as u32).max(PROBE_INTERVAL);
            self.waiting.push((Rule::Recovery { process: partition.process }, interval * 2));
        }
    }

    /// Applies [`Rule::Completion`].
    fn completion(&mut self, process: usize) {
        let (plan, state, now) = (self.plan, self.state, self.now);
        let keys = || {
            state
                .store
                .keys
                .values()
                .filter(|rows| state.partitions[rows[0].partition].process == process)
        };

        // An outage fails every request. Otherwise only an event that the plan has poisoned fails.
        let failure_of = |event: usize| state.outage.or(plan.events[event].poison);
        let is_blocked = keys().any(|rows| {
            let is_due =
                rows[0].state == RecordState::Retrying && rows[0].retry_at < Some(now + SECOND * 2);
            is_due && rows.len() > 1 && failure_of(rows[0].event) == Some(UNPROCESSABLE)
        });

        if plan.has_dead_letters && is_blocked {
            let hangs =
                keys().filter(|rows| failure_of(rows[0].event) == Some(Failure::Hang)).count();
            // After the longest wait, the probes may have to pass every other key.
            let round = (PROBE_INTERVAL + plan.latency) * keys().count() as u32;
            // Allow for one timeout, and five more for each key whose requests hang.
            let timeouts = plan.timeout * (1 + 5 * hangs as u32);
            let limit = LONGEST_DEAD_LETTER_WAIT + round + timeouts;
            self.waiting.push((Rule::Completion { process }, limit));
        }
    }

    /// Applies [`Rule::PagesLast`]: a page must last as long as the outage.
    fn pages_last(&mut self, process: usize) {
        let (state, owner) = (self.state, &self.state.processes[process]);
        let partitions =
            || state.partitions.iter().enumerate().filter(|(_, one)| one.process == process);
        let has_work = partitions().any(|(number, one)| {
            one.fetched > 0 || state.store.outstanding(number) != Outstanding::Nothing
        });
        // A key is suspicious if its failure cannot be put down to its event alone.
        let is_outage =
            owner.streak.suspicious_keys.len() >= BREAKER_KEYS || owner.streak.open_since.is_some();
        if is_outage && has_work && partitions().all(|(_, one)| one.stall.is_none()) {
            self.waiting.push((Rule::PagesLast { process }, CHECK_INTERVAL));
        }
    }

    /// Applies [`Rule::PagesEnd`]: a page must end with its cause.
    fn pages_end(&mut self, number: usize) {
        let partition = &self.state.partitions[number];
        let (owner, outstanding) =
            (&self.state.processes[partition.process], self.state.store.outstanding(number));
        let has_work =
            partition.fetched + partition.loaded > 0 || outstanding != Outstanding::Nothing;
        let is_throttled = owner.throttled_at.is_some_and(|at| self.now <= at + RETRY_AFTER);

        // Requests that hang hide the database's return for half a minute.
        let is_recovering =
            self.state.database_returns_at.is_some_and(|at| self.now <= at + SECOND * 30)
                && owner.slots.keys().any(|key| key % self.plan.partitions == number);
        let is_receiver_unavailable = has_work && (owner.streak.may_open_breaker() || is_throttled);
        let lacks_response =
            outstanding == Outstanding::Unanswered && !owner.streak.keys.is_empty();
        // `overflow` has the events that could not be stored.
        let is_storage_full = !partition.overflow.is_empty();
        let has_cause =
            is_recovering || is_receiver_unavailable || lacks_response || is_storage_full;
        if partition.stall.is_some() && !has_cause {
            self.waiting.push((Rule::PagesEnd { partition: number }, NEEDLESS_PAGE_LIMIT));
        }
    }
}

impl Simulation {
    /// Records a violation for each rule that has waited longer than it allows.
    pub(super) fn check_deadlines(&self) {
        let (plan, now, mut state) = self.parts();
        // The consumer notices the database's return within its longest backoff.
        if state.database_returns_at.is_some_and(|at| now < at + SECOND * 10) {
            state.note_change(now);
            return state.pending.clear();
        }

        // Note which processes are out of slots or memory now, and which partitions have room for
        // all the stored records that a poll would load.
        let processes = 0..state.processes.len();
        processes.clone().for_each(|process| state.note_limits(plan, process, now));
        let room = self.stored_memory().min(BUFFER_RECORDS).min(BUFFER_BYTES / self.record_size);
        let can_load = state.partitions.iter().enumerate().map(|(number, partition)| {
            let records = state.store.keys_of(number).map(|rows| rows.len().min(LOADED_PER_KEY));
            records.sum::<usize>().max(partition.loaded) < room
        });

        let mut check =
            Check { plan, state: &state, now, can_load: can_load.collect(), waiting: Vec::new() };
        for key in state.unfinished.keys() {
            check.progress(*key);
        }

        for process in processes {
            check.completion(process);
            check.pages_last(process);
        }

        (0..plan.partitions).for_each(|number| check.pages_end(number));

        // A rule that no longer waits is dropped, so its clock restarts the next time.
        let waiting = check.waiting;
        let before = std::mem::take(&mut state.pending);
        for (rule, limit) in waiting {
            let since = before.get(&rule).copied().unwrap_or(now);
            state.pending.insert(rule, since);
            state.require(now - since <= limit, || format!("{rule:?}: waiting since {since:?}"));
        }
    }

    /// Ten keys that have been stuck for 15 minutes, with a quarter of all records, must page.
    /// Fewer keys must not.
    pub(super) fn check_health(&self) {
        let (plan, now, mut state) = self.parts();
        // A stalled partition pages by itself, which the rules above check.
        if state.partitions.iter().any(|one| one.stall.is_some()) {
            return;
        }

        // The product's verdict, from the modelled measurements. The planted bug hides held keys.
        let mut store = state.store.clone();
        store.keys.retain(|_, rows| !(plan.has(Bug::HeldKeysAreNotFailing) && rows[0].is_held()));
        let health: SubscriptionHealth =
            serde_json::from_value(store.health(now)).expect("valid measurements");
        let page = health.findings().into_iter().find(|one| one.code == "SUBSCRIPTION_FAILING");

        // The expected verdict. A burst is a period in which many keys first failed.
        let store = &state.store;
        let failing = || store.keys.values().filter(|rows| rows[0].is_failing());
        let traffic = store.heads().map(|row| row.stored_at).chain(store.applied.values().copied());
        let last_traffic = traffic.max().unwrap_or_default();
        let is_widespread = store.bursts(now).first().is_some_and(|start| {
            let is_old = |at: Duration| {
                (*start..=*start + STUCK_PERIOD).contains(&at)
                    && at.max(store.unpaused_at) + STUCK_PERIOD <= now
            };
            let stuck = || failing().filter(|rows| rows[0].first_failed.is_some_and(is_old));
            let recent =
                stuck().flatten().filter(|row| row.stored_at + STUCK_PERIOD > last_traffic);
            // One stuck record for every three applied ones is a quarter of all.
            stuck().count() >= MANY_KEYS && recent.count() * 3 >= store.applied.len().max(1)
        });

        // A page needs enough keys, and must name the retry command if they are all held.
        let (keys, are_held) = (failing().count(), failing().all(|rows| rows[0].is_held()));
        state.note_coverage("widespread holds", is_widespread && are_held);
        state.note_coverage("widespread retries", is_widespread && !are_held);
        let is_right = match &page {
            Some(page) => {
                keys >= MANY_KEYS && (!are_held || page.text.contains("inbox retry --all"))
            }
            None => !is_widespread,
        };
        state.require(is_right, || format!("Widespread: {keys} failing keys give {page:?}"));
    }
}
