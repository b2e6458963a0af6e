//! Sights: what a principal may see, and how much of it.

use super::{Denial, Operators, Principal, Reach, authorize};
use crate::inbox::ports::ReplayStatus;
use crate::operator::ports::{
    AuditFilter, BulkStatus, EventDetails, EventHistory, Fence, Filter, Groups, HeldRecord, Hold,
    Minute, OutboxStatus, Page,
};
use domain_core::audit::AuditRow;
use domain_core::identity::{CommandId, EventId};
use domain_core::permission::Permission;

impl Operators {
    /// Everything about one event.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn seen(&self, who: &Principal, event_id: &EventId) -> Result<EventDetails, Denial> {
        if !who.may(Permission::Read) {
            return Err(Denial::Unknown);
        }
        let story = self.view.story(event_id).await?;
        let reached = |story: &EventDetails| {
            who.destinations.covers(&story.destination) && who.tenants.covers(&story.tenant)
        };
        story.filter(reached).ok_or(Denial::Unknown)
    }

    /// Everything about one event, and what happened to it.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn told(
        &self,
        who: &Principal,
        event_id: &EventId,
    ) -> Result<(EventDetails, EventHistory), Denial> {
        let story = self.seen(who, event_id).await?;
        Ok((story, self.view.history(event_id).await?))
    }

    /// Events that are or were in trouble, among those that the principal may see.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn events(
        &self,
        who: &Principal,
        filter: Filter,
        after: i64,
        limit: u32,
    ) -> Result<Page, Denial> {
        may_read(who)?;
        let filter = within_reach(who, filter);
        Ok(self.view.events(&filter, after, limit).await?)
    }

    /// The first event of each ordering scope that stands still, as far as the principal may see them.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn scopes(&self, who: &Principal, after: i64, limit: u32) -> Result<Page, Denial> {
        may_read(who)?;
        let destinations = narrowed(&who.destinations, None);
        let tenants = narrowed(&who.tenants, None);
        let scopes = self
            .view
            .scopes(destinations.as_deref(), tenants.as_deref(), after, limit);
        Ok(scopes.await?)
    }

    /// What events in trouble have in common, among those that the principal may see.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn causes(&self, who: &Principal) -> Result<Groups, Denial> {
        may_read(who)?;
        let destinations = narrowed(&who.destinations, None);
        let tenants = narrowed(&who.tenants, None);
        let groups = self
            .view
            .groups(destinations.as_deref(), tenants.as_deref());
        Ok(groups.await?)
    }

    /// How far a selection is, and which events it was made of.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one that reaches beyond what the principal may see.
    pub async fn bulk(&self, who: &Principal, bulk: &CommandId) -> Result<BulkStatus, Denial> {
        if !who.may(Permission::Read) {
            return Err(Denial::Unknown);
        }
        let standing = self.view.bulk(bulk).await?;
        let standing = standing.filter(|bulk| reaches(who, bulk));
        standing.ok_or(Denial::Unknown)
    }

    /// The last selections that the principal may see, latest first.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn bulks(&self, who: &Principal) -> Result<Vec<BulkStatus>, Denial> {
        may_read(who)?;
        let mut bulks = self.view.bulks(BulkStatus::LISTED).await?;
        bulks.retain(|bulk| reaches(who, bulk));
        Ok(bulks)
    }

    /// What was done, and what was denied.
    ///
    /// # Errors
    /// [`Denial`]; the audit is not for whoever is limited to a part of the outbox.
    pub async fn audit(
        &self,
        who: &Principal,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, Denial> {
        authorize(who, !who.is_limited(), &[Permission::Audit])?;
        Ok(self.view.audit(filter, from, limit).await?)
    }

    /// How the outbox stands as a whole, with the fences that the principal may know of.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn standing(&self, who: &Principal, enough: u64) -> Result<OutboxStatus, Denial> {
        may_read(who)?;
        let mut standing = self.view.outbox(enough).await?;
        standing.fences.retain(|fence| match fence {
            Fence::Everything => true,
            Fence::Destination(destination) => who.destinations.covers(destination),
            // A record key does not tell whose it is.
            Fence::Scope(_) => !who.is_limited(),
        });
        Ok(standing)
    }

    /// What was sent in the last minutes, of the whole outbox.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn minutes(&self, who: &Principal) -> Result<[Minute; Minute::TOLD], Denial> {
        may_read(who)?;
        Ok(self.view.minutes().await?)
    }

    /// What consumers hold, longest first, or one of these records.
    ///
    /// # Errors
    /// [`Denial::Beyond`] for whoever is limited: a topic's records belong to all its destinations and tenants.
    pub async fn held(
        &self,
        who: &Principal,
        only: Option<&HeldRecord>,
        limit: u32,
    ) -> Result<Vec<Hold>, Denial> {
        authorize(who, !who.is_limited(), &[Permission::Read])?;
        Ok(self.view.holds(only, limit).await?)
    }

    /// Replays, the latest first, or one of them.
    ///
    /// # Errors
    /// [`Denial::Beyond`] for whoever is limited, as for what is held.
    pub async fn replays(
        &self,
        who: &Principal,
        only: Option<&CommandId>,
        limit: u32,
    ) -> Result<Vec<ReplayStatus>, Denial> {
        authorize(who, !who.is_limited(), &[Permission::Read])?;
        Ok(self.view.replays(only, limit).await?)
    }
}

pub(crate) fn may_read(who: &Principal) -> Result<(), Denial> {
    authorize(who, true, &[Permission::Read])
}

/// Whether nothing of a selection is beyond the principal's reach.
fn reaches(who: &Principal, bulk: &BulkStatus) -> bool {
    who.destinations.holds(bulk.filter.destinations.as_deref())
        && who.tenants.holds(bulk.filter.tenants.as_deref())
}

/// The events that are asked for, as far as the principal may see them.
pub(crate) fn within_reach(who: &Principal, filter: Filter) -> Filter {
    Filter {
        destinations: narrowed(&who.destinations, filter.destinations),
        tenants: narrowed(&who.tenants, filter.tenants),
        ..filter
    }
}

/// What is asked for, as far as it is within reach.
pub(crate) fn narrowed<T: Ord + Clone>(reach: &Reach<T>, wanted: Option<Vec<T>>) -> Option<Vec<T>> {
    match (reach, wanted) {
        (Reach::All, wanted) => wanted,
        (Reach::Only(some), None) => Some(some.iter().cloned().collect()),
        (reach, Some(mut wanted)) => {
            wanted.retain(|one| reach.covers(one));
            Some(wanted)
        }
    }
}
