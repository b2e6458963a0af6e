//! Operators' read-only queries. Each is limited to the permissions, destinations and tenants of
//! the *principal*, the authenticated operator. `narrowed(…, None)` lists all that the principal
//! may see, and is `None` if there is no restriction.

use super::access::{authorize, may_read, may_read_all, narrowed, within_reach};
use super::{Denial, Operators, Principal, Reach};
use crate::inbox::ports::ReplayStatus;
use crate::operator::ports::failures::FailingField;
use crate::operator::ports::notes::EventNotes;
use crate::operator::ports::{
    AuditFilter, BulkStatus, EventDetails, EventHistory, Filter, Group, Groups, HeldRecord, Hold,
    Minute, Page,
};
use domain_core::audit::AuditRow;
use domain_core::failure::FailureClass;
use domain_core::identity::{CommandId, EventId};
use domain_core::permission::Permission;

impl Operators {
    /// An event's details.
    ///
    /// # Errors
    /// [`Denial::Unknown`] if the event does not exist, or is outside the principal's destinations
    /// and tenants.
    pub async fn seen(
        &self,
        principal: &Principal,
        event_id: &EventId,
    ) -> Result<EventDetails, Denial> {
        may_read(principal)?;
        self.event_in_reach(principal, event_id).await
    }

    /// Like [`Self::seen`], for a caller that has checked a permission itself.
    pub(super) async fn event_in_reach(
        &self,
        principal: &Principal,
        event_id: &EventId,
    ) -> Result<EventDetails, Denial> {
        let event = self.view.event_details(event_id).await?;
        let visible = |event: &EventDetails| {
            principal.destinations.covers(&event.destination)
                && principal.tenants.covers(&event.tenant)
        };
        event.filter(visible).ok_or(Denial::Unknown)
    }

    /// An event's details and its delivery history.
    ///
    /// # Errors
    /// [`Denial::Unknown`] if the event does not exist, or the principal may not see it.
    pub async fn event_with_history(
        &self,
        principal: &Principal,
        event_id: &EventId,
    ) -> Result<(EventDetails, EventHistory), Denial> {
        let event = self.seen(principal, event_id).await?;
        let mut history = self.view.history(event_id).await?;

        // Tenants share batches, and may share a record key.
        if principal.tenants != Reach::All {
            history.attempts.retain(|attempt| !attempt.end.may_blame_another_event());
            if let Some(blocker) = &history.waits_for {
                let blocker = self.view.event_details(blocker).await?;
                let is_own = blocker.is_some_and(|event| principal.tenants.covers(&event.tenant));
                history.waits_for.take_if(|_| !is_own);
            }
        }
        Ok((event, history))
    }

    /// The legal hold and the failures of an event from [`Self::seen`].
    pub async fn notes(
        &self,
        principal: &Principal,
        event: &EventDetails,
    ) -> Result<EventNotes, Denial> {
        let in_reach = principal.destinations.covers(&event.destination)
            && principal.tenants.covers(&event.tenant);
        authorize(principal, in_reach, &[Permission::Read])?;
        Ok(self.view.notes(event.position).await?)
    }

    /// A page of the failed and resolved events that match the filter and that the principal may
    /// see.
    pub async fn events(
        &self,
        principal: &Principal,
        filter: Filter,
        after: i64,
        limit: u32,
    ) -> Result<Page, Denial> {
        may_read(principal)?;
        let filter = within_reach(principal, filter);
        Ok(self.view.events(&filter, after, limit).await?)
    }

    /// The first event of each blocked or paused aggregate that the principal may see.
    pub async fn blocked_aggregates(
        &self,
        principal: &Principal,
        after: i64,
        limit: u32,
    ) -> Result<Page, Denial> {
        may_read(principal)?;
        let destinations = narrowed(&principal.destinations, None);
        let tenants = narrowed(&principal.tenants, None);
        let aggregates =
            self.view.blocked_aggregates(destinations.as_deref(), tenants.as_deref(), after, limit);
        Ok(aggregates.await?)
    }

