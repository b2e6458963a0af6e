//! The subscription simulation's webhook receiver, dead-letter topic and observer. They check key
//! order and the concurrency limit (one slot per request), that the circuit breaker opens only with
//! a cause, and that few of its probes are dead-lettered.
//!
//! A *probe* is a request sent while the breaker is open. A *streak* is a process's failures since
//! its last success, and a *leftover* is a request that was in flight when the breaker closed.
//! `state.pending` holds the liveness rules that wait for progress, which removes them, and
//! `state.require` records a violation. An event is named by its index, which is also its offset.
//!
//! `state.store.keys` has each key's stored records, of which the first blocks the others. A `Held`
//! one waits for an operator. `note_coverage` records that a run has met a situation, `note_change`
//! wakes the idle polls, and `plan.has` says whether a bug is planted for the checks to notice.

use super::checks::Rule;
use super::plan::{Bug, Failure};
use super::state::Slot;
use super::store::RecordState;
use super::{MINUTE, RETRY_AFTER, SECOND, Simulation};
use application_core::BrokerError;
use application_core::clock::Timer as _;
use application_core::inbox::consume::{DeadLetters, Observation, Observer};
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, DeadLetter, Decisions, FailedAttempt, Fingerprint, HoldOutcome, Inbox,
    Later, Received, Record, Response,
};
use application_core::store::StoreError;
use domain_core::inbox::schedule::FailureKind;
use domain_core::inbox::{Answer, Trouble};
use std::sync::Arc;
use std::time::Duration;

/// During an outage, the consumer may dead-letter this many probes, and then one more in each
/// `DEAD_LETTER_INTERVAL_SECONDS`. That allows 148 in 12 hours.
const INITIAL_DEAD_LETTERS: u64 = 4;
const DEAD_LETTER_INTERVAL_SECONDS: u64 = 300;

impl Simulation {
    /// Starts an attempt, and checks that its key has no other and that the process has room.
    fn take_slot(&self, event: usize) {
        let (plan, now, mut state) = self.parts();
        let (key, owner) = (plan.events[event].key, state.owner(plan, event));
        let slot = Slot { is_retry: state.failed_events.contains(&event), ..Slot::default() };
        let slots = &mut state.processes[owner].slots;
        let is_allowed = slots.insert(key, slot).is_none() && slots.len() <= plan.concurrency;
        state.require(is_allowed, || format!("concurrency: exceeded by event {event}"));
        state.note_limits(plan, owner, now);
        state.pending.remove(&Rule::NoIdleSlot { key });
    }

    /// The inbox's answer if the event is a duplicate, or must be stored behind a failed one.
    fn answer_without_sending(&self, event: usize) -> Option<Result<Answer, ApplyError>> {
        let (plan, now, mut state) = self.parts();
        let first = state.store.keys.get(&plan.events[event].key).map(|rows| &rows[0]);
        let is_blocked =
            first.is_some_and(|row| row.event != event || row.state == RecordState::Held);
        let is_known = state.store.applied.contains_key(&event);
        if !is_known && !is_blocked {
            return None;
        }

        state.free_slot(plan, event);
        let answer = if is_known {
            Some(Answer::Duplicate)
        } else {
            state.insert(plan, event, now).map(|_| Answer::Stored)
        };
        if answer.is_some() {
            state.note_change(now);
        }
        Some(answer.ok_or(ApplyError::Full))
    }

    /// Checks and records a request. Returns how the receiver fails it, or `None` if it accepts.
    fn receive(&self, event: usize) -> Option<Failure> {
        let (plan, now, mut state) = self.parts();
        let (key, process) = (plan.events[event].key, state.owner(plan, event));
        let is_next = state.unfinished[&key].first().is_none_or(|first| event <= *first);
        state.require(is_next, || format!("order: event {event} overtook another"));

        // A restart must undo neither a dead letter nor a backoff.
        let is_unfinished = state.unfinished[&key].contains(&event);
        state.require(is_unfinished, || format!("Finality: event {event} was sent again"));
        let retry_at = state.store.keys.get(&key).and_then(|rows| rows[0].retry_at);
        state.require(retry_at <= Some(now), || format!("Backoff: event {event} was sent early"));

        // Record the request, which is the progress that `Rule::Recovery` waits for.
        let consumer = &state.processes[process];
        let is_parallel = consumer.streak.open_since.is_some()
            && consumer.slots.values().filter(|slot| slot.is_retry).count() > 2;
        state.note_coverage("parallel probes", is_parallel);
        state.history.requests.push((event, now));
        state.pending.remove(&Rule::Recovery { process });

        // Until the receiver is fixed, an outage fails every event, and poison only its own.
        let failure = state.outage.or(plan.events[event].poison).filter(|_| !state.is_fixed);
        self.env
            .note(|| format!("process {process} sends event {event} of key {key}: {failure:?}"));
        failure
    }

