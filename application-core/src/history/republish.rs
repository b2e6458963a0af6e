//! Authorizes the preview and status of a republish, the bulk action that sends delivered events
//! again.
//!
//! `submit` checks an `Action`'s requirements, and calls it at most once per idempotency key `id`.
//! A `Denial` is a failed authorization or lookup, and a refusal is the store's rejection.
//!
//! Invariant: the filter is narrowed to the principal's destinations and tenants before it is
//! stored.

use super::History;
use crate::history::ports::republish::{RepublishRefusal, RepublishSelection, RepublishStatus};
use crate::operator::access::{may_read, within_reach};
use crate::operator::action::{Action, Requirements, submit};
use crate::operator::ports::{ActionContext, ActionOutcome, BulkStatus};
use crate::operator::{Denial, Justification, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use std::collections::BTreeMap;

impl History {
    /// Previews a republish as the bulk action `id`. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`], which is [`Denial::Unknown`] if the store cannot republish; inside, why the
    /// selection was rejected.
    pub async fn preview_republish(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        mut selection: RepublishSelection,
    ) -> Result<Result<ActionOutcome, RepublishRefusal>, Denial> {
        selection.filter.events = within_reach(principal, selection.filter.events);
        submit(self, principal, id, justification, &selection).await
    }

    /// The details of those bulk actions that are republishes, by id.
    pub async fn republish_statuses(
        &self,
        principal: &Principal,
        bulks: &[BulkStatus],
    ) -> Result<BTreeMap<String, RepublishStatus>, Denial> {
        may_read(principal)?;
        let ids: Vec<_> = bulks.iter().map(|bulk| bulk.id.as_str()).collect();
        match self.republisher.as_deref() {
            Some(republisher) => Ok(republisher.statuses(&ids).await?),
            None => Ok(BTreeMap::new()),
        }
    }
}

#[async_trait::async_trait]
impl Action for RepublishSelection {
    type UseCases = History;
    type Refusal = RepublishRefusal;

    /// The audit entry's action and subject.
    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (Self::ACTION.to_owned(), id.to_string())
    }

    async fn requirements(&self, _: &History, _: &Principal) -> Result<Requirements, Denial> {
        Ok(Requirements::of_permissions(&[Permission::Read, Permission::Dispose]))
    }

    async fn call(
        &self,
        history: &History,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        let republisher = history.republisher.as_deref().ok_or(Denial::Unknown)?;
        Ok(republisher.preview(id, context, self).await?)
    }
}