    /// The failed events that the principal may see, grouped by cause.
    pub async fn causes(&self, principal: &Principal) -> Result<Groups, Denial> {
        may_read(principal)?;
        let destinations = narrowed(&principal.destinations, None);
        let tenants = narrowed(&principal.tenants, None);
        let groups = self.view.groups(destinations.as_deref(), tenants.as_deref());
        Ok(groups.await?)
    }

    /// The failing fields of a group from [`Self::causes`].
    pub async fn failing_fields(
        &self,
        principal: &Principal,
        group: &Group,
    ) -> Result<Vec<FailingField>, Denial> {
        authorize(
            principal,
            principal.destinations.covers(&group.destination),
            &[Permission::Read],
        )?;
        if group.class != Some(FailureClass::InvalidPayload) {
            return Ok(Vec::new());
        }
        let tenants = narrowed(&principal.tenants, None);
        let fields =
            self.view.failing_fields(&group.destination, &group.contract, tenants.as_deref());
        Ok(fields.await?)
    }

    /// A bulk action's filter and progress.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one whose filter covers destinations or tenants outside the
    /// principal's roles.
    pub async fn bulk(
        &self,
        principal: &Principal,
        bulk: &CommandId,
    ) -> Result<BulkStatus, Denial> {
        may_read(principal)?;
        let status = self.view.bulk(bulk).await?.filter(|bulk| is_visible(principal, bulk));
        status.ok_or(Denial::Unknown)
    }

    /// The latest bulk actions that the principal may see, newest first.
    pub async fn bulks(&self, principal: &Principal) -> Result<Vec<BulkStatus>, Denial> {
        may_read(principal)?;
        let destinations = narrowed(&principal.destinations, None);
        let tenants = narrowed(&principal.tenants, None);
        let bulks =
            self.view.bulks(destinations.as_deref(), tenants.as_deref(), BulkStatus::LISTED);
        Ok(bulks.await?)
    }

    /// A page of the audit log.
    ///
    /// # Errors
    /// [`Denial`]; a principal limited to some destinations or tenants cannot read the log.
    pub async fn audit(
        &self,
        principal: &Principal,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, Denial> {
        authorize(principal, !principal.is_limited(), &[Permission::Audit])?;
        Ok(self.view.audit(filter, from, limit).await?)
    }

    /// The whole outbox's recent throughput, per minute.
    ///
    /// # Errors
    /// [`Denial::Beyond`] for a limited principal, because it mixes destinations and tenants.
    pub async fn minutes(
        &self,
        principal: &Principal,
    ) -> Result<[Minute; Minute::REPORTED], Denial> {
        may_read_all(principal)?;
        Ok(self.view.minutes().await?)
    }

    /// Consumers' held records, oldest first, or only the given one.
    ///
    /// # Errors
    /// [`Denial::Beyond`] for a limited principal, because a topic mixes destinations and tenants.
    pub async fn held(
        &self,
        principal: &Principal,
        only: Option<&HeldRecord>,
        limit: u32,
    ) -> Result<Vec<Hold>, Denial> {
        may_read_all(principal)?;
        Ok(self.view.holds(only, limit).await?)
    }

    /// Replays, newest first, or only the given one.
    ///
    /// # Errors
    /// [`Denial::Beyond`] for a limited principal, as for [`Self::held`].
    pub async fn replays(
        &self,
        principal: &Principal,
        only: Option<&CommandId>,
        limit: u32,
    ) -> Result<Vec<ReplayStatus>, Denial> {
        may_read_all(principal)?;
        Ok(self.view.replays(only, limit).await?)
    }
}

/// Whether a bulk action's filter is within the principal's destinations and tenants.
fn is_visible(principal: &Principal, bulk: &BulkStatus) -> bool {
    principal.destinations.holds(bulk.filter.destinations.as_deref())
        && principal.tenants.holds(bulk.filter.tenants.as_deref())
}