    /// Finishes an accepted event, and ends its process's streak, which closes the breaker.
    fn record_success(&self, event: usize) {
        let (plan, now, mut state) = self.parts();
        let process = state.owner(plan, event);
        state.history.accepted.entry(event).or_insert(now);
        state.store.applied.entry(event).or_insert(now);
        state.finish(plan, event);
        state.free_slot(plan, event);
        state.note_change(now);
        state.pending.remove(&Rule::Completion { process });

        let consumer = &mut state.processes[process];
        consumer.succeeded_at = Some(now);
        let ended_streak = std::mem::take(&mut consumer.streak);
        if ended_streak.open_since.is_some() {
            consumer.slots.values_mut().for_each(|slot| slot.is_leftover = true);
        }
    }

    /// Adds a failed request, which began at `started`, to its process's streak. The slot stays
    /// taken until the consumer has stored or dead-lettered the record.
    fn record_failure(&self, event: usize, failure: Failure, started: Duration) {
        let (plan, now, mut state) = self.parts();
        let (key, process) = (plan.events[event].key, state.owner(plan, event));
        state.failed_keys.insert(key);
        let is_first_failure = state.failed_events.insert(event);
        // `Rule::Completion` waits for the consumer to get past a rejected event. Trying a new
        // event counts as such progress, even if that fails too.
        if is_first_failure {
            state.pending.remove(&Rule::Completion { process });
        }

        let consumer = &mut state.processes[process];
        let slot = consumer.slots.get_mut(&key).expect("a request has a slot");
        slot.failure_while_open = consumer.streak.open_since.and(Some(failure));

        let is_leftover = slot.is_leftover;
        if failure == Failure::Status(429) {
            consumer.throttled_at = Some(now);
        }
        if !is_leftover {
            consumer.streak.keys.insert(key);
            consumer.streak.was_gone |= failure == Failure::Status(410);
        }

        // Shortly after a success, a failure is blamed on its event, and suggests no outage.
        let trusted_for = if is_first_failure { SECOND } else { MINUTE };
        if consumer.succeeded_at.is_none_or(|at| at + trusted_for < started) {
            consumer.streak.suspicious_keys.insert(key);
        }
        state.note_coverage("failed leftover", is_leftover);
    }

    /// The response that the consumer sees, if any. A probe may be dead-lettered only after a 422,
    /// so two of the bugs swap that status with 400.
    fn response(&self, failure: Failure) -> Option<Response> {
        let Failure::Status(status) = failure else {
            return None;
        };

        let (status, kind) = match status {
            422 if self.plan.has(Bug::NeverGivesUpAProbe) => (400, FailureKind::Rejected),
            400 if self.plan.has(Bug::GivesUpAnyRejectedProbe) => (422, FailureKind::Rejected),
            400 | 422 => (status, FailureKind::Rejected),
            410 => (status, FailureKind::Gone),
            429 => (status, FailureKind::Throttled(RETRY_AFTER)),
            _ => (status, FailureKind::Transient),
        };
        Some(Response { status, kind, excerpt: String::new() })
    }
}

#[async_trait::async_trait]
impl Inbox for Simulation {
    async fn attempt(
        &self,
        event: &Arc<Received>,
        _: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        let (event, started) = (event.record.offset as usize, self.now());
        self.reach_database().await?;
        self.take_slot(event);
        self.database_latency().await;
        if let Some(answer) = self.answer_without_sending(event) {
            return Ok(answer?);
        }

        let failure = self.receive(event);
        let hangs = failure == Some(Failure::Hang);
        self.env.sleep(if hangs { self.plan.timeout } else { self.plan.latency }).await;
        let Some(failure) = failure else {
            self.record_success(event);
            return Ok(Answer::Applied);
        };

        self.record_failure(event, failure, started);
        Err(FailedAttempt {
            error: ApplyError::Later(Later("failed".to_owned())),
            response: self.response(failure),
        })
    }

