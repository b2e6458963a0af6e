//! Runs one step of a pipeline, after its start was committed. A result of `None` means that it has
//! not ended. Any executor may repeat a durable interaction or a JetStream send. Other steps would
//! run twice, so only the call that committed them runs them.

use super::bind::{MessageError, matches_any};
use super::cache::Key;
use super::definition::Reply;
use super::ports::{Published, Response};
use super::record::{Admission, StepAttempt};
use super::{Error, Executor};
use crate::interaction::Outcome;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The time that a step has, beyond its own limits, to start and to record its outcome.
pub(super) const MARGIN_MS: u64 = 10_000;

/// How a step ended.
#[derive(Clone)]
pub(super) struct End {
    pub(super) outcome: Outcome,
    pub(super) reason: Option<String>,
    pub(super) output: Option<Value>,
    /// An interaction's scope id and authorization policy revision, which later steps inherit.
    pub(super) inherited: Option<(String, String)>,
}

/// The step that has begun and not ended.
pub(super) struct Current {
    pub(super) admission: Arc<Admission>,
    pub(super) index: usize,
    pub(super) attempt: StepAttempt,
    /// Whether this call committed the step.
    pub(super) first: bool,
    /// Whether this call occupies one of the scheduler's slots.
    pub(super) scheduled: bool,
    pub(super) now_ms: u64,
}

impl End {
    pub(super) fn succeeded(output: Option<Value>) -> Self {
        Self { outcome: Outcome::Succeeded, reason: None, output, inherited: None }
    }

    pub(super) fn stopped(outcome: Outcome, reason: impl ToString) -> Self {
        Self { outcome, reason: Some(reason.to_string()), output: None, inherited: None }
    }
}

impl Current {
    /// The end of a step whose outcome is unknown, once its time is up.
    pub(super) fn overdue(&self) -> Option<End> {
        let reason = "no outcome was recorded in time, so it may or may not have run";
        (self.now_ms >= self.attempt.until_ms).then(|| End::stopped(Outcome::Indeterminate, reason))
    }
}

impl Executor {
    /// Starts, cancels or checks on the step's child operation. `cancelled_ms` is when the pipeline
    /// was cancelled, if it was.
    pub(super) async fn run_interaction(
        &self,
        name: &str,
        current: &Current,
        cancelled_ms: Option<u64>,
    ) -> Result<Option<End>, Error> {
        let interaction = self.interaction(name)?;
        let mut child = self.child(&current.admission, current.index, name, &current.attempt.input);
        let key = self.check_arguments(interaction, &mut child)?;
        // The child may have been started by an earlier call, on any executor.
        let exists = match self.is_repeated(&self.begin(&key).await?, &child) {
            Ok(exists) => exists,
            Err(error) => return Ok(Some(End::stopped(Outcome::Failed, error))),
        };

        let durable = interaction.delivery.durable;
        match (exists, cancelled_ms) {
            (true, None) => {}
            (true, Some(_)) => {
                self.cancel_interaction(&key).await?;
                self.wake(key.clone());
            }
            // Another executor may be about to start the interaction, which must then be cancelled.
            (false, Some(cancelled_ms)) if durable => {
                let passed = current.now_ms >= cancelled_ms + MARGIN_MS;
                return Ok(passed.then(|| End::stopped(Outcome::Cancelled, "cancelled")));
            }
            (false, None) if current.first || (durable && current.overdue().is_none()) => {
                match self.start_interaction(child).await {
                    Ok(_) => {}
                    // The step stays open, so that this or another executor tries again.
                    Err(error) if durable && is_environmental(&error) => return Err(error),
                    Err(error) => return Ok(Some(End::stopped(Outcome::Failed, error))),
                }
            }
            // This call may not start the interaction, so it can only wait for the time limit.
            (false, _) => return Ok(current.overdue()),
        }

        let transaction = self.begin(&key).await?;
        let record = &transaction.record;
        // The step ends when the child is complete. After a cancellation, its decision is enough.
        let done = record.decision().filter(|_| record.is_complete() || cancelled_ms.is_some());
        Ok(done.zip(record.admission.as_ref()).map(|(decision, admission)| End {
            outcome: decision.outcome,
            reason: decision.reason.clone(),
            output: decision.output.clone(),
            inherited: Some((admission.scope.clone(), admission.policy_revision.clone())),
        }))
    }

