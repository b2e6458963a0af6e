//! Makes one attempt to deliver a record.
//! If it fails, stores the record for a retry, holds it or dead-letters it.
//!
//! Invariant: a task finishes only after its record is applied, stored or acknowledged by the
//! dead-letter topic.

use super::{BUSY_POLL, Ended, IDLE_POLL, Item, Keyed};
use crate::inbox::consume::ports::{Observation, Reading, chain, unsubscribed};
use crate::inbox::ports::{ApplyError, FailedAttempt, HoldOutcome, Record, Response};
use crate::store::StoreError;
use domain_core::inbox::schedule::{FailureKind, Origin, Outcome, Retry, Task};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::time::Duration;

/// The only status that blames the event beyond doubt.
/// A receiver with the wrong secret responds with 400 or 401.
const UNPROCESSABLE: u16 = 422;

impl Keyed {
    pub(super) async fn execute(&self, task: Task<Item>) -> Result<Ended, StoreError> {
        let (outcome, retry) = self.deliver(&task).await?;
        let next_due = match (retry, task.entry.origin, outcome) {
            (Some(retry), ..) => retry.delay,
            (None, Origin::Stored, Outcome::Done) => BUSY_POLL,
            _ => IDLE_POLL,
        };
        self.shared().scheduler.finish(task, outcome, self.now());
        Ok(Ended { next_due, will_retry: retry.is_some() })
    }

    async fn deliver(&self, task: &Task<Item>) -> Result<(Outcome, Option<Retry>), StoreError> {
        let record = task.entry.item.reading.record();
        let FailedAttempt { error, response } = match self.attempt(&task.entry.item.reading).await?
        {
            Ok(answer) => {
                match answer {
                    Answer::Applied => {
                        let mut shared = self.shared();
                        shared.scheduler.succeeded(task, self.now());
                        shared.unanswered.clear();
                    }
                    Answer::Duplicate | Answer::Stored => self.shared().scheduler.not_attempted(),
                }

                self.consume.observer.observe(Observation::Applied(record.partition, &[answer]));
                let outcome =
                    if answer == Answer::Stored { Outcome::Stored } else { Outcome::Done };
                return Ok((outcome, None));
            }
            Err(error) => error,
        };

        let (failure, kind) = match error {
            ApplyError::Store(error) => return Err(error),
            ApplyError::Full => {
                self.shared().scheduler.not_attempted();
                return Ok((Outcome::Full { attempted: false }, None));
            }
            ApplyError::Later(later) => {
                (Trouble::new(TroubleClass::HandlerFailed, later.0), FailureKind::Transient)
            }
            ApplyError::Failed(failure) => (failure, FailureKind::Rejected),
        };
        self.consume.observer.attempt_failed();

        // Other classes describe the record itself: the receiver was not asked, and a retry cannot
        // help.
        let mut retry = None;
        if failure.class == TroubleClass::HandlerFailed {
            let kind = response.as_ref().map_or(kind, |response| response.kind);
            let verdict = {
                let mut shared = self.shared();
                let verdict = shared.scheduler.failed(task, kind, &failure, self.now());
                let is_current = !shared.scheduler.is_leftover(task);

                // A leftover started before the last outage ended, so its failure is reported only
                // if it throttles.
                if is_current || matches!(kind, FailureKind::Throttled(_)) {
                    shared.last_failure.clone_from(&failure.reason);
                    shared.is_rejecting = kind == FailureKind::Rejected;
                }

                if is_current && response.is_none() && verdict.retry.is_some() {
                    shared.unanswered.insert(task.assignment());
                } else if is_current {
                    shared.unanswered.remove(&task.assignment());
                }
                verdict
            };

            if let Some(outage) = verdict.outage {
                self.persist(record.partition, || self.retries.reopen(&record.topic, outage))
                    .await?;
            }
            retry = verdict.retry;
        }

        if self.dead_letter(task, &failure, response.as_ref(), retry).await? {
            return Ok((Outcome::Done, None));
        }

        let outcome = self.store(record, &failure, response.as_ref(), retry).await?;
        Ok((outcome, retry))
    }

    async fn attempt(
        &self,
        reading: &Reading,
    ) -> Result<Result<Answer, FailedAttempt>, StoreError> {
        let failure = match reading {
            Reading::Event(event) => {
                let attempt = || async move {
                    match self.consume.inbox.attempt(event).await {
                        Err(FailedAttempt { error: ApplyError::Store(error), .. }) => Err(error),
                        result => Ok(result),
                    }
                };
                return self.persist(event.record.partition, attempt).await;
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
        // A record that an operator released is held again instead.
        let Some(topic) = self.consume.dead_letters.as_deref().filter(|_| !item.released) else {
            return Ok(false);
        };
        if retry.is_some() && !self.gives_up_probe(task, response).await? {
            return Ok(false);
        }

        let (earlier, read_at) = item.failing_for;
        let failing_for = task
            .entry
            .attempts
            .map_or(Duration::ZERO, |_| earlier + self.now().saturating_sub(read_at));
        let is_sent = self.consume.dead_letter(topic, record, failure, failing_for).await;
        if is_sent {
            self.persist(record.partition, || self.retries.discard(record)).await?;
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
        let is_poison = response.is_some_and(|response| {
            response.status == UNPROCESSABLE && response.kind == FailureKind::Rejected
        });
        if !is_poison || !self.shared().scheduler.may_give_up(task) {
            return Ok(false);
        }

        let record = task.entry.item.reading.record();
        let is_buffered = self.shared().scheduler.has_successor(task);
        let has_successor = is_buffered
            || self.persist(record.partition, || self.retries.has_successor(record)).await?;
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
        if self.persist(record.partition, store).await? == HoldOutcome::Full {
            return Ok(Outcome::Full { attempted: true });
        }

        match retry {
            Some(_) => {
                self.consume.observer.observe(Observation::Retried(record.partition, failure))
            }
            None => self.consume.report_held(record, failure).await,
        }
        Ok(Outcome::Stored)
    }

    /// Repeats a store call until the store answers.
    /// An outage of the store counts against no event.
    async fn persist<T, F>(&self, partition: i32, call: impl Fn() -> F) -> Result<T, StoreError>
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
