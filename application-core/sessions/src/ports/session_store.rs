//! Storage for sessions that are created on demand, and the queue of their commands. A store's
//! *identity* is a random id that changes if the store is recreated.
//!
//! Invariant: a session runs one command at a time, in admission order. Only the worker that holds
//! a command's lease can settle it, and the handler's writes commit with the outcome or not at all.

use crate::Session;
use crate::ports::Report;
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update};
use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, OperatorId, SessionId};
use futures_util::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;

/// A session's row, read at one instant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSession {
    /// Its identity.
    pub session: Session,
    /// The principal that opened it first; `None` for a session that a host declared.
    pub creator: Option<OperatorId>,
    /// The sequence of its last update.
    pub head: i64,
    /// Its view as of `head`: a JSON object.
    pub state: String,
}

/// What a request needs from the store, read at one instant.
#[derive(Debug, Clone, Default)]
pub struct SessionSnapshot {
    /// The store's identity.
    pub identity: Option<String>,
    /// The session, if it exists.
    pub session: Option<StoredSession>,
    /// The updates that were asked for, in order.
    pub updates: Vec<Update>,
}

impl SessionSnapshot {
    /// The command's outcome, if it is among the updates.
    pub fn outcome_of(&self, command: &CommandId) -> Option<&Update> {
        self.updates.iter().find(|update| update.kind.is_outcome() && update.command == *command)
    }
}

/// Updates that this process has just committed, with what their transaction read.
#[derive(Debug, Clone)]
pub struct SessionCommit {
    /// The session and the new updates. The session's state and a command's input are left out.
    pub snapshot: SessionSnapshot,
    /// What the session's next command waits for.
    pub waits_for: WaitsFor,
}

/// Tells a follower how likely it is that another process commits next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitsFor {
    /// There is no command, or this process has leased it.
    Nothing,
    /// This process has a worker, but another may claim the command first.
    AnyWorker,
    /// This process has no worker.
    OtherProcess,
}

impl SessionCommit {
    /// Whether its first update directly follows this sequence.
    pub fn follows(&self, sequence: i64) -> bool {
        self.snapshot.updates.first().is_some_and(|first| first.sequence - 1 == sequence)
    }

    /// Whether it has an update after this sequence.
    pub fn extends(&self, sequence: i64) -> bool {
        self.snapshot.updates.last().is_some_and(|last| last.sequence > sequence)
    }
}

/// A session's commits in this process. `None` stands for any that a follower must read itself.
pub type SessionCommits = BoxStream<'static, Option<Arc<SessionCommit>>>;

/// The admission of a new command.
#[derive(Debug, Clone)]
pub struct NewAdmission {
    /// The store's identity, as the admitting transaction read it.
    pub identity: String,
    /// The sequence of the `accepted` update.
    pub sequence: i64,
}

/// A worker in the process that admits commands, which has a handler for each of them.
pub trait LocalWorker: Send + Sync {
    /// Whether it is claiming commands.
    fn is_active(&self) -> bool;

    /// Reserves a slot, if one is free and no earlier command is known to wait.
    fn reserve(&self) -> Option<Box<dyn ReservedSlot>>;
}

/// Room to run one command at once. Dropping it frees the slot.
pub trait ReservedSlot: Send + Sync {
    /// A new token for the command's lease.
    fn token(&self) -> ClaimToken;

    /// Runs a leased command. Returns `false` if the worker is gone.
    fn start(self: Box<Self>, claim: ClaimedCommand) -> bool;
}

/// Creates sessions and admits their commands. Each method is one transaction, is safe to repeat,
/// and fails with [`StoreError`]. An `identity` is checked as by `CommandStore::admit`.
#[async_trait::async_trait]
pub trait SessionStore: Send + Sync {
    /// Reads a session.
    async fn session(&self, id: &SessionId) -> Result<Option<StoredSession>, StoreError>;

    /// Creates a session unless its id is taken, and returns the session that has the id.
    async fn create(
        &self,
        session: &Session,
        creator: &OperatorId,
    ) -> Result<StoredSession, StoreError>;

    /// Admits and queues a command, with its encoded principal.
    async fn submit(
        &self,
        identity: Option<&str>,
        command: &Command,
        submitter: &str,
    ) -> Result<Receipt, StoreError>;

    /// Admits and completes a command that cancels `target`. A target that cannot have had an
    /// effect is cancelled at once; otherwise its worker is asked to stop. The output's `result` is
    /// `cancelled`, `requested` or `already_settled`.
    async fn cancel(
        &self,
        identity: Option<&str>,
        command: &Command,
        target: &CommandId,
    ) -> Result<Receipt, StoreError>;

