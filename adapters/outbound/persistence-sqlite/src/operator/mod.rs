//! Operator actions and queries. [`execute`] holds the rules; these modules hold the statements.
//!
//! Invariant: a transaction holds SQLite's only write lock from its start, so no other locks are
//! needed.

pub(crate) mod audit;
mod bulk;
mod dispose;
mod gate;
mod holds;
mod retention;
mod view;

use crate::SqliteStore;
use crate::columns::Statement;
use crate::commands;
use crate::errors::{Fault, Result, is_busy};
use crate::store::{LOCK_TIMEOUT, commit};
use application_core::operator::actions::Invocation;
use application_core::operator::actions::Rejection;
use application_core::operator::execute;
use application_core::operator::ports::RetentionStep;
use application_core::operator::ports::export::ExportPage;
use application_core::operator::ports::identity::OperatorIdentity;
use application_core::operator::ports::listed::ListedSelection;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, CommandTransaction, OperatorAction, OperatorStore, Refusal,
    Retention,
};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::command::{Command, Receipt, UpdateKind};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, EventId};
use sqlx::{Connection as _, SqliteConnection};
use std::time::Duration;

#[async_trait::async_trait]
impl OperatorStore for SqliteStore {
    async fn perform(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &OperatorAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        Ok(perform(self, id, context, action).await?)
    }

    /// Processes up to `most` items of a running bulk action, and returns their number.
    async fn advance(&self, most: u32) -> Result<u32, StoreError> {
        let mut tx = self.begin().await?;
        let processed = execute::advance_bulk(&mut Tx(&mut tx), most).await?;
        commit(tx).await?;
        Ok(processed)
    }

    /// A file has no replicas, and the process remembers its own sign-outs.
    async fn end_session(&self, _: Sha256Digest, _: Duration) -> Result<(), StoreError> {
        Ok(())
    }

    async fn has_session_ended(&self, _: Sha256Digest) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn note(&self, entry: &AuditEntry) -> Result<(), StoreError> {
        let mut tx = self.begin().await?;
        audit::write(&mut tx, entry.clone()).await?;
        Ok(commit(tx).await?)
    }

    /// An event's stored envelope. The access is audited with `entry`, if the event exists.
    async fn document(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut tx = self.begin().await?;
        let read = "SELECT envelope_bytes FROM outbox_event WHERE event_id = $1";
        let read = sqlx::query_scalar(read).bind(event_id.as_str());
        let document = read.fetch_optional(&mut *tx).await.map_err(Fault::from)?;
        if document.is_some() {
            audit::write(&mut tx, entry.clone()).await?;
            commit(tx).await?;
        }
        Ok(document)
    }

    async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError> {
        let removed = retention::remove_old(self, retention).await?;
        Ok(RetentionStep { removed, more: removed >= u64::from(retention.limit) })
    }

    async fn select_listed(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This store cannot create a bulk action from a list. Act on one item at a time, or on all that match a filter.";
        Ok(Err(Rejection::NotAllowed(message.to_owned())))
    }

    /// This store keeps no operator identities, so it never finds two names to be one person.
    async fn record_identity(&self, _: &OperatorIdentity) -> Result<(), StoreError> {
        Ok(())
    }

    async fn share_identity(&self, _: &str, _: &str) -> Result<bool, StoreError> {
        Ok(false)
    }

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

    async fn invoke(
        &self,
        _: &CommandId,
        _: &ActionContext,
        _: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let message = "This action needs the PostgreSQL store.";
        Ok(Err(Rejection::NotFound(message.to_owned())))
    }
}

/// Applies an action once per command id, and commits it unless it is refused or repeated.
async fn perform(
    store: &SqliteStore,
    id: &CommandId,
    context: &ActionContext,
    action: &OperatorAction,
) -> Result<Result<ActionOutcome, Refusal>> {
    // An open transaction that has appended holds the write lock, so BEGIN waits for it.
    // Freezing appends and changing the publisher have their own limit for that wait.
    let wait = match action {
        OperatorAction::Admission { wait, .. } | OperatorAction::Epoch { wait, .. } => *wait,
        _ => LOCK_TIMEOUT,
    };

    let mut connection = store.connect(wait).await?;
    let mut tx = match connection.begin_with("BEGIN IMMEDIATE").await {
        Err(error) if is_busy(&error) => return Ok(Err(Refusal::Busy)),
        begun => begun?,
    };
    let command = action.command(id, context);
    let receipt = Some(commands::admit(&mut tx, &command).await?);
    let subject = action.subject(id);
    let result =
        execute::apply_once(&mut Tx(&mut tx), &command, receipt, context, &subject, action).await?;
    if execute::should_commit(&result) {
        commit(tx).await?;
    }
    Ok(result)
}

/// A connection inside a transaction.
struct Tx<'c>(&'c mut SqliteConnection);

impl Tx<'_> {
    /// Runs a statement and returns how many rows it changed.
    async fn change(&mut self, query: Statement<'_>) -> sqlx::Result<u64> {
        Ok(query.execute(&mut *self.0).await?.rows_affected())
    }
}

#[async_trait::async_trait]
impl CommandTransaction for Tx<'_> {
    type Error = Fault;

    async fn admit(&mut self, command: &Command) -> Result<Receipt> {
        commands::admit(self.0, command).await
    }

    async fn saved_outcome(&mut self, id: &CommandId) -> Result<Option<String>> {
        Ok(commands::outcome(&mut *self.0, id).await?.map(|outcome| outcome.data))
    }

    async fn complete(&mut self, command: &Command, outcome: &str) -> Result<()> {
        let kind = UpdateKind::Completed;
        commands::append(self.0, &command.session, &command.id, kind, None, outcome).await?;
        Ok(())
    }

    async fn audit(&mut self, entry: AuditEntry) -> Result<()> {
        audit::write(self.0, entry).await
    }

    async fn has_editable_schemas(&mut self) -> Result<bool, Self::Error> {
        Ok(false)
    }
}
