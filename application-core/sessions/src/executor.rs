//! Leases queued commands, runs their handlers, and commits each handler's writes together with its
//! outcome. An *external* handler has effects that a rollback does not undo. After an interruption
//! its command is *in doubt*, and the application's *reconciliation hook* is asked whether the
//! effect happened. If that cannot be established, the command's outcome is `uncertain`.
//!
//! Invariant: a handler with external effects runs again only after it, or its reconciliation hook,
//! has established that the earlier attempt had none. A worker that cannot renew its lease stops
//! the handler before the lease expires. A command is not released for reconciliation while its
//! handler is still running.

use super::handler::{CommandHandler, Evidence, Execution, HandlerError, Step};
use super::payload;
use crate::ports::{
    ClaimedCommand, CommandLease, CommandQueue, CommandRetry, CommandRoute, CommandSettled,
    CommandSettlement, Report, SerializationFailure,
};
use application_core::clock::Timer;
use application_core::store::StoreError;
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use futures_util::FutureExt as _;
use futures_util::future::select;
use serde_json::Value;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long the commands of a crashed worker stay leased.
pub const LEASE: Duration = Duration::from_secs(20);
/// The interval between lease renewals, which also detect cancellations.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long an external handler may keep running after it was told to stop.
/// It fits into a lease that is not renewed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STILL_RUNNING: &str = "the handler could not be stopped and may still have an effect; check its effect before resubmitting";
/// Unexpected failures after which a command is not run again.
const MAX_FAILURES: u32 = 5;
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Claims commands and runs their handlers.
pub struct Executor<Tx> {
    /// The queue.
    pub queue: Arc<dyn CommandQueue<Tx>>,
    /// The handlers. Commands without one stay queued for a process that has it.
    pub handlers: BTreeMap<CommandRoute, CommandHandler<Tx>>,
    /// The time limit of a handler or hook.
    pub timeout: Duration,
    /// The timer.
    pub timer: Arc<dyn Timer>,
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Executed {
    /// The command has the outcome that its handler or a client chose.
    Settled,
    /// The executor saved a `failed` or `uncertain` outcome, for this reason.
    Abandoned(UpdateKind, String),
    /// The command will be tried again, for this reason.
    Retried(String),
    /// Another worker has taken the command over.
    Superseded,
}

/// The executor's next step after an attempt.
enum Decision<Tx> {
    /// Commit the handler's transaction, with this output.
    Complete(Tx, Value),
    /// An outcome without the handler's writes, and its data.
    Settle(UpdateKind, Value),
    /// An error code and message of the executor's own.
    Abandon(UpdateKind, &'static str, String),
    /// Return the command to the queue.
    Retry {
        reason: String,
        /// Whether the attempt counts towards [`MAX_FAILURES`].
        failed: bool,
        /// Whether the command may have had an external effect.
        in_doubt: bool,
    },
}

impl<Tx: Send + 'static> Executor<Tx> {
    /// Leases up to `limit` commands that are ready. `worker` must be new for each call.
    pub async fn claim(
        &self,
        worker: ClaimToken,
        limit: usize,
    ) -> Result<Vec<ClaimedCommand>, StoreError> {
        let routes: Vec<_> = self.handlers.keys().cloned().collect();
        self.queue.claim(&routes, worker, LEASE, limit).await
    }

    /// Makes one attempt at a command from [`claim`](Self::claim).
    /// Waits for an unavailable store to save the result.
    ///
    /// # Errors
    /// [`StoreError::Refused`]. The command is claimed again when its lease expires.
    pub async fn execute(&self, claim: &ClaimedCommand) -> Result<Executed, StoreError> {
        let handler = &self.handlers[&claim.route];
        let execution = Arc::new(Execution::new(claim));

        // Run the handler, unless a lost lease or a cancellation stops it first.
        let mut decision = race(
            self.decide(claim, handler, &execution),
            self.keep_lease(claim, Effects::of(handler.external), &execution),
        )
        .await;
        if !self.wait_for_calls(claim, &execution).await {
            decision =
                Decision::Abandon(UpdateKind::Uncertain, "uncertain", STILL_RUNNING.to_owned());
        }

        // Save the decision. A completion that cannot be committed becomes another decision.
        loop {
            // Unless it completes, a transactional handler or a failed hook is assumed to have been
            // rolled back. Check that it did not commit by itself, or a retry would repeat its
            // writes.
            let assumes_no_writes = match decision {
                Decision::Complete(..) => false,
                Decision::Retry { failed: true, .. } if claim.in_doubt => true,
                _ => !handler.external,
            };

            if assumes_no_writes && self.retry_store(|| execution.has_committed()).await? {
                let message = "the handler committed some of its writes, and the command did not complete; \
                               check its effect before resubmitting";
                decision =
                    Decision::Abandon(UpdateKind::Uncertain, "uncertain", message.to_owned());
            }

            let (kind, data, executed) = match decision {
                Decision::Complete(tx, output) => {
                    let completed =
                        self.complete(claim, Effects::of(handler.external), tx, output, &execution);
                    match completed.await {
                        Ok(executed) => return Ok(executed),
                        Err(instead) => decision = instead,
                    }
                    continue;
                }
                Decision::Retry { reason, failed, in_doubt } => {
                    let retry = CommandRetry { delay: backoff(claim.attempt), failed, in_doubt };
                    self.retry_store(|| self.queue.release(claim, retry)).await?;
                    return Ok(Executed::Retried(reason));
                }
                Decision::Settle(kind, data) => (kind, data, Executed::Settled),
                Decision::Abandon(kind, code, message) => {
                    let error = payload::permanent_error(code, &message);
                    (kind, error, Executed::Abandoned(kind, message))
                }
            };
            let settlement = only_outcome(kind, &data);
            let settled = self.retry_store(|| self.queue.settle(None, claim, &settlement));

            return Ok(match settled.await? {
                CommandSettled::Saved => executed,
                _ => Executed::Superseded,
            });
        }
    }

