//! The store's port for operator actions.
//!
//! Invariant: an action, its audit entry and its outcome are one transaction. An in-flight batch is
//! never overridden, and an action on an event names the generation and row version that the
//! operator saw.

use super::erasure::ErasureStore;
use super::export::ExportPage;
use super::identity::OperatorIdentity;
use super::listed::ListedSelection;
use super::reconciliation::ReconciliationStore;
use super::republish::Republisher;
use super::verification::VerificationReports;
use super::{ActionContext, ActionOutcome, OperatorAction, Refusal, SubscriptionAdmin};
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
    /// be rejected if an item is missing or has another version. The default suits a store that
    /// selects only by filter.
    async fn select_listed(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This store cannot create a bulk action from a list. Act on one item at a time, or on all that match a filter.";
        Ok(Err(Rejection::NotAllowed(message.to_owned())))
    }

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
    /// The default suits a store that compares only names.
    async fn record_identity(&self, _: &OperatorIdentity) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether the saved identities prove that two names belong to one person.
    async fn share_identity(&self, _: &str, _: &str) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Audits the access and returns an event's envelope.
    /// Returns `None`, and audits nothing, if there is no such event.
    async fn document(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError>;

    /// Like [`document`](Self::document), for the events of a bulk action after a position. Each is
    /// audited with a copy of `entry` that has the event as its subject. The default fails, because
    /// an empty page would mean that there is nothing to export.
    async fn export_bulk(
        &self,
        _: &CommandId,
        _: i64,
        _: &AuditEntry,
    ) -> Result<ExportPage, StoreError> {
        Err(StoreError::Refused {
            what: "this store cannot export the events of a bulk action; \
                   read their payloads one at a time"
                .to_owned(),
            unready: false,
        })
    }

    /// Deletes old resolved events without a legal hold, oldest first, and returns how many.
    /// Batches, attempts and audit rows stay. A bulk action that was not started within the period
    /// is cancelled.
    async fn remove_old(&self, retention: &Retention) -> Result<u64, StoreError>;

    /// One step of [`remove_old`](Self::remove_old).
    /// It may delete nothing and still have more to examine.
    async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError> {
        let removed = self.remove_old(retention).await?;
        let more = removed >= u64::from(retention.limit);
        Ok(RetentionStep { removed, more })
    }

    /// Like [`perform`](Self::perform), for an action that has a descriptor.
    /// The default suits a store that supports none.
    async fn invoke(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This action needs the PostgreSQL store.";
        Ok(Err(Rejection::NotFound(message.to_owned())))
    }

    /// Topic verifications, if this store supports them.
    fn verifications(&self) -> Option<&dyn VerificationReports> {
        None
    }

    /// Continuous reconciliation, if this store supports it.
    fn reconciliation(&self) -> Option<&dyn ReconciliationStore> {
        None
    }

    /// Erasures, if this store supports them.
    fn erasure_store(&self) -> Option<&dyn ErasureStore> {
        None
    }

    /// The preview and status of republishes, if this store can send delivered events again.
    fn republisher(&self) -> Option<&dyn Republisher> {
        None
    }

    /// The views and actions for subscriptions, if this store tracks them.
    fn subscription_admin(&self) -> Option<&dyn SubscriptionAdmin> {
        None
    }
}

/// The result of [`OperatorStore::retention_step`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionStep {
    /// The events that were deleted.
    pub removed: u64,
    /// Whether another step is due at once.
    pub more: bool,
}
