//! Finds scheduled events, which enter the outbox at a later time. A *principal* (an authenticated
//! operator) sees only those of its own destinations and tenants.

use super::access::{may_read, narrowed};
use super::ports::scheduled::{ScheduleFilter, SchedulePage, ScheduledEvent};
use super::{Denial, Operators, Principal};
use domain_core::identity::EventId;

impl Operators {
    /// The matching scheduled events of the principal's destinations and tenants.
    pub async fn scheduled_events(
        &self,
        principal: &Principal,
        mut filter: ScheduleFilter,
        limit: u32,
    ) -> Result<SchedulePage, Denial> {
        may_read(principal)?;

        // Without requested values, `narrowed` lists all that the principal may see, and is `None`
        // if there is no restriction.
        filter.destinations = narrowed(&principal.destinations, None)
            .map(|all| all.iter().map(ToString::to_string).collect());
        filter.tenants = narrowed(&principal.tenants, None)
            .map(|all| all.iter().map(|name| name.as_str().to_owned()).collect());
        Ok(match self.schedule.as_deref() {
            Some(schedule) => schedule.find(&filter, limit).await?,
            None => SchedulePage::default(),
        })
    }

    /// A scheduled event.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn scheduled_event(
        &self,
        principal: &Principal,
        event_id: &EventId,
    ) -> Result<ScheduledEvent, Denial> {
        let filter =
            ScheduleFilter { event: Some(event_id.to_string()), ..ScheduleFilter::default() };
        let mut found = self.scheduled_events(principal, filter, 1).await?;
        found.events.pop().ok_or(Denial::Unknown)
    }
}