    /// Saves `uncertain` for a command whose handler outlasts a shutdown, so that no other process
    /// runs it meanwhile.
    pub async fn abandon(&self, claim: &ClaimedCommand) -> Result<Executed, StoreError> {
        let kind = UpdateKind::Uncertain;
        let settlement = only_outcome(kind, &payload::permanent_error("uncertain", STILL_RUNNING));
        Ok(match self.queue.settle(None, claim, &settlement).await? {
            CommandSettled::Saved => Executed::Abandoned(kind, STILL_RUNNING.to_owned()),
            _ => Executed::Superseded,
        })
    }

    /// Keeps the lease until the handler's calls, which can outlive its future, have returned.
    /// Returns `false` if one is still running at the limit.
    async fn wait_for_calls(&self, claim: &ClaimedCommand, execution: &Execution) -> bool {
        let renew = async {
            loop {
                self.keep_lease(claim, Effects::External, execution).await;
            }
        };
        let limit = async { race(self.timer.sleep(STOP_TIMEOUT), renew).await };
        race(execution.calls_ended().map(|()| true), limit.map(|()| false)).await
    }

    /// Reconciles a command that is in doubt, runs the handler if that is safe, and returns the
    /// next step.
    async fn decide(
        &self,
        claim: &ClaimedCommand,
        handler: &CommandHandler<Tx>,
        execution: &Arc<Execution>,
    ) -> Decision<Tx> {
        if handler.external && claim.in_doubt {
            let hook = handler.reconcile.as_ref();
            let Some(hook) = hook.filter(|_| claim.failures <= MAX_FAILURES) else {
                return uncertain();
            };

            match self.call(hook, execution).await {
                Ok(Evidence::Completed(tx, output)) => return Decision::Complete(tx, output),
                // Discard the hook's updates, and go on to run the handler.
                Ok(Evidence::NoEffect) => drop(execution.take_changes()),
                Ok(Evidence::Unknown) => return uncertain(),
                // The hook had no effect, which says nothing about the earlier attempt.
                Err(HandlerError::Later(reason)) => {
                    return after_error(HandlerError::Transient(reason), Effects::External);
                }
                Err(error) => return after_error(error, Effects::External),
            }
        }

        if execution.is_cancelled() {
            return cancelled();
        }
        if claim.failures >= MAX_FAILURES {
            let message = format!(
                "the handler failed, crashed or timed out {MAX_FAILURES} times and had no effect; see the service's log"
            );
            return Decision::Abandon(UpdateKind::Failed, "handler_failed", message);
        }

        let error = match self.call(&handler.run, execution).await {
            Ok(Evidence::Completed(tx, output)) => return Decision::Complete(tx, output),
            Ok(Evidence::NoEffect) => HandlerError::Later("the handler had no effect".to_owned()),
            Ok(Evidence::Unknown) => return uncertain(),
            Err(error) => error,
        };
        after_error(error, Effects::of(handler.external))
    }

    /// Runs a handler or hook in a new transaction. A panic or a timeout is an unexpected error.
    async fn call(
        &self,
        step: &Step<Tx>,
        execution: &Arc<Execution>,
    ) -> Result<Evidence<Tx>, HandlerError> {
        let tx = self
            .queue
            .begin(self.timeout)
            .await
            .map_err(|error| HandlerError::Later(describe(&error)))?;
        let run = AssertUnwindSafe(async move { step(tx, Arc::clone(execution)).await });
        let run = run.catch_unwind().map(|result| {
            result.unwrap_or_else(|_| {
                Err(HandlerError::Unexpected("the handler panicked".to_owned()))
            })
        });

        let timeout = async {
            self.timer.sleep(self.timeout).await;
            let reason = format!("the handler timed out after {:?}", self.timeout);
            Err(HandlerError::Unexpected(reason))
        };
        race(run, timeout).await
    }