    /// Reads a session, up to `limit` of its updates after the sequence `after`, and the store's
    /// identity. `None` if the store can only read them separately.
    async fn snapshot(
        &self,
        id: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<SessionSnapshot>, StoreError>;

    /// Like [`snapshot`](Self::snapshot), but the session's state may be left empty.
    async fn snapshot_without_state(
        &self,
        id: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<SessionSnapshot>, StoreError>;

    /// Yields after this process has committed updates of the session, with their contents where
    /// possible, and never ends. Several commits may yield once.
    fn follow(&self, id: &SessionId) -> SessionCommits;

    /// A shortcut for [`submit`](Self::submit). It changes nothing and returns
    /// `None` unless the command is new, and its session has room and still has the actor, profile
    /// and creator of `authorized`.
    async fn admit_new(
        &self,
        identity: Option<&str>,
        authorized: &StoredSession,
        command: &Command,
        submitter: &str,
    ) -> Result<Option<NewAdmission>, StoreError>;
}

/// A command that a worker has a handler for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandRoute {
    /// The session's actor.
    pub actor: ActorId,
    /// The session's profile.
    pub profile: String,
    /// The command's name.
    pub name: CommandName,
}

/// A leased command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimedCommand {
    /// The lease's owner.
    pub worker: ClaimToken,
    /// Selects its handler.
    pub route: CommandRoute,
    /// The command.
    pub command: Command,
    /// Its encoded principal.
    pub submitter: Option<String>,
    /// The session's state.
    pub state: String,
    /// How often it was claimed, including this time.
    pub attempt: u32,
    /// Earlier attempts that failed unexpectedly or lost their lease.
    pub failures: u32,
    /// Whether an earlier attempt may have had an external effect.
    pub in_doubt: bool,
    /// Whether a client has asked to cancel it.
    pub cancel_requested: bool,
}

/// The result of renewing a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandLease {
    /// It was extended.
    Held,
    /// It was extended, and a client has asked to cancel the command.
    CancelRequested,
    /// Another worker has the command, or it is settled.
    Lost,
}

/// How a command returns to the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandRetry {
    /// The backoff.
    pub delay: Duration,
    /// Whether the attempt counts towards [`ClaimedCommand::failures`].
    pub failed: bool,
    /// Whether the command may have had an external effect.
    pub in_doubt: bool,
}

/// The end of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandSettlement {
    /// Its application updates, followed by its outcome.
    pub updates: Vec<Report>,
    /// The session's new state, if it changed.
    pub state: Option<String>,
    /// Whether a pending cancellation rolls everything back.
    pub cancellable: bool,
}

/// The result of settling a command. Unless it is `Saved`, the transaction was rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandSettled {
    /// Everything was committed.
    Saved,
    /// A client has asked to cancel the command.
    CancelRequested,
    /// The session has no room for the application updates.
    Full,
    /// Another worker has the command, or it is settled.
    Lost,
}

/// Leases and settles commands. `Tx` is the transaction that handlers write in.
/// Each method fails with [`StoreError`].
#[async_trait::async_trait]
pub trait CommandQueue<Tx>: Send + Sync {
    /// Leases up to `limit` of the longest-waiting commands that are first in their sessions and have
    /// one of these routes. After an error, a command MAY be leased until the lease expires.
    async fn claim(
        &self,
        routes: &[CommandRoute],
        worker: ClaimToken,
        lease: Duration,
        limit: usize,
    ) -> Result<Vec<ClaimedCommand>, StoreError>;

    /// Extends the lease.
    async fn renew(
        &self,
        claim: &ClaimedCommand,
        lease: Duration,
    ) -> Result<CommandLease, StoreError>;

    /// Returns the command to the queue, if the lease is still held.
    async fn release(&self, claim: &ClaimedCommand, retry: CommandRetry) -> Result<(), StoreError>;

    /// Begins a handler's transaction.
    /// The database ends it if one statement or pause exceeds `limit`.
    async fn begin(&self, limit: Duration) -> Result<Tx, StoreError>;

    /// Saves the settlement in the handler's transaction, or else in a new one, and commits.
    async fn settle(
        &self,
        tx: Option<Tx>,
        claim: &ClaimedCommand,
        settlement: &CommandSettlement,
    ) -> Result<CommandSettled, StoreError>;
}

/// The transaction of a handler that is able to commit it.
#[async_trait::async_trait]
pub trait OwnedTransaction: Send + Sync {
    /// Whether it was committed. Call it after the handler has ended. Fails with [`StoreError`].
    async fn was_committed(&self) -> Result<bool, StoreError>;
}

/// The cause of a [`StoreError::Unavailable`] from [`CommandQueue::settle`] that says nothing about
/// the handler.
#[derive(Debug, Default, thiserror::Error)]
#[error("the handler's transaction conflicted with a concurrent one")]
pub struct SerializationFailure;