    async fn dead_lettered(&self, record: &Record, _: &DeadLetter) -> Result<(), StoreError> {
        self.reach_database().await?;
        let (plan, _, mut state) = self.parts();
        let event = record.offset as usize;
        state.decided.insert(event);

        // A stored record is finished only when it is discarded.
        if !state.store.contains(plan.events[event].key, event) {
            state.finish(plan, event);
        }
        Ok(())
    }

    /// The uncommitted records that a new owner of the partition must not process again.
    async fn decisions(&self, _: &str, partition: i32) -> Result<Decisions, StoreError> {
        self.reach_database().await?;
        let (plan, _, state) = self.parts();
        let number = partition as usize;

        let mut events = Vec::new();
        if !plan.has(Bug::ForgetsDeadLetters) {
            events.extend(state.decided.iter().copied());
        }
        if !plan.has(Bug::RefetchesStoredRecords) {
            events.extend(state.store.keys_of(number).flatten().map(|row| row.event));
        }

        events.retain(|event| *event >= state.partitions[number].committed);
        let records = events.into_iter().map(|event| self.record(event));
        Ok(records.map(|record| (record.offset, Fingerprint::of(&record))).collect())
    }

    async fn apply(&self, _: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        unreachable!("delivery by key applies no batches")
    }

    async fn hold(&self, _: &Record, _: &Trouble) -> Result<HoldOutcome, StoreError> {
        unreachable!("delivery by key uses the retry store")
    }

    async fn released(&self, _: &str, _: i32) -> Result<Vec<Record>, StoreError> {
        unreachable!("delivery by key uses the retry store")
    }

    async fn forget(&self, _: Duration, _: u32) -> Result<u64, StoreError> {
        unreachable!("no cleanup runs")
    }

    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        Ok(vec![false; records.len()])
    }
}

#[async_trait::async_trait]
impl DeadLetters for Simulation {
    fn topic(&self) -> &str {
        "dead"
    }

    async fn send(&self, record: &Record, _: &Trouble, _: Duration) -> Result<(), BrokerError> {
        let (plan, now, mut state) = self.parts();
        let event = record.offset as usize;
        let process = state.owner(plan, event);
        self.env.note(|| format!("event {event} is dead-lettered"));
        state.history.dead_letters.push((event, now));
        state.pending.remove(&Rule::Completion { process });

        // Only the dead letters of probes are limited: they need a 422, and must stay few.
        let consumer = &mut state.processes[process];
        if let (Some(failure), Some(since)) =
            (consumer.slots[&plan.events[event].key].failure_while_open, consumer.streak.open_since)
        {
            consumer.streak.dead_letters += 1;
            let count = consumer.streak.dead_letters;
            let allowed =
                INITIAL_DEAD_LETTERS + (now - since).as_secs() / DEAD_LETTER_INTERVAL_SECONDS;
            let is_restrained = failure == Failure::Status(422) && count <= allowed;
            state.require(is_restrained, || {
                format!("Restraint: dead letter {count} of an outage, after {failure:?}")
            });
            state.note_coverage("dead-lettered probe", true);
        }
        Ok(())
    }

    fn failing(&self, _record: &Record) {}
}

impl Observer for Simulation {
    /// Tracks each partition's stall, which any progress clears. Only the stall's text reveals that
    /// the breaker is open.
    fn observe(&self, observation: Observation<'_>) {
        let (_, now, mut state) = self.parts();
        let (partition, reason) = match observation {
            Observation::Waits(partition, reason) => (partition, Some(reason)),
            Observation::Applied(partition, _) | Observation::Passed(partition) => {
                (partition, None)
            }
            Observation::Held(record, _) | Observation::DeadLettered(record, _) => {
                (record.partition, None)
            }
            Observation::Retried(..) => return,
        };
        let partition = &mut state.partitions[partition as usize];
        partition.stall = reason.map(str::to_owned);

        let process = partition.process;
        if reason.is_some_and(|reason| reason.starts_with("the circuit breaker")) {
            let streak = &mut state.processes[process].streak;
            streak.open_since.get_or_insert(now);
            let has_cause = streak.may_open_breaker();
            state.require(has_cause, || "breaker: open without five failing keys".to_owned());
        }
    }
}
