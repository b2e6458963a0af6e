//! Authorization of republishing.
//!
//! Invariant: the filter is narrowed to the principal's destinations and tenants before it is stored.

use crate::history::ports::republish::{RepublishRefusal, RepublishSelection, RepublishStatus};
use crate::operator::ports::{ActionOutcome, BulkStatus};
use crate::operator::queries::{may_read, within_reach};
use crate::operator::{Denial, Justification, Operators, Principal, authorize};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use std::collections::BTreeMap;

impl Operators {
    /// Previews a republish as the bulk action `id`. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`], which is [`Denial::Unknown`] if the store cannot republish; inside, why the selection was rejected.
    pub async fn preview_republish(
        &self,
        who: &Principal,
        id: &CommandId,
        why: Justification,
        mut selection: RepublishSelection,
    ) -> Result<Result<ActionOutcome, RepublishRefusal>, Denial> {
        let allowed = authorize(who, true, &[Permission::Read, Permission::Dispose]);
        self.noted(who, RepublishSelection::ACTION, id.as_str(), allowed)
            .await?;
        selection.filter.events = within_reach(who, selection.filter.events);
        let republisher = self.store.republisher().ok_or(Denial::Unknown)?;
        let context = why.of(who, Some(Permission::Dispose));
        Ok(republisher.preview(id, &context, &selection).await?)
    }

    /// The details of those bulk actions that are republishes, by id.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn republish_statuses(
        &self,
        who: &Principal,
        bulks: &[BulkStatus],
    ) -> Result<BTreeMap<String, RepublishStatus>, Denial> {
        may_read(who)?;
        let ids: Vec<_> = bulks.iter().map(|bulk| bulk.id.as_str()).collect();
        match self.store.republisher() {
            Some(republisher) => Ok(republisher.statuses(&ids).await?),
            None => Ok(BTreeMap::new()),
        }
    }
}
