//! Commands that are done once, however often they are asked for, and whoever dies meanwhile.
//!
//! Invariant: an admission, an update and an outcome are each one transaction. An answer that was lost is learned by
//! asking the same again.

use crate::store::StoreError;
use domain_core::command::{Command, Session, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, CommandName, SessionId};
use std::time::Duration;

/// What became of a command that was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// It was admitted, as this update of its session.
    Accepted(i64),
    /// An equal one was admitted before, as this update. Nothing is done again.
    Duplicate(i64),
    /// Its id belongs to a command with another session, name or input.
    Conflict,
    /// There is no such session.
    NoSession,
    /// The session has no room left for a command and its outcome.
    Full,
}

/// A command that a worker has to do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dispatched {
    /// The command.
    pub command: Command,
    /// Its admission.
    pub sequence: i64,
    /// Whether another worker had it and was not heard of any more. It may have acted: unless evidence
    /// says whether, the outcome is [`UpdateKind::Uncertain`], and nothing is done.
    pub again: bool,
}

/// What a worker says of its command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// [`UpdateKind::Application`] or an outcome.
    pub kind: UpdateKind,
    /// The name of an application update.
    pub name: Option<CommandName>,
    /// A JSON object.
    pub data: String,
}

/// What became of a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported {
    /// It was saved as this update.
    Saved(i64),
    /// The command had ended before, like this; nothing was saved.
    Ended(Update),
    /// The command is another worker's, or nobody's; nothing was saved.
    NotYours,
    /// The session has no room left for more than outcomes.
    Full,
}

/// What is known of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandStatus {
    /// Its admission.
    pub accepted: Update,
    /// Its outcome, once there is one: the very update that its session has.
    pub outcome: Option<Update>,
}

/// The store of sessions and their commands.
#[async_trait::async_trait]
pub trait CommandStore: Send + Sync {
    /// A random id of ASCII letters and digits that is created and lost together with the sessions, so that clients
    /// can tell a new store from the one they know. `None` if the store has none. A wrapper MUST forward this call.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn identity(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Opens a session; returns the number of its last update, or `None` when it was opened for another actor or
    /// profile before.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError>;

    /// Admits a command, once. Whoever calls has authorized and validated it.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn admit(&self, command: &Command) -> Result<Receipt, StoreError>;

    /// Renews what the worker has of the session, and gives it the first command that nobody works on, if there is
    /// one: for so long it is the worker's alone.
    ///
    /// # Errors
    /// [`StoreError`]; after one the worker MAY have a command that it does not know of.
    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError>;

    /// Saves what a worker says of its command. After an outcome nothing follows.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError>;

    /// The updates of a session after this one, at most `limit`, and the number of its last; `None` without such a
    /// session.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError>;

    /// What is known of a command of this session.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn standing(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError>;
}
