//! The ports that store a cutover, fence all but its current runner, and freeze appends for it.

use crate::audit::ActionContext;
use crate::operator::ports::{Cutover, PlannedStep};
use crate::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::authority::Epoch;
use serde_json::Value;
use std::time::Duration;

/// Identifies the current runner. A store MUST reject a change that carries an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The cutover.
    pub id: i64,
    /// Its fencing token.
    pub run: i64,
}

/// Why a store rejects an operator's change to the epoch or the freeze: it would corrupt or bypass
/// a cutover. It is the cause of a [`StoreError::Unavailable`], since the change may be possible
/// later.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Conflict(pub String);

/// Excludes other runners until it is released or dropped, or the process dies.
#[async_trait::async_trait]
pub trait RunnerLock: Send {
    /// Releases the lock, and waits until other processes can see that.
    async fn release(self: Box<Self>);
}

/// Stores cutovers. Each method is one transaction, and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait CutoverStore: Send + Sync {
    /// The cutover with this id, or else the latest.
    async fn find(&self, id: Option<i64>) -> Result<Option<Cutover>, StoreError>;

    /// Takes the runner lock, or returns `None` if another process has it.
    async fn lock(&self) -> Result<Option<Box<dyn RunnerLock>>, StoreError>;

    /// Invalidates earlier tickets and returns the unfinished cutover, if there is one. MUST wait
    /// for a transaction that is committing the cutover.
    async fn claim(&self) -> Result<Option<Cutover>, StoreError>;

    /// Records a new cutover with its audit entry. A cutover that it supersedes ends in the same
    /// transaction, and passes on its freeze.
    async fn insert(
        &self,
        cutover: &Cutover,
        supersedes: Option<Ticket>,
        entry: &AuditEntry,
    ) -> Result<(), StoreError>;

    /// Saves the progress with its audit entry, and returns the stored cutover.
    /// MUST NOT clear `committed`.
    async fn save(
        &self,
        cutover: &Cutover,
        entry: Option<&AuditEntry>,
    ) -> Result<Cutover, StoreError>;
}

/// Freezes appends on behalf of a cutover. Each change is idempotent and audited.
#[async_trait::async_trait]
pub trait CutoverGate: Send + Sync {
    /// The current epoch.
    async fn current_epoch(&self) -> Result<Epoch, StoreError>;

    /// Freezes appends. Fails with [`StoreError::Unavailable`] if a transaction that has appended
    /// is open for longer than `wait`.
    async fn freeze(
        &self,
        ticket: Ticket,
        action: &ActionContext,
        wait: Duration,
    ) -> Result<(), StoreError>;

    /// Ends the cutover's own freeze. An operator's freeze stays.
    async fn unfreeze(&self, ticket: Ticket, action: &ActionContext) -> Result<(), StoreError>;
}

impl Cutover {
    /// The ticket of the runner that read this.
    pub fn ticket(&self) -> Ticket {
        let Self { id, run, .. } = *self;
        Ticket { id, run }
    }

    /// The first step that is not done.
    pub(crate) fn next_step(&self) -> Option<&PlannedStep> {
        self.steps.get(self.done)
    }

    /// Whether it is partly done or undone, and no process is running it.
    pub fn is_stalled(&self) -> bool {
        self.state.is_in_progress() && !self.runner_alive
    }

    pub(super) fn audit(&self, action: &ActionContext, act: &str, details: &Value) -> AuditEntry {
        action.entry(act, &self.audit_subject(), details)
    }

    pub(super) fn audit_subject(&self) -> String {
        format!("cutover-{}", self.id)
    }
}
