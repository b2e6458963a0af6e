//! Makes one attempt to deliver a record.
//! If it fails, stores the record for a retry, holds it for an operator or dead-letters it.
//!
//! The *receiver* is the webhook or worker that gets the event. While it fails for many keys, the
//! scheduler's circuit breaker is open. A key's *successor* is its next record. A `Reading` is a
//! decoded record, a `Trouble` is a failure with its class, and a record's `scope` is its ordering
//! key. `shared()` locks the state that all partitions share, including the facts from which
//! `stall.rs` explains why a partition makes no progress.
//!
//! Invariant: a task finishes only after its record is applied, stored or acknowledged by the
//! dead-letter topic.

use super::stall::Blocker;
use super::{BUSY_POLL, Ended, IDLE_POLL, Item, Keyed};
use crate::inbox::consume::ports::{
    DeadLetters, Observation, Observer, Reading, chain, unsubscribed,
};
use crate::inbox::ports::{
    ApplyError, AttemptInfo, FailedAttempt, HoldOutcome, Later, Record, Response,
};
use crate::store::StoreError;
use domain_core::inbox::schedule::{FailureKind, Origin, Outcome, Pause, Retry, Task, Verdict};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::time::Duration;

/// The only HTTP status that blames the event beyond doubt.
/// A receiver with the wrong secret responds with 400 or 401.
const UNPROCESSABLE: u16 = 422;

/// Whether the receiver has rejected the event itself. A worker's responses have no HTTP status, so
/// they all carry `Response::WORKER`.
fn is_poison(response: Option<&Response>) -> bool {
    response.is_some_and(|response| {
        matches!(response.status, UNPROCESSABLE | Response::WORKER)
            && response.kind == FailureKind::Rejected
    })
}

/// Counts an attempt as open until it ends or is cancelled.
struct OpenAttempt<'a>(&'a dyn Observer);

impl<'a> OpenAttempt<'a> {
    fn new(observer: &'a dyn Observer) -> Self {
        observer.requests_opened(1);
        Self(observer)
    }
}

impl Drop for OpenAttempt<'_> {
    fn drop(&mut self) {
        self.0.requests_opened(-1);
    }
}

impl Keyed {
    /// Runs a task, and reports its outcome to the scheduler.
    pub(super) async fn execute(&self, task: Task<Item>) -> Result<Ended, StoreError> {
        let attempt = self.attempt(&task).await?;
        if let Some(cause) = attempt.as_ref().err().and_then(FailedAttempt::unattended) {
            let mut shared = self.shared();
            shared.not_attempted();
            shared.scheduler.defer(task, cause, self.now());
            cause.clone_into(&mut shared.last_failure);
            shared.is_rejecting = false;
            return Ok(Ended { next_due: IDLE_POLL, will_retry: false });
        }

        let (outcome, retry) = self.conclude(&task, attempt).await?;
        // When to poll for stored records again. Finishing one may have unblocked its successor.
        let next_due = match (retry, task.entry.origin, outcome) {
            (Some(retry), ..) => retry.delay,
            (None, Origin::Stored, Outcome::Done) => BUSY_POLL,
            _ => IDLE_POLL,
        };
        self.shared().scheduler.finish(task, outcome, self.now());
        Ok(Ended { next_due, will_retry: retry.is_some() })
    }

    /// Stores or dead-letters a record if its attempt has failed. Also returns any scheduled retry.
    /// `Outcome::Full` means that the record had to be stored and found no room.
    async fn conclude(
        &self,
        task: &Task<Item>,
        attempt: Result<Answer, FailedAttempt>,
    ) -> Result<(Outcome, Option<Retry>), StoreError> {
        let record = task.entry.item.reading.record();
        let FailedAttempt { error, response } = match attempt {
            Ok(answer) => return Ok((self.note_success(task, answer), None)),
            Err(error) => error,
        };

        let (failure, kind) = match error {
            ApplyError::Store(error) => return Err(error),
            ApplyError::Full => {
                self.shared().not_attempted();
                return Ok((Outcome::Full { attempted: false }, None));
            }
            ApplyError::Later(Later(reason)) => {
                (Trouble::new(TroubleClass::HandlerFailed, reason), FailureKind::Transient)
            }
            ApplyError::Failed(failure) => (failure, FailureKind::Rejected),
        };
        let kind = response.as_ref().map_or(kind, |response| response.kind);
        if let FailureKind::Postponed(delay) = kind {
            return self.postpone(task, delay).await;
        }
        self.consume.observer.attempt_failed(response.as_ref());

        // Other classes describe the record itself: the receiver was not asked, and a retry cannot
        // help. Nor does a final failure say anything against the receiver.
        let mut retry = None;
        if failure.class == TroubleClass::HandlerFailed && kind != FailureKind::Final {
            let verdict = self.note_failure(task, kind, &failure, response.as_ref());
            // The records that were held during a newly detected outage get another attempt.
            if let Some(outage) = verdict.outage {
                self.retry_store_call(record.partition, || {
                    self.retries.reopen(&record.topic, outage)
                })
                .await?;
            }
            if kind == FailureKind::Rejected {
                self.note_blocker(task, response.as_ref()).await?;
            }
            retry = verdict.retry;
        }

        if self.dead_letter(task, &failure, response.as_ref(), retry).await? {
            if kind == FailureKind::Final {
                self.retry_store_call(record.partition, || self.retries.count_rejection()).await?;
            }
            return Ok((Outcome::Done, None));
        }

        let outcome = self.store(record, &failure, response.as_ref(), retry).await?;
        Ok((outcome, retry))
    }

