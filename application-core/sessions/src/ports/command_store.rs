//! The store's port for idempotent commands, which survive repeated requests and crashes.
//!
//! Invariant: an admission, an update and an outcome are each one transaction. A caller that lost a
//! response gets the result by repeating the call.

use crate::Session;
use application_core::operator::ports::rows::{Decoded, Row};
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, CommandName, SessionId};
use std::time::Duration;

/// A command that is leased to a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dispatched {
    /// The command.
    pub command: Command,
    /// The sequence number of its admission.
    pub sequence: i64,
    /// Whether an earlier worker's lease expired. That worker may have executed the command. Unless
    /// there is evidence either way, it must end as [`UpdateKind::Uncertain`] without running
    /// again.
    pub again: bool,
}

impl Dispatched {
    /// Decodes the row of a SQL store.
    #[doc(hidden)]
    pub fn from_row<'r>(row: impl Row<'r>, session: &SessionId) -> Decoded<Self> {
        let command = Command {
            id: row.id("command_id")?,
            session: session.clone(),
            name: row.id("name")?,
            input: row.get("data")?,
        };
        Ok(Self { command, sequence: row.get("sequence")?, again: row.get("again")? })
    }
}

/// A worker's progress update or outcome for a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// [`UpdateKind::Application`] or an outcome.
    pub kind: UpdateKind,
    /// The name of an application update.
    pub name: Option<CommandName>,
    /// A JSON object.
    pub data: String,
}

/// The result of saving a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported {
    /// The report was saved with this sequence number.
    Saved(i64),
    /// The command had already ended with this outcome; nothing was saved.
    Ended(Update),
    /// This worker does not hold the command's lease; nothing was saved.
    NotYours,
    /// The session's remaining capacity is reserved for outcomes.
    Full,
}

/// A command's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandStatus {
    /// Its admission.
    pub accepted: Update,
    /// Its final update, once it has ended.
    pub outcome: Option<Update>,
}

/// The store of sessions and their commands.
#[async_trait::async_trait]
pub trait CommandStore: Send + Sync {
    /// A random id of ASCII letters and digits that is created and lost together with the sessions,
    /// so that clients can tell a new store from the one they know. `None` if the store has none.
    async fn identity(&self) -> Result<Option<String>, StoreError>;

    /// Opens a session; returns the number of its last update, or `None` when it was opened for
    /// another actor or profile before.
    async fn open(&self, session: &Session) -> Result<Option<i64>, StoreError>;

    /// Admits a command at most once. The caller must have authorized and validated it. A store that
    /// can be replaced under a running process checks in the same transaction that it still has
    /// `identity`.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] if it has another one, which the caller's retry then reads.
    async fn admit(&self, identity: Option<&str>, command: &Command)
    -> Result<Receipt, StoreError>;

    /// Renews the worker's leases in the session, and leases the first unclaimed command to it, if
    /// there is one.
    ///
    /// # Errors
    /// [`StoreError`]; the worker MAY then hold a lease without knowing it.
    async fn dispatch(
        &self,
        session: &SessionId,
        worker: ClaimToken,
        lease: Duration,
    ) -> Result<Option<Dispatched>, StoreError>;

    /// Saves a worker's report. No update can follow an outcome.
    async fn report(
        &self,
        worker: ClaimToken,
        command: &CommandId,
        report: &Report,
    ) -> Result<Reported, StoreError>;

    /// Up to `limit` updates after a sequence number, and the session's latest sequence number.
    /// `None` if the session does not exist.
    async fn updates(
        &self,
        session: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<(Vec<Update>, i64)>, StoreError>;

    /// The status of a command in this session.
    async fn command_status(
        &self,
        session: &SessionId,
        command: &CommandId,
    ) -> Result<Option<CommandStatus>, StoreError>;
}
