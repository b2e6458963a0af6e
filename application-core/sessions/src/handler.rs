//! The arguments and results of a command handler. It can emit *application updates* for clients,
//! and change its session's JSON state. After an interruption, a *reconciliation hook* finds out
//! whether an external effect happened.
//!
//! Invariant: application updates and state are validated when they are recorded, and saved only
//! with a completed outcome.

use super::{payload, submitter};
use crate::ports::{ClaimedCommand, OwnedTransaction, Report};
use application_core::operator::Principal;
use application_core::store::StoreError;
use domain_core::command::{Command, UpdateKind};
use domain_core::identity::CommandName;
use futures_util::FutureExt as _;
use futures_util::future::{
    AbortHandle, Abortable, BoxFuture, Pending, Shared, abortable, pending,
};
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Application updates of one command. They are held in memory until it completes.
const MAX_UPDATES: usize = 1_000;

/// A handler or a reconciliation hook.
pub type Step<Tx> = Arc<
    dyn Fn(Tx, Arc<Execution>) -> BoxFuture<'static, Result<Evidence<Tx>, HandlerError>>
        + Send
        + Sync,
>;

/// How one kind of command runs.
pub struct CommandHandler<Tx> {
    /// Runs the command.
    pub run: Step<Tx>,
    /// Whether it has effects that a rollback does not undo.
    pub external: bool,
    /// Establishes the external effect of an interrupted attempt.
    /// Without it, the outcome is `uncertain`.
    pub reconcile: Option<Step<Tx>>,
}

/// Whether a command has taken effect.
#[derive(Debug)]
pub enum Evidence<Tx, Output = Value> {
    /// It took effect. The transaction commits together with a `completed` outcome that has this
    /// output.
    Completed(Tx, Output),
    /// It had no effect and no earlier attempt can still have one, so the handler may run again.
    NoEffect,
    /// Its effect cannot be established. The outcome is `uncertain`.
    Unknown,
}

/// Why a step did not finish. Its transaction is rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandlerError {
    /// The command failed, with an error for the client.
    Failed {
        /// The profile's error code.
        code: String,
        /// The message.
        message: String,
    },
    /// The handler stopped and left no effect.
    Cancelled,
    /// A dependency is unavailable and this step had no effect. Retried without limit.
    Later(String),
    /// A database fault that ends by itself, such as a deadlock. Retried without limit.
    Transient(String),
    /// An output, an update or the state breaks the payload rules.
    InvalidOutput(String),
    /// Any other error. Retried a few times.
    Unexpected(String),
}

/// One attempt at a command.
pub struct Execution {
    /// The command.
    pub command: Command,
    /// The principal that submitted it, as of its admission.
    pub principal: Principal,
    /// The attempt's number, from 1.
    pub attempt: u32,
    saved_state: String,
    changes: Mutex<Changes>,
    /// The two ends of a cancellation token: aborting the first completes the second.
    cancel: AbortHandle,
    cancelled: Shared<Abortable<Pending<()>>>,
    /// Set by [`Self::watch`].
    transaction: OnceLock<Box<dyn OwnedTransaction>>,
    /// Set by [`Self::watch_calls`].
    calls_ended: OnceLock<Shared<BoxFuture<'static, ()>>>,
}

/// The updates and the new state that an attempt has recorded, and that are not saved yet.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) updates: Vec<Report>,
    pub(super) state: Option<String>,
}

impl Execution {
    pub(super) fn new(claim: &ClaimedCommand) -> Self {
        // A future that ends only when it is aborted serves as a cancellation token.
        let (cancelled, cancel) = abortable(pending());
        if claim.cancel_requested {
            cancel.abort();
        }

        Self {
            command: claim.command.clone(),
            principal: submitter::decode(claim.submitter.as_deref()),
            attempt: claim.attempt,
            saved_state: claim.state.clone(),
            changes: Mutex::default(),
            cancel,
            cancelled: cancelled.shared(),
            transaction: OnceLock::new(),
            calls_ended: OnceLock::new(),
        }
    }

    /// Records an application update.
    ///
    /// # Errors
    /// The rule that the update breaks.
    pub fn emit(&self, name: &str, data: &Value) -> Result<(), String> {
        let name = CommandName::parse(name).map_err(|_| {
            "an update's name must match [a-z][a-z0-9_.-]* and have at most 128 bytes".to_owned()
        })?;
        let data = payload::encode(data).map_err(|rule| format!("update `{name}`: {rule}"))?;
        let updates = &mut self.changes().updates;
        if updates.len() == MAX_UPDATES {
            return Err("a command can emit at most 1,000 updates".to_owned());
        }
        updates.push(Report { kind: UpdateKind::Application, name: Some(name), data });
        Ok(())
    }

    /// The session's state as a JSON object, including this attempt's change.
    pub fn state(&self) -> String {
        let changed = self.changes().state.clone();
        changed.unwrap_or_else(|| self.saved_state.clone())
    }

    /// Replaces the session's state.
    ///
    /// # Errors
    /// The rule that the state breaks.
    pub fn set_state(&self, state: &Value) -> Result<(), String> {
        let state = payload::encode(state).map_err(|rule| format!("state: {rule}"))?;
        self.changes().state = Some(state);
        Ok(())
    }

    /// Whether a client has asked to cancel the command.
    pub fn is_cancelled(&self) -> bool {
        self.cancel.is_aborted()
    }

    /// Returns when a client asks to cancel the command.
    pub async fn cancelled(&self) {
        let _aborted = self.cancelled.clone().await;
    }

    /// Declares that the handler may commit its transaction, so that a failed attempt is not known
    /// to be without effect.
    pub fn watch(&self, transaction: Box<dyn OwnedTransaction>) {
        // Keep the first transaction.
        // A second is an external handler's, whose failure is treated as uncertain anyway.
        drop(self.transaction.set(transaction));
    }

    /// Declares that a call can continue after its future is dropped. `ended` is first polled after
    /// the attempt's last step, and completes when no call for this command is running.
    pub fn watch_calls(&self, ended: BoxFuture<'static, ()>) {
        self.calls_ended.get_or_init(|| ended.shared());
    }

    /// Waits until no call that [`Self::watch_calls`] has declared is still running.
    pub(super) async fn calls_ended(&self) {
        if let Some(ended) = self.calls_ended.get() {
            ended.clone().await;
        }
    }

    /// Whether the handler has itself committed the transaction given to [`Self::watch`].
    pub(super) async fn has_committed(&self) -> Result<bool, StoreError> {
        match self.transaction.get() {
            Some(transaction) => transaction.was_committed().await,
            None => Ok(false),
        }
    }

    pub(super) fn cancel(&self) {
        self.cancel.abort();
    }

    pub(super) fn take_changes(&self) -> Changes {
        std::mem::take(&mut self.changes())
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
