//! The transaction in which an operator action is deduplicated, applied and audited.

use super::{audit, gate};
use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::sessions::commands;
use crate::store::Tx;
use application_core::operator::execute::{Effect, apply_once, should_commit};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, CommandTransaction, Refusal,
};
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
        let append_wait = effect.append_wait();
        self.run_for(self.deadline + extra + append_wait.unwrap_or_default(), async |mut tx| {
            // A repeated request takes no locks.
            let mut known = commands::known(&mut tx, command).await?;

            if let (None, Some(mut wait)) = (known, append_wait) {
                // `Busy` would be wrong while a duplicate may still commit.
                // Waiting for it uses up the timeout.
                if gate::await_duplicate(&mut tx, &command.id).await? {
                    wait = Duration::ZERO;
                    known = commands::known(&mut tx, command).await?;
                }
                if known.is_none() && !gate::block_appends(&mut tx, wait).await? {
                    return Ok(Err(Refusal::Busy.into()));
                }
            }

            let result = apply_once(&mut tx, command, known, context, subject, effect).await?;
            if should_commit(&result) {
                tx.commit().await?;
            } else {
                tx.rollback().await?;
            }
            Ok(result)
        })
        .await
    }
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