    /// Stores a record that its handler wants again after `delay`. The scheduler sees neither a
    /// success nor a failure.
    async fn postpone(
        &self,
        task: &Task<Item>,
        delay: Duration,
    ) -> Result<(Outcome, Option<Retry>), StoreError> {
        let record = task.entry.item.reading.record();
        let patience = self.shared().scheduler.retry_period();
        let store = || self.retries.postpone(record, delay, patience);
        if self.retry_store_call(record.partition, store).await? == HoldOutcome::Full {
            return Ok((Outcome::Full { attempted: true }, None));
        }

        self.consume.observer.observe(Observation::Applied(record.partition, &[Answer::Stored]));
        Ok((Outcome::Stored, Some(Retry { attempts: task.entry.attempts.unwrap_or(0), delay })))
    }

    /// Tells the scheduler and the observer that the inbox has accepted a record.
    fn note_success(&self, task: &Task<Item>, answer: Answer) -> Outcome {
        match answer {
            Answer::Applied => {
                let mut shared = self.shared();
                shared.scheduler.succeeded(task, self.now());
                shared.unanswered.clear();
                shared.blocker = None;
            }
            Answer::Duplicate | Answer::Stored => self.shared().not_attempted(),
        }

        let partition = task.entry.item.reading.record().partition;
        self.consume.observer.observe(Observation::Applied(partition, &[answer]));
        if answer == Answer::Stored { Outcome::Stored } else { Outcome::Done }
    }

    /// Tells the scheduler of a failed request, and keeps the facts that a stall's text needs.
    fn note_failure(
        &self,
        task: &Task<Item>,
        kind: FailureKind,
        failure: &Trouble,
        response: Option<&Response>,
    ) -> Verdict {
        let now = self.now();
        let mut shared = self.shared();
        let verdict = shared.scheduler.failed(task, kind, failure, now);

        let is_throttled = matches!(kind, FailureKind::Throttled(_));
        if is_throttled {
            let wait = shared.scheduler.paused_until().saturating_sub(now);
            shared.throttled_until = self.clock.date_after(wait);
        }

        // A leftover started before the last outage ended, so its failure is reported only if it
        // throttles.
        let is_current = !shared.scheduler.is_leftover(task);
        if is_current || is_throttled {
            shared.last_failure.clone_from(&failure.reason);
            shared.is_rejecting = kind == FailureKind::Rejected;
        }

        // `unanswered` has the partitions whose last failure got no response and will be retried.
        if is_current && response.is_none() && verdict.retry.is_some() {
            shared.unanswered.insert(task.assignment());
        } else if is_current {
            shared.unanswered.remove(&task.assignment());
        }
        verdict
    }

    /// Notes a rejected record as the *blocker* if skipping it could close the open circuit. The
    /// stall's text then advises that skip. The advice stays with one key until that key has no
    /// later record.
    async fn note_blocker(
        &self,
        task: &Task<Item>,
        response: Option<&Response>,
    ) -> Result<(), StoreError> {
        let item = &task.entry.item;
        let record = item.reading.record();
        let key = record.scope();

        let pause = self.shared().scheduler.pause(task.assignment(), self.now());
        let other_key_is_blocker =
            self.shared().blocker.as_ref().is_some_and(|blocker| blocker.key != key);
        if pause != Some(Pause::CircuitOpen) || other_key_is_blocker {
            return Ok(());
        }

        let will_be_given_up = self.dead_letter_topic(item).is_some() && is_poison(response);
        let skip_helps = !will_be_given_up && self.has_successor(task).await?;
        self.shared().blocker = skip_helps.then_some(Blocker {
            key,
            partition: record.partition,
            offset: record.offset,
        });
        Ok(())
    }

