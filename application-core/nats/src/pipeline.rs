//! Runs a pipeline, in which each step's output is the next one's input. A step sends one message,
//! or runs an interaction as a child operation. A single send is a pipeline of one step.
//!
//! Invariant: a step is committed before it starts. A durable interaction or a JetStream
//! publication can then be repeated safely by any executor. Any other step is run only by the call
//! that committed it, and is indeterminate if that call is lost. `drain` decides which executor may
//! begin a step.

use super::adapters::{Context, find};
use super::admit::key_reused;
use super::bind::{MessageError, Sources, matches_any};
use super::cache::{Home, Key, Transaction};
use super::contain::catch_panic;
use super::definition::{Action, Binding, Bindings, Interaction, Sender, Step, Token};
use super::ports::Committed;
use super::record::{
    Admission, Decision, MAX_DEPTH, Progress, Record, StepAttempt, StepRecord, is_shallow,
};
use super::step::{Current, End, MARGIN_MS};
use super::{Error, Event, Executor, Invocation};
use crate::interaction::Outcome;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

/// How long after a step's commit the pipeline is due again, so that any executor can check on the
/// step.
const CHECK_MS: u64 = 1_000;

/// How long a step may take.
struct TimeLimits {
    /// The time until the step's deadline.
    limit_ms: u64,
    /// The further time that the executor waits for the outcome to be recorded.
    grace_ms: u64,
}

impl Step {
    fn name(&self) -> &str {
        let (Action::Interaction(name) | Action::Send(name, _)) = &self.action;
        name
    }
}

impl Executor {
    /// Stores a pipeline, passes its id to `admitted`, and runs steps until one has to wait. A
    /// repeated invocation only returns the id.
    ///
    /// `waits` says that the caller will wait for the outcome. The pipeline then counts as this
    /// process's own, so that even a short-lived process may begin its steps.
    pub(super) async fn start_pipeline(
        &self,
        mut draft: Admission,
        waits: bool,
        admitted: impl FnOnce(&str),
    ) -> Result<String, Error> {
        draft.pipeline = true;
        let key = Key { home: Home::Durable, id: draft.invocation.clone() };
        self.check_key_elsewhere(&key, &draft).await?;
        let steps = self.steps(&draft).into_owned();
        if waits {
            self.lifecycle.add_own(&key.id);
        }

        // Only the process that begins such a step gets its response, so it must stay for it.
        let defers = self.awaits_response(&steps[0]) && (!waits || self.lifecycle.is_draining());
        let actions = Vec::from_iter(steps.iter().map(|step| &step.action));

        // A failed precondition is reported later, because it must not reject a repeat.
        let mut rejection = self.check_preconditions(&draft.principal, &actions).await.err();
        let mut has_conflicted = false;
        loop {
            let mut transaction = self.begin(&key).await?;
            if self.is_repeated(&transaction, &draft)? {
                admitted(&key.id);
                return Ok(key.id);
            }

            // The commit conflicted, yet this is no repeat, so another operation has the key.
            if has_conflicted {
                return Err(key_reused());
            }

            if let Some(error) = rejection.take() {
                return Err(error);
            }
            draft.created_ms = transaction.now_ms;
            self.check_steps(&draft, &steps).await?;

            let admission = Arc::new(draft.clone());
            transaction.record.admit(admission.clone(), Vec::new());
            self.begin_step(&admission, &steps, &mut transaction)
                .map_err(|error| Error::Input(error.to_string()))?;
            if defers {
                // A running executor must begin this step to get its response.
                // Here it was begun only to validate it.
                transaction.record.progress = Progress::default();
            }

            if self.commit_pipeline(&mut transaction).await? == Committed::Saved {
                break;
            }
            has_conflicted = true;
        }

        admitted(&key.id);
        if !defers && let Err(error) = self.run_steps(&key, Some(0)).await {
            self.observe(Event::Failed(&error));
        }
        Ok(key.id)
    }

    pub(super) async fn advance_pipeline(&self, key: &Key) -> Result<(), Error> {
        self.run_steps(key, None).await
    }

    pub(super) async fn cancel_pipeline(&self, key: &Key) -> Result<(), Error> {
        loop {
            let mut transaction = self.begin(key).await?;
            decide(&mut transaction, End::stopped(Outcome::Cancelled, "cancelled by request"));
            if self.commit_pipeline(&mut transaction).await? == Committed::Saved {
                return Ok(());
            }
        }
    }

