//! One attempt to deliver a record, and the durable write that follows it.
//!
//! Invariant: a task finishes only after its record is applied, stored or acknowledged by the dead-letter topic (R3).

use super::{BUSY_POLL, IDLE_POLL, Item, Keyed};
use crate::inbox::consume::ports::{Observation, Reading, chain, unsubscribed};
use crate::inbox::ports::{ApplyError, FailedAttempt, HoldOutcome, Response};
use crate::store::StoreError;
use domain_core::inbox::schedule::{FailureKind, Origin, Outcome, Retry, Task};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::time::Duration;

impl Keyed {
    /// Runs a task. Returns how soon a stored record of its partition may be due as a result.
    pub(super) async fn execute(&self, task: Task<Item>) -> Result<Duration, StoreError> {
        let (outcome, retry) = self.deliver(&task).await?;
        let next_due = match (retry, task.entry.origin, outcome) {
            (Some(retry), ..) => retry.delay,
            (None, Origin::Stored, Outcome::Done) => BUSY_POLL,
            _ => IDLE_POLL,
        };
        self.shared().scheduler.finish(task, outcome, self.now());
        Ok(next_due)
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
                self.consume
                    .observer
                    .observe(Observation::Applied(record.partition, &[answer]));
                return Ok((
                    if answer == Answer::Stored {
                        Outcome::Stored
                    } else {
                        Outcome::Done
                    },
                    None,
                ));
            }
            Err(failure) => failure,
        };
        let (trouble, kind) = match error {
            ApplyError::Store(error) => return Err(error),
            ApplyError::Full => {
                self.shared().scheduler.not_attempted();
                return Ok((Outcome::Full { attempted: false }, None));
            }
            ApplyError::Later(later) => (
                Trouble::new(TroubleClass::HandlerFailed, later.0),
                FailureKind::Transient,
            ),
            ApplyError::Failed(trouble) => (trouble, FailureKind::Rejected),
        };
        // Other classes describe the record itself: the receiver was not asked, and a retry cannot help.
        let mut retry = None;
        if trouble.class == TroubleClass::HandlerFailed {
            let kind = response.as_ref().map_or(kind, |response| response.kind);
            let verdict = {
                let mut shared = self.shared();
                shared.last_failure.clone_from(&trouble.reason);
                let verdict = shared.scheduler.failed(task, kind, &trouble, self.now());
                if response.is_none() && verdict.retry.is_some() {
                    shared.unanswered.insert(task.assignment());
                } else {
                    shared.unanswered.remove(&task.assignment());
                }
                verdict
            };
            if let Some(outage) = verdict.outage {
                self.persist(record.partition, || {
                    self.retries.reopen(&record.topic, outage)
                })
                .await?;
            }
            retry = verdict.retry;
        }
        Ok((
            self.set_aside(task, &trouble, response.as_ref(), retry)
                .await?,
            retry,
        ))
    }

    async fn attempt(
        &self,
        reading: &Reading,
    ) -> Result<Result<Answer, FailedAttempt>, StoreError> {
        let trouble = match reading {
            Reading::Event(event) => {
                let attempt = || async move {
                    match self.consume.inbox.attempt(event).await {
                        Err(FailedAttempt {
                            error: ApplyError::Store(error),
                            ..
                        }) => Err(error),
                        result => Ok(result),
                    }
                };
                return self.persist(event.record.partition, attempt).await;
            }
            Reading::Unreadable(_, trouble) => trouble.clone(),
            Reading::NotSubscribed(_) => unsubscribed(),
        };
        Ok(Err(ApplyError::Failed(trouble).into()))
    }

    /// Stores a failed record for its retry. Without one it is dead-lettered, or else held.
    async fn set_aside(
        &self,
        task: &Task<Item>,
        trouble: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<Outcome, StoreError> {
        let item = &task.entry.item;
        let record = item.reading.record();
        let (earlier, read_at) = item.failing_for;
        let failing_for = task.entry.attempts.map_or(Duration::ZERO, |_| {
            earlier + self.now().saturating_sub(read_at)
        });
        // What an operator released returns to the operator.
        if let Some(topic) = self
            .consume
            .dead_letters
            .as_deref()
            .filter(|_| retry.is_none() && !item.released)
            && self
                .consume
                .dead_letter(topic, record, trouble, failing_for)
                .await
        {
            self.persist(record.partition, || self.retries.discard(record))
                .await?;
            return Ok(Outcome::Done);
        }
        let store = || self.retries.store_failure(record, trouble, response, retry);
        if self.persist(record.partition, store).await? == HoldOutcome::Full {
            return Ok(Outcome::Full { attempted: true });
        }
        match retry {
            Some(_) => {
                (self.consume.observer).observe(Observation::Retried(record.partition, trouble))
            }
            None => self.consume.report_held(record, trouble).await,
        }
        Ok(Outcome::Stored)
    }

    /// Repeats a store call until the store answers. An outage of the store counts against no event (R6).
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
            self.consume.wait(partition, &reason, &mut waited).await;
        }
    }
}