    /// Whether a later record of the task's key is buffered or stored.
    async fn has_successor(&self, task: &Task<Item>) -> Result<bool, StoreError> {
        if self.shared().scheduler.has_successor(task) {
            return Ok(true);
        }

        let record = task.entry.item.reading.record();
        self.retry_store_call(record.partition, || self.retries.has_successor(record)).await
    }

    /// `None` for a record that an operator released, which is held again instead.
    fn dead_letter_topic(&self, item: &Item) -> Option<&dyn DeadLetters> {
        self.consume.dead_letters.as_deref().filter(|_| !item.released)
    }

    /// Passes an event to the inbox. The outer error is the store's, the inner one the record's.
    async fn attempt(
        &self,
        task: &Task<Item>,
    ) -> Result<Result<Answer, FailedAttempt>, StoreError> {
        let Item { reading, record_time, .. } = &task.entry.item;
        let number = task.entry.attempts.unwrap_or(0) + 1;
        let info = AttemptInfo { number, record_time: *record_time };

        let failure = match reading {
            Reading::Event(event) => {
                let attempt = || async move {
                    let _open = OpenAttempt::new(&*self.consume.observer);
                    match self.consume.inbox.attempt(event, info).await {
                        Err(FailedAttempt { error: ApplyError::Store(error), .. }) => Err(error),
                        result => Ok(result),
                    }
                };
                return self.retry_store_call(event.record.partition, attempt).await;
            }
            Reading::Unreadable(_, failure) => failure.clone(),
            Reading::NotSubscribed(_) => unsubscribed(),
        };
        Ok(Err(ApplyError::Failed(failure).into()))
    }

    /// Dead-letters a failed record that has no retry left or keeps the circuit open.
    /// Returns whether it did.
    async fn dead_letter(
        &self,
        task: &Task<Item>,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<bool, StoreError> {
        let item = &task.entry.item;
        let record = item.reading.record();
        let Some(topic) = self.dead_letter_topic(item) else {
            return Ok(false);
        };
        if retry.is_some() && !self.gives_up_probe(task, response).await? {
            return Ok(false);
        }

        // The store reported how long the record had been failing when it was read.
        let (failing_when_read, read_at) = item.failing_for;
        let has_failed_before = task.entry.attempts.is_some();
        let failing_for = if has_failed_before {
            failing_when_read + self.now().saturating_sub(read_at)
        } else {
            Duration::ZERO
        };

        let status = response.map(|response| response.status);
        let is_sent = self.consume.dead_letter(topic, record, failure, status, failing_for).await;
        if is_sent {
            self.retry_store_call(record.partition, || self.retries.discard(record)).await?;
        }
        Ok(is_sent)
    }

    /// Whether to dead-letter a probe (a trial request while the circuit breaker is open) that got
    /// a 422. The next record of its key can then be tried, so that a poison message does not keep
    /// the circuit open.
    async fn gives_up_probe(
        &self,
        task: &Task<Item>,
        response: Option<&Response>,
    ) -> Result<bool, StoreError> {
        if !is_poison(response) || !self.shared().scheduler.may_give_up(task) {
            return Ok(false);
        }

        let has_successor = self.has_successor(task).await?;
        Ok(has_successor && self.shared().scheduler.give_up(task, self.now()))
    }

    /// Stores a failed record for its retry. Without one it is held.
    async fn store(
        &self,
        record: &Record,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<Outcome, StoreError> {
        let store = || self.retries.store_failure(record, failure, response, retry);
        if self.retry_store_call(record.partition, store).await? == HoldOutcome::Full {
            return Ok(Outcome::Full { attempted: true });
        }

        match retry {
            Some(_) => self.consume.observer.retried(record, failure),
            None => self.consume.report_held(record, failure).await,
        }
        Ok(Outcome::Stored)
    }

    /// Repeats a store call until the store answers.
    /// An outage of the store counts against no event.
    async fn retry_store_call<T, F>(
        &self,
        partition: i32,
        call: impl Fn() -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let mut waited = 0;
        loop {
            let reason = match call().await {
                result @ (Ok(_) | Err(StoreError::Refused { .. })) => return result,
                Err(error) => chain(&error),
            };
            self.shared().store_failed_at.insert(partition, self.now());
            self.consume.wait(partition, &reason, &mut waited).await;
        }
    }
}