    /// The pipeline's steps. For a single send, that is one step whose payload is the whole input.
    fn steps(&self, admission: &Admission) -> Cow<'_, [Step]> {
        if let Some(steps) = self.setup.contract.pipelines.get(&admission.name) {
            return Cow::Borrowed(steps);
        }

        let literal = |(name, value): (&String, &String)| {
            (name.clone(), Binding::Literal(value.as_str().into()))
        };
        let bindings = Bindings {
            subject: admission.parameters.iter().map(literal).collect(),
            payload: [(String::new(), Binding::StageInput(String::new()))].into(),
        };
        Cow::Owned(vec![Step {
            input_adapter: None,
            action: Action::Send(admission.name.clone(), bindings),
        }])
    }

    pub(super) fn sender(&self, name: &str) -> Result<&Sender, Error> {
        let found = self.setup.contract.senders.get(name);
        found.ok_or_else(|| {
            Error::Name(format!(
                "the contract has no sending operation `{name}` with a known address"
            ))
        })
    }

    /// Rejects a pipeline that cannot run before it is stored, so that its idempotency key stays
    /// unused.
    async fn check_steps(&self, draft: &Admission, steps: &[Step]) -> Result<(), Error> {
        for (index, step) in steps.iter().enumerate() {
            if let Some(adapter) = &step.input_adapter {
                find(&self.setup.adapters.transforms, adapter)?;
            }

            // Only the first step's input is known yet.
            let is_first = index == 0;
            match &step.action {
                Action::Interaction(name) => {
                    let interaction = self.interaction(name)?;
                    self.check_adapters(interaction)?;
                    if is_first {
                        self.try_first_interaction(draft, name, interaction).await?;
                    }
                }
                Action::Send(name, _) => self.check_send_step(draft, name, is_first)?,
            }
        }
        Ok(())
    }

    /// Checks that the first step's interaction can start, by choosing its peers and building its
    /// requests in a transaction that is never committed.
    async fn try_first_interaction(
        &self,
        draft: &Admission,
        name: &str,
        interaction: &Interaction,
    ) -> Result<(), Error> {
        let mut child = self.child(draft, 0, name, &draft.input);
        let key = self.check_arguments(interaction, &mut child)?;
        let mut transaction = self.begin(&key).await?;
        if !self.is_repeated(&transaction, &child)? {
            let run = self.plan(interaction, &mut transaction, child).await?;
            self.claim(&run, &mut transaction).await?;
            if let Some(why) = &transaction.record.progress.last_error {
                return Err(Error::Input(why.clone()));
            }
        }
        Ok(())
    }

    /// Checks that only permitted responders can reply to a send, that a first step's payload is
    /// valid, and that the subject has every parameter that the caller gave.
    fn check_send_step(&self, draft: &Admission, name: &str, is_first: bool) -> Result<(), Error> {
        let sender = self.sender(name)?;
        if sender.reply.is_some() {
            self.setup.evidence.request_reply(name, draft.created_ms)?;
        }

        if is_first {
            matches_any(self.setup.schemas.as_ref(), &sender.payloads, &draft.input)
                .map_err(|why| Error::Input(format!("the payload is invalid: {why}")))?;
        }

        let is_declared = |given: &String| {
            let mut tokens = sender.address.0.iter();
            tokens.any(|token| matches!(token, Token::Parameter(declared, _) if declared == given))
        };
        if let Some(unknown) = draft.parameters.keys().find(|given| !is_declared(given)) {
            return Err(Error::Input(format!(
                "`{}` has no subject parameter {unknown:?}",
                draft.name
            )));
        }
        Ok(())
    }

    /// Drafts the child operation of an interaction step.
    /// Its key is `PIPELINE_ID.INDEX`, so a repeated step finds it.
    pub(super) fn child(
        &self,
        parent: &Admission,
        index: usize,
        name: &str,
        input: &Value,
    ) -> Admission {
        let invocation =
            Invocation::new(name, format!("{}.{index}", parent.invocation), input.clone());
        let draft = self.draft(&invocation, &parent.principal, &parent.sender_peer);
        Admission { parent: Some(parent.invocation.clone()), ..draft }
    }

    /// A step inherits the scope and the policy revision of the pipeline's last interaction.
    fn step_context(&self, admission: &Admission, record: &Record, now_ms: u64) -> Context {
        let mut context = self.context(admission, now_ms);
        if let Some(inherited) = &record.progress.inherited {
            (context.scope_id, context.policy_revision) = inherited.clone();
        }
        context
    }

    fn time_limits(&self, step: &Step) -> Result<TimeLimits, Error> {
        if let Action::Interaction(name) = &step.action {
            let interaction = self.interaction(name)?;
            let delivery = &interaction.delivery;
            let graces = delivery.recovery_grace_ms + delivery.settlement_grace_ms;
            return Ok(TimeLimits {
                limit_ms: interaction.deadline_ms,
                grace_ms: graces + MARGIN_MS,
            });
        }

        let sender = self.sender(step.name())?;
        Ok(match (&sender.stream, &sender.reply) {
            // A publication can be repeated only while the stream recognizes it as a duplicate.
            (Some(stream), _) => TimeLimits { limit_ms: stream.duplicate_window_ms, grace_ms: 0 },
            (None, Some(reply)) => TimeLimits { limit_ms: reply.timeout_ms, grace_ms: MARGIN_MS },
            (None, None) => TimeLimits { limit_ms: MARGIN_MS, grace_ms: 0 },
        })
    }

    /// Records the next step with its input or its message.
    fn begin_step(
        &self,
        admission: &Admission,
        steps: &[Step],
        transaction: &mut Transaction,
    ) -> Result<(), MessageError> {
        let record = &mut *transaction.record;
        let now = transaction.now_ms;
        let index = record.progress.steps.len();
        let step = &steps[index];
        let mut context = self.step_context(admission, record, now);
        let progress = &mut record.progress;
        progress.steps.push(StepRecord {
            name: step.name().to_owned(),
            operation: None,
            state: "RUNNING".into(),
        });

        let mut input = if index == 0 {
            admission.input.clone()
        } else {
            // The previous step's output.
            progress.stage.take().unwrap_or_default()
        };
        let TimeLimits { limit_ms, grace_ms } = self.time_limits(step)?;
        context.deadline_ms = Some(now + limit_ms);

        let until_ms = now + limit_ms + grace_ms;
        if let Some(adapter) = &step.input_adapter {
            self.validate(adapter.input_schema.as_ref(), &input)?;
            let transform = find(&self.setup.adapters.transforms, adapter)?;
            input = catch_panic("transform", || transform(&context, &input))??;
            self.validate(adapter.output_schema.as_ref(), &input)?;
            if !is_shallow(&input, MAX_DEPTH) {
                return Err(MessageError::TooDeep("the transform's output"));
            }
        }

        progress.attempt = Some(match &step.action {
            Action::Interaction(name) => {
                let interaction = self.interaction(name)?;
                let mut child = self.child(admission, index, name, &input);
                progress.steps[index].operation =
                    Some(self.check_arguments(interaction, &mut child)?.id);
                StepAttempt { until_ms, input, message: None }
            }
            Action::Send(name, bindings) => {
                let sender = self.sender(name)?;
                let sources = Sources { context: &context, input: &input, branch: None };
                let (subject, payload) =
                    sources.message(sender, bindings, self.setup.schemas.as_ref())?;
                let message = admission.outgoing(sender, index, subject, payload.to_string());
                self.setup.transport.check_size(&message)?;
                StepAttempt {
                    until_ms,
                    input: Value::Null,
                    message: Some((message.subject, message.payload)),
                }
            }
        });
        Ok(())
    }

    /// Begins the next step, or fails the pipeline if its input is invalid. Returns the step's
    /// index; `None` if it is left to another executor.
    fn begin_next(
        &self,
        admission: &Admission,
        steps: &[Step],
        transaction: &mut Transaction,
    ) -> Option<usize> {
        let next = transaction.record.progress.steps.len();
        if !self.may_begin(&transaction.key, &steps[next]) {
            return None;
        }
        if let Err(why) = self.begin_step(admission, steps, transaction) {
            transaction.record.progress.steps[next].state = Outcome::Failed.as_str().into();
            let reason = format!("step {} ({}): {why}", next + 1, steps[next].name());
            decide(transaction, End::stopped(Outcome::Failed, reason));
        }
        Some(next)
    }

    /// Commits the pipeline with the time at which an executor should next check on it.
    pub(super) async fn commit_pipeline(
        &self,
        transaction: &mut Transaction,
    ) -> Result<Committed, Error> {
        let record = &transaction.record;
        let awaits_reply = record.decision().is_none()
            && record.progress.steps.last().is_some_and(|step| {
                step.operation.is_none()
                    && self.sender(&step.name).is_ok_and(|sender| sender.reply.is_some())
            });

        let due = match &record.progress.attempt {
            None => transaction.now_ms,
            // Only this call can receive the reply, so polling earlier would just delay other
            // operations.
            Some(attempt) if awaits_reply => attempt.until_ms,
            Some(_) => transaction.now_ms + CHECK_MS,
        };
        let due = (!record.is_settled()).then_some(due);
        self.commit(transaction, due).await
    }

    /// Runs steps until one has to wait. `begun` is the step that the caller has just committed.
    async fn run_steps(&self, key: &Key, mut begun: Option<usize>) -> Result<(), Error> {
        // A shutdown waits until this reference is dropped.
        let _call = self.lifecycle.calls.clone();
        // Only the main loop's scheduler calls this without having begun a step.
        let scheduled = begun.is_none();

        loop {
            let mut transaction = self.begin(key).await?;
            let record = &transaction.record;
            let unsettled = self.admission(&transaction)?.filter(|_| !record.is_settled());
            let Some(admission) = unsettled else {
                return Ok(());
            };

            // Between two steps, begin the next one.
            let Some(attempt) = record.progress.attempt.clone() else {
                let steps = self.steps(&admission);
                let Some(next) = self.begin_next(&admission, &steps, &mut transaction) else {
                    return Ok(());
                };
                if self.commit_pipeline(&mut transaction).await? == Committed::Saved {
                    begun = Some(next);
                }
                continue;
            };

            let index = record.progress.steps.len() - 1;
            // Only a cancellation decides a pipeline in the middle of a step.
            let cancelled_ms = record.decision().map(|decision| decision.at_ms);
            let current = Current {
                admission,
                index,
                attempt,
                first: begun == Some(index),
                scheduled,
                now_ms: transaction.now_ms,
            };
            drop(transaction);

            let steps = self.steps(&current.admission);
            let end = match &steps[index].action {
                Action::Interaction(name) => {
                    self.run_interaction(name, &current, cancelled_ms).await?
                }
                Action::Send(..) if cancelled_ms.is_some() => {
                    // If another call began the step, it may have sent the message.
                    let outcome =
                        if current.first { Outcome::Cancelled } else { Outcome::Indeterminate };
                    Some(End::stopped(outcome, "cancelled"))
                }
                Action::Send(name, _) => self.run_send(name, key, &current).await?,
            };
            let Some(end) = end else { return Ok(()) };
            begun = self.end_step_with_retries(key, &current, &steps, &end).await?;
        }
    }

    /// Like [`end_step`](Self::end_step). A reply or a Core publication cannot be repeated, so the
    /// call that began the step keeps trying to save its outcome if the store fails.
    async fn end_step_with_retries(
        &self,
        key: &Key,
        current: &Current,
        steps: &[Step],
        end: &End,
    ) -> Result<Option<usize>, Error> {
        let mut retries = MARGIN_MS / CHECK_MS;
        loop {
            match self.end_step(key, current, steps, end).await {
                Err(Error::Store(_)) if current.first && retries > 0 => retries -= 1,
                ended => return ended,
            }
            self.setup.timer.sleep(Duration::from_millis(CHECK_MS)).await;
        }
    }

    /// Commits a step's end together with the next step. Returns that step if this call began it.
    async fn end_step(
        &self,
        key: &Key,
        current: &Current,
        steps: &[Step],
        end: &End,
    ) -> Result<Option<usize>, Error> {
        let next = current.index + 1;
        loop {
            let mut transaction = self.begin(key).await?;
            let progress = &transaction.record.progress;
            if progress.steps.len() != next || progress.attempt.is_none() {
                // Another call has already ended the step.
                return Ok(None);
            }

            let mut end = end.clone();
            let continues = end.outcome == Outcome::Succeeded
                && next < steps.len()
                && transaction.record.decision().is_none();
            let progress = &mut transaction.record.progress;
            progress.attempt = None;
            progress.steps[current.index].state = end.outcome.as_str().into();
            progress.inherited = end.inherited.take().or(progress.inherited.take());

            let begun = if continues {
                progress.stage = end.output;
                self.begin_next(&current.admission, steps, &mut transaction)
            } else {
                let name = steps[current.index].name();
                end.reason = end.reason.map(|reason| format!("step {next} ({name}): {reason}"));
                decide(&mut transaction, end);
                None
            };
            if self.commit_pipeline(&mut transaction).await? == Committed::Saved {
                return Ok(begun);
            }
        }
    }
}

fn decide(transaction: &mut Transaction, end: End) {
    let End { outcome, reason, output, .. } = end;
    transaction.record.decide(Decision {
        outcome,
        at_ms: transaction.now_ms,
        succeeded: 0,
        reason,
        output,
    });
}
