//! Lists scheduled events.

use super::access::{may_read, narrowed};
use super::ports::scheduled::{ScheduleFilter, SchedulePage};
use super::{Denial, Operators, Principal};

impl Operators {
    /// The matching scheduled events of the principal's destinations and tenants.
    ///
    /// # Errors
    /// [`Denial`].
    #[doc(hidden)]
    pub async fn scheduled_events(
        &self,
        who: &Principal,
        mut filter: ScheduleFilter,
        limit: u32,
    ) -> Result<SchedulePage, Denial> {
        may_read(who)?;
        filter.destinations = narrowed(&who.destinations, None)
            .map(|all| all.iter().map(ToString::to_string).collect());
        filter.tenants = narrowed(&who.tenants, None)
            .map(|all| all.iter().map(|one| one.as_str().to_owned()).collect());
        Ok(match self.view.schedule() {
            Some(schedule) => schedule.find(&filter, limit).await?,
            None => SchedulePage::default(),
        })
    }
}