    /// Sends the step's message, and waits for the reply if it is a request. `key` is the pipeline.
    pub(super) async fn run_send(
        &self,
        name: &str,
        key: &Key,
        current: &Current,
    ) -> Result<Option<End>, Error> {
        let sender = self.sender(name)?;
        let repeatable = sender.stream.is_some() && current.overdue().is_none();
        let Some((subject, payload)) =
            current.attempt.message.clone().filter(|_| current.first || repeatable)
        else {
            return Ok(current.overdue());
        };

        if let Err(revoked) = self.check_principal(&current.admission.principal) {
            // The stream may have stored an earlier publication of this step.
            let outcome = if current.first { Outcome::Failed } else { Outcome::Indeterminate };
            return Ok(Some(End::stopped(outcome, revoked)));
        }

        let transport = &self.setup.transport;
        if let Some(reply) = &sender.reply {
            if let Err(why) = self.setup.evidence.request_reply(name, current.now_ms) {
                return Ok(Some(End::stopped(Outcome::Failed, Error::from(why))));
            }

            // Waiting for the reply must not count towards the scheduler's concurrency limit.
            let _released = current.scheduled.then(|| self.release_slot(key));
            let response = transport
                .request(&subject, payload.as_bytes(), Duration::from_millis(reply.timeout_ms))
                .await;

            return Ok(Some(match response {
                Response::Refused(why) => End::stopped(Outcome::Failed, why),
                Response::Unknown(why) => End::stopped(Outcome::Indeterminate, why),
                Response::Received(bytes) => match self.parse_reply(reply, &bytes) {
                    Ok(value) => End::succeeded(Some(value)),
                    Err(why) => End::stopped(
                        Outcome::Failed,
                        format!("the first response is invalid: {why}"),
                    ),
                },
            }));
        }

        let message = (current.admission).outgoing(sender, current.index, subject, payload);
        Ok(match transport.publish(&[message]).await.pop() {
            None => None,
            Some(Published::Acknowledged) => Some(End::succeeded(None)),
            // JetStream deduplicates, so the step stays open and is published again.
            Some(Published::Refused(why) | Published::Unknown(why)) if sender.stream.is_some() => {
                let mut transaction = self.begin(key).await?;
                transaction.record.progress.last_error = Some(why.clone());
                self.commit_pipeline(&mut transaction).await?;
                return Err(Error::Unavailable(format!("cannot publish `{name}`: {why}")));
            }
            Some(Published::Refused(why)) => Some(End::stopped(Outcome::Failed, why)),
            Some(Published::Unknown(why)) => Some(End::stopped(Outcome::Indeterminate, why)),
        })
    }

    /// Parses a response and checks it against the reply's schemas, or says why it is invalid.
    fn parse_reply(&self, reply: &Reply, bytes: &[u8]) -> Result<Value, MessageError> {
        let (_, value) = super::results::parse(bytes).ok_or_else(|| {
            MessageError::Rejected(format!("it {}", super::results::unparsable()))
        })?;
        matches_any(self.setup.schemas.as_ref(), &reply.payloads, &value)?;
        Ok(value)
    }
}

/// Whether an error comes from an outage or from this executor's setup, and not from the input.
fn is_environmental(error: &Error) -> bool {
    matches!(
        error,
        Error::Store(_) | Error::Unavailable(_) | Error::Evidence(_) | Error::Unsupported(_)
    )
}
