//! The store's port for operator actions.
//!
//! Invariant: an action, its audit entry and its outcome are one transaction. An in-flight batch is
//! never overridden, and an action on an event names the generation and row version that the
//! operator saw.

use super::export::ExportPage;
use super::identity::OperatorIdentity;
use super::listed::ListedSelection;
use super::{ActionContext, ActionOutcome, OperatorAction, Refusal};
use crate::operator::actions::{Invocation, Rejection};
use crate::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, EventId};
use std::time::Duration;

/// Which events retention may delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Events that were appended and resolved longer ago than this.
    pub older_than: Duration,
    /// Maximum events per call.
    pub limit: u32,
}

/// Operator actions, which a store can implement with [`crate::operator::execute`].
/// Each method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait OperatorStore: Send + Sync {
    /// Performs an action once per id. Repeating it changes nothing and returns the saved outcome.
    ///
    /// # Errors
    /// [`StoreError`]; inside, why the action was rejected.
    async fn perform(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &OperatorAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError>;

    /// Like [`perform`](Self::perform), for the preview of a bulk action on listed items. It MUST
    /// be rejected if an item is missing or has another version.
    async fn select_listed(
        &self,
        id: &CommandId,
        context: &ActionContext,
        selection: &ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError>;

    /// Processes up to `limit` items of a running bulk action, and returns how many. Concurrent
    /// calls and crashes are safe. A republish, whose events are cheaper, MAY process a multiple of
    /// `limit`.
    async fn advance(&self, limit: u32) -> Result<u32, StoreError>;

    /// Audits something other than an action, such as a denial, a new profile or a new secret.
    async fn note(&self, entry: &AuditEntry) -> Result<(), StoreError>;

    /// Records a sign-out from the console for the other replicas, until the session would have
    /// expired. `session` is a hash of its token.
    async fn end_session(
        &self,
        session: Sha256Digest,
        remaining: Duration,
    ) -> Result<(), StoreError>;

    /// Whether any replica has ended this session.
    async fn has_session_ended(&self, session: Sha256Digest) -> Result<bool, StoreError>;

    /// Saves the identity behind a name, for the two-person rule.
    async fn record_identity(&self, identity: &OperatorIdentity) -> Result<(), StoreError>;

    /// Whether the saved identities prove that two names belong to one person.
    async fn share_identity(&self, one: &str, other: &str) -> Result<bool, StoreError>;

    /// Audits the access and returns an event's envelope.
    /// Returns `None`, and audits nothing, if there is no such event.
    async fn document(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError>;

    /// Like [`document`](Self::document), for the events of a bulk action after a position. Each is
    /// audited with a copy of `entry` that has the event as its subject.
    async fn export_bulk(
        &self,
        id: &CommandId,
        after: i64,
        entry: &AuditEntry,
    ) -> Result<ExportPage, StoreError>;

    /// Deletes some old resolved events without a legal hold, oldest first. It may delete nothing
    /// and still have more to examine. Batches, attempts and audit rows stay. A bulk action that was
    /// not started within the period is cancelled.
    async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError>;

    /// Like [`perform`](Self::perform), for an action that `operator/actions/` describes.
    async fn invoke(
        &self,
        id: &CommandId,
        context: &ActionContext,
        invocation: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError>;
}

/// The result of [`OperatorStore::retention_step`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionStep {
    /// The events that were deleted.
    pub removed: u64,
    /// Whether another step is due at once.
    pub more: bool,
}
