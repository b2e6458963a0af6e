//! Runs a *step* of application code on its own thread. A step is a command's handler, or its
//! *effect check*, which finds out whether an interrupted command took effect outside the database.
//!
//! The executor gives each step a transaction, and an `Execution`, which holds the state of the
//! command's current attempt. The step's result is `Evidence`: the command has completed, had no
//! effect, or has an unknown one. A `Guard` detects whether the step ended the transaction.
//!
//! Invariant: a step's result counts only if its transaction is still open, or was committed by a
//! step that owns it.

use crate::calls::RunningCalls;
use crate::command::to_value;
use crate::error::classify;
use crate::{Command, Error, Transaction};
use application_core::SendHandler;
use futures_util::future::BoxFuture;
use outbound_persistence_postgres::PostgresStore;
use outbound_persistence_postgres::guard::{self, Ended, Guard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sessions_core::{Execution, HandlerError, Step};
use std::sync::{Arc, Once};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tracing::Instrument as _;

/// The result of an [effect check](crate::Actor::check_effect).
#[derive(Debug)]
#[non_exhaustive]
pub enum Effect<Output = serde_json::Value> {
    /// The command took effect. The transaction commits with a `completed` outcome that has this
    /// output.
    Completed(Output),
    /// It had no effect, and no earlier attempt can still have one, so the handler may run again.
    None,
    /// Its effect cannot be established. The outcome is `uncertain`.
    Unknown,
}

pub(crate) type Evidence<Output = serde_json::Value> = sessions_core::Evidence<Transaction, Output>;

/// The application's function, with its input and output types erased.
type StepFunction = dyn Fn(Transaction, Arc<Execution>) -> BoxFuture<'static, Result<Evidence, Error>>
    + Send
    + Sync;

/// An application's handler or effect check.
pub(crate) struct UserStep {
    function: Box<StepFunction>,
    /// Whether it owns the transaction, and so is allowed to commit it.
    may_commit: bool,
    commit_warning: Once,
}

impl UserStep {
    /// Adapts a function that takes the transaction.
    pub(crate) fn owning<I, O, F, R>(function: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize,
        F: Fn(Transaction, Command<I>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Evidence<O>, Error>> + Send + 'static,
    {
        let erased: Box<StepFunction> = Box::new(move |tx, execution| {
            let input = crate::actor::parse(&execution.command.input);
            let started = input.map(|input| function(tx, Command { input, execution }));
            Box::pin(async move {
                let started =
                    started.map_err(|_| "the saved input does not fit the handler's type")?;
                Ok(match started.await? {
                    Evidence::Completed(tx, output) => {
                        Evidence::Completed(tx, to_value("output", output)?)
                    }
                    Evidence::NoEffect => Evidence::NoEffect,
                    Evidence::Unknown => Evidence::Unknown,
                })
            })
        });
        Self { function: erased, may_commit: true, commit_warning: Once::new() }
    }

    /// Adapts a function that borrows the transaction. `effect` interprets the function's result.
    pub(crate) fn borrowing<I, T, O, F>(function: F, effect: fn(T) -> Effect<O>) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        T: 'static,
        O: Serialize + 'static,
        F: for<'t> SendHandler<'t, Transaction, Command<I>, Result<T, Error>>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        let lend = move |mut tx: Transaction, command| {
            let function = function.clone();
            async move {
                let result = function.start(&mut tx, command).await;
                // The error leaves the `match` before the next `await`, because `O` need not be
                // `Send`. `None` means that the function reported no effect.
                let error = match result.map(effect) {
                    Ok(Effect::Completed(output)) => return Ok(Evidence::Completed(tx, output)),
                    Ok(Effect::None) => None,
                    Ok(Effect::Unknown) => return Ok(Evidence::Unknown),
                    Err(error) => Some(error),
                };
                if let Some(error) = error {
                    return Err(guard::explain_failure(&mut tx, error).await);
                }

                // "No effect" lets the handler run again, so it must not come from an effect check
                // that mistook a failed query for an empty result. A failed query aborts the
                // transaction, which makes `release` return an error.
                Guard::BORROWED.release(&mut tx).await?;
                Ok(Evidence::NoEffect)
            }
        };
        Self { may_commit: false, ..Self::owning(lend) }
    }

    /// Wraps the step for the executor.
    ///
    /// `calls` is given for commands with effects outside the database. It lists the commands that
    /// have a *call*, one run of a step, in progress. A call that blocks its thread outlives its
    /// timeout, and the next call for the same command must not overlap with it.
    pub(crate) fn into_step(
        self,
        store: &PostgresStore,
        calls: Option<&RunningCalls>,
    ) -> Step<Transaction> {
        let step_and_store = Arc::new((self, store.clone()));
        let calls = calls.cloned();
        Arc::new(move |tx, execution| {
            let registration = calls.as_ref().map(|calls| {
                let command = &execution.command.id;
                // Give the executor a future that completes when this command has no running call.
                // It keeps the command's lease while it waits for that, up to a time limit.
                execution.watch_calls(Box::pin(calls.clone().ended(command.clone())));
                let reason = "an earlier call is still running";
                calls.begin(command).ok_or_else(|| HandlerError::Transient(reason.to_owned()))
            });
            let step_and_store = Arc::clone(&step_and_store);
            Box::pin(on_own_thread(async move {
                // The call counts as running until the step's thread drops this value.
                let _running = registration.transpose()?;
                let (step, store) = &*step_and_store;
                step.run(store, tx, execution).await
            }))
        })
    }

    /// Runs the function under a guard. If it has ended the transaction without being allowed to,
    /// the command's effect is unknown.
    async fn run(
        &self,
        store: &PostgresStore,
        mut tx: Transaction,
        execution: Arc<Execution>,
    ) -> Result<Evidence, HandlerError> {
        let guard = Guard::arm(&mut tx, self.may_commit)
            .await
            .map_err(|error| HandlerError::Later(error.to_string()))?;
        // A step that may commit could do so and then fail. Give the executor the means to look up
        // whether this transaction committed, so that it does not retry and repeat those writes.
        if let Some(transaction) = guard.owned_transaction(store) {
            execution.watch(transaction);
        }

        let name = execution.command.name.as_str();
        let command = execution.command.id.as_str();
        let checked = async {
            let mut evidence = (self.function)(tx, Arc::clone(&execution)).await?;
            // `release` fails if the transaction has ended in a way that is not allowed, and
            // otherwise tells whether an owning step has committed it.
            if let Evidence::Completed(tx, _) = &mut evidence
                && guard.release(tx).await?.committed
            {
                self.commit_warning.call_once(|| {
                    tracing::warn!(
                        name,
                        "a handler commits its own transaction, so a crash repeats its writes; \
                         leave the commit to the service"
                    );
                });
            }
            Ok::<_, Error>(evidence)
        };

        let span = tracing::info_span!("handle_command", name, command);
        checked.instrument(span).await.or_else(|error| {
            if error.is::<Ended>() {
                tracing::error!(
                    command,
                    name,
                    reason = %Ended::ByHandler,
                    "a command's effect is unknown"
                );
                Ok(Evidence::Unknown)
            } else {
                Err(classify(&error))
            }
        })
    }
}

/// Runs a step on a blocking thread, where it cannot delay the renewal of the lease under which
/// this process holds the command.
/// Dropping the future cancels the step at its next `await`.
async fn on_own_thread(
    step: impl Future<Output = Result<Evidence, HandlerError>> + Send + 'static,
) -> Result<Evidence, HandlerError> {
    let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
    let runtime = Handle::current();
    let thread = tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = cancelled => Err(HandlerError::Cancelled),
                result = step => result,
            }
        })
    });

    let panicked = |_| Err(HandlerError::Unexpected("the handler panicked".to_owned()));
    thread.await.unwrap_or_else(panicked)
}
