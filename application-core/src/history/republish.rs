//! Authorizes the preview and status of a republish.
//!
//! Invariant: the filter is narrowed to the principal's destinations and tenants before it is
//! stored.

use super::History;
use crate::history::ports::republish::{RepublishRefusal, RepublishSelection, RepublishStatus};
use crate::operator::access::{may_read, within_reach};
use crate::operator::action::{Action, Requirements};
use crate::operator::ports::{ActionContext, ActionOutcome, BulkStatus};
use crate::operator::{Denial, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use std::collections::BTreeMap;

impl History {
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

    fn narrow(&mut self, principal: &Principal) {
        self.filter.events = within_reach(principal, std::mem::take(&mut self.filter.events));
    }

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
