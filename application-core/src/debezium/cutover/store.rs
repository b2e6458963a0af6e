//! The stored form of a cutover, and the ports that keep it.

use crate::audit::ActionContext;
use crate::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::authority::Epoch;
use domain_core::cutover::CutoverState;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// A cutover and its progress. The JSON form is the output of `countersign cutover status --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Cutover {
    /// Counts the database's cutovers, from 1.
    pub id: i64,
    /// The procedure's kind.
    pub kind: String,
    /// The procedure's parameters.
    pub parameters: Value,
    /// The procedure's steps.
    pub steps: Vec<PlannedStep>,
    /// The state.
    #[serde(with = "state")]
    pub state: CutoverState,
    /// The number of completed steps.
    pub done: usize,
    /// The number of steps that may have taken effect, and that an abort therefore undoes.
    pub started: usize,
    /// Whether the point of no return has passed.
    pub committed: bool,
    /// The state that the steps keep.
    pub data: Map<String, Value>,
    /// What the current step last reported.
    pub progress: Option<String>,
    /// Why the last run stopped.
    pub error: Option<String>,
    /// The operator who planned it.
    pub planned_by: String,
    /// The operator who approved it.
    pub approved_by: Option<String>,
    /// The fencing token, which [`CutoverStore::claim`] increments.
    pub run: i64,
    /// Whether appends are frozen by this cutover, rather than by an operator. Maintained by the store.
    pub frozen: bool,
    /// How long its last freeze lasted, by the database's clock. Maintained by the store.
    pub freeze_millis: Option<u64>,
    /// The time since a runner last saved its progress. Maintained by the store.
    pub idle_seconds: u64,
    /// Whether a process holds the runner lock. Maintained by the store.
    pub runner_alive: bool,
}

/// A step as the plan shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PlannedStep {
    /// The step's name.
    pub name: String,
    /// What it does.
    pub description: String,
    /// Whether an abort is impossible after it.
    pub point_of_no_return: bool,
}

/// Identifies the current runner. A store MUST reject a change that carries an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The cutover.
    pub id: i64,
    /// Its fencing token.
    pub run: i64,
}

/// Why a store rejects an operator's change to the epoch or the freeze: it would corrupt or bypass a cutover. It is the
/// cause of a [`StoreError::Unavailable`], since the change may be possible later.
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

    /// Invalidates earlier tickets and returns the unfinished cutover, if there is one. MUST wait for a transaction
    /// that is committing the cutover.
    async fn claim(&self) -> Result<Option<Cutover>, StoreError>;

    /// Records a new cutover with its audit entry. A cutover that it supersedes ends in the same transaction, and
    /// passes on its freeze.
    async fn insert(
        &self,
        cutover: &Cutover,
        supersedes: Option<Ticket>,
        entry: &AuditEntry,
    ) -> Result<(), StoreError>;

    /// Saves the progress with its audit entry, and returns the stored cutover. MUST NOT clear `committed`.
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

    /// Freezes appends. Fails with [`StoreError::Unavailable`] if a transaction that has appended is open for longer than
    /// `wait`.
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
    pub fn next_step(&self) -> Option<&PlannedStep> {
        self.steps.get(self.done)
    }

    /// Whether it is partly done or undone, and no process is running it.
    pub fn is_stalled(&self) -> bool {
        self.state.is_in_progress() && !self.runner_alive
    }

    pub(super) fn audit(&self, action: &ActionContext, act: &str, details: &Value) -> AuditEntry {
        action.entry(act, &format!("cutover-{}", self.id), details)
    }
}

mod state {
    use domain_core::cutover::CutoverState;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(state: &CutoverState, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(state.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<CutoverState, D::Error> {
        let name = String::deserialize(from)?;
        CutoverState::from_name(&name)
            .ok_or_else(|| D::Error::custom(format!("unknown cutover state {name}")))
    }
}
