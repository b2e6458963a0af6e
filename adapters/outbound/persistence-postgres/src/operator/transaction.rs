//! The transaction in which an operator action is deduplicated, applied and audited.

use super::audit;
use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::sessions::commands;
use crate::store::Tx;
use application_core::operator::execute::{Effect, apply_once};
use application_core::operator::ports::{ActionContext, ActionOutcome, CommandTransaction};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::command::{Command, Receipt, UpdateKind};
use domain_core::identity::CommandId;
use std::time::Duration;

/// Extra time for an action that changes many rows, such as the preview of a bulk action with a
/// million items.
pub(crate) const SELECTING: Duration = Duration::from_secs(20);

impl PostgresStore {
    /// Runs an action in a transaction of its own, which may take `extra` time beyond the store's
    /// deadline.
    pub(crate) async fn run_action<E: Effect<Tx>>(
        &self,
        extra: Duration,
        command: &Command,
        context: &ActionContext,
        subject: &str,
        effect: &E,
    ) -> Result<Result<ActionOutcome, E::Refusal>, StoreError> {
        self.run_for(self.deadline + extra, async |mut tx| {
            // A repeated request takes no locks.
            let known = commands::known(&mut tx, command).await?;
            let result = apply_once(&mut tx, command, known, context, subject, effect).await?;
            finish(tx, result).await
        })
        .await
    }
}

/// Commits an action that was applied, and rolls back one that was rejected or a duplicate.
pub(super) async fn finish<R>(
    tx: Tx,
    result: Result<ActionOutcome, R>,
) -> Result<Result<ActionOutcome, R>> {
    match &result {
        Ok(outcome) if !outcome.again => tx.commit().await?,
        _ => tx.rollback().await?,
    }
    Ok(result)
}

#[async_trait::async_trait]
impl CommandTransaction for Tx {
    type Error = Fault;

    async fn admit(&mut self, command: &Command) -> Result<Receipt> {
        commands::admit(self, command).await
    }

    async fn has_editable_schemas(&mut self) -> Result<bool> {
        crate::development::is_marked(self).await
    }

    async fn saved_outcome(&mut self, id: &CommandId) -> Result<Option<String>> {
        Ok(commands::outcome(self, id).await?.map(|outcome| outcome.data))
    }

    async fn complete(&mut self, command: &Command, outcome: &str) -> Result<()> {
        let kind = UpdateKind::Completed;
        commands::append(self, &command.session, &command.id, kind, None, outcome).await?;
        Ok(())
    }

    async fn audit(&mut self, entry: AuditEntry) -> Result<()> {
        audit::write(self, &entry).await
    }
}