    /// Renews the lease and passes cancellations on. Returns only to stop the handler.
    async fn keep_lease(
        &self,
        claim: &ClaimedCommand,
        effects: Effects,
        execution: &Execution,
    ) -> Decision<Tx> {
        loop {
            let renewal = async {
                self.timer.sleep(HEARTBEAT).await;
                let renewed = self.retry_store(|| self.queue.renew(claim, LEASE)).await;
                renewed.unwrap_or(CommandLease::Lost)
            };

            // The last renewal may be as old as the whole previous round, so each round gets half a
            // lease.
            let expiry = self.timer.sleep(LEASE / 2).map(|()| CommandLease::Lost);

            match race(renewal, expiry).await {
                CommandLease::Held => {}
                CommandLease::CancelRequested if effects == Effects::External => execution.cancel(),
                CommandLease::CancelRequested => return cancelled(),
                CommandLease::Lost => {
                    let reason = "the handler was stopped because its lease could not be renewed";
                    return after_error(HandlerError::Unexpected(reason.to_owned()), effects);
                }
            }
        }
    }

    /// Commits the handler's writes with its outcome, or else decides what to do instead.
    async fn complete(
        &self,
        claim: &ClaimedCommand,
        effects: Effects,
        tx: Tx,
        output: Value,
        execution: &Execution,
    ) -> Result<Executed, Decision<Tx>> {
        let output = payload::encode(&output).map_err(|rule| {
            after_error(HandlerError::InvalidOutput(format!("output: {rule}")), effects)
        })?;
        let mut changes = execution.take_changes();
        changes.updates.push(outcome(UpdateKind::Completed, output));

        let settlement = CommandSettlement {
            updates: changes.updates,
            state: changes.state,
            cancellable: effects == Effects::Transactional,
        };

        match self.queue.settle(Some(tx), claim, &settlement).await {
            Ok(CommandSettled::Saved) => Ok(Executed::Settled),
            Ok(CommandSettled::Lost) => Ok(Executed::Superseded),
            Ok(CommandSettled::CancelRequested) => Err(cancelled()),
            Ok(CommandSettled::Full) => Err(rolled_back(
                effects,
                "limit_exceeded",
                "the session has no room for the command's updates; use another session",
            )),
            Err(StoreError::Unavailable(cause)) if cause.is::<SerializationFailure>() => {
                Err(after_error(HandlerError::Transient(cause.to_string()), effects))
            }
            // If the commit did succeed, the command has left the queue and the retry changes
            // nothing.
            Err(error) => Err(after_error(HandlerError::Unexpected(describe(&error)), effects)),
        }
    }

    /// Repeats an idempotent request until the store answers it.
    async fn retry_store<T, F>(&self, request: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        loop {
            match request().await {
                Err(StoreError::Unavailable(_) | StoreError::OutcomeUnknown(_)) => {}
                answer => return answer,
            }
            self.timer.sleep(HEARTBEAT).await;
        }
    }
}

/// Whether a rollback undoes all that a handler has done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effects {
    Transactional,
    External,
}

impl Effects {
    fn of(is_external: bool) -> Self {
        if is_external { Self::External } else { Self::Transactional }
    }
}

/// The next step after an error. An external handler's retry is in doubt, unless the error is
/// `Later`, which promises that there was no effect.
fn after_error<Tx>(error: HandlerError, effects: Effects) -> Decision<Tx> {
    let in_doubt = effects == Effects::External;
    match error {
        HandlerError::Failed { code, message } => {
            Decision::Settle(UpdateKind::Failed, payload::permanent_error(&code, &message))
        }
        HandlerError::Cancelled => cancelled(),
        HandlerError::InvalidOutput(rule) => {
            rolled_back(effects, "invalid_output", &format!("invalid {rule}"))
        }
        HandlerError::Later(reason) => Decision::Retry { reason, failed: false, in_doubt: false },
        HandlerError::Transient(reason) => Decision::Retry { reason, failed: false, in_doubt },
        HandlerError::Unexpected(reason) => Decision::Retry { reason, failed: true, in_doubt },
    }
}

/// The outcome of a command whose result cannot be saved.
fn rolled_back<Tx>(effects: Effects, code: &'static str, reason: &str) -> Decision<Tx> {
    let (kind, effect) = if effects == Effects::External {
        (UpdateKind::Uncertain, "its external effect may remain")
    } else {
        (UpdateKind::Failed, "it had no effect")
    };
    let message = format!("the command was rolled back and {effect}: {reason}");
    Decision::Abandon(kind, code, message)
}

fn uncertain<Tx>() -> Decision<Tx> {
    let message = "the command was interrupted and its effect cannot be established; check its effect before resubmitting";
    Decision::Abandon(UpdateKind::Uncertain, "uncertain", message.to_owned())
}

fn cancelled<Tx>() -> Decision<Tx> {
    Decision::Settle(UpdateKind::Cancelled, serde_json::json!({}))
}

fn outcome(kind: UpdateKind, data: String) -> Report {
    Report { kind, name: None, data }
}

fn only_outcome(kind: UpdateKind, data: &Value) -> CommandSettlement {
    CommandSettlement {
        updates: vec![outcome(kind, data.to_string())],
        state: None,
        cancellable: false,
    }
}

fn backoff(attempt: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    FIRST_BACKOFF.saturating_mul(factor).min(MAX_BACKOFF)
}

fn describe(error: &StoreError) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// The result of whichever future finishes first. The other is dropped.
async fn race<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    select(pin!(one), pin!(other)).await.factor_first().0
}
