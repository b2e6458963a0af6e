//! Counts the failed events that a principal with limited roles can list. The store's own counts
//! cover every destination and tenant.

use super::ports::{EventSummary, Filter, OutboxStatus};
use super::{Denial, Operators, Principal};
use domain_core::delivery::State;
use domain_core::severity::code;

/// The number of events at which counting stops.
const COUNTED: usize = 10_000;
const PAGE: u32 = 1_000;

impl Operators {
    /// Replaces the status's counts of failed events and blocked aggregates with those of the
    /// principal. Returns its events that need an operator.
    pub(crate) async fn count_visible_failures(
        &self,
        who: &Principal,
        status: &mut OutboxStatus,
    ) -> Result<Vec<EventSummary>, Denial> {
        let mut events = Vec::new();
        let mut cursor = Some(0);
        while let Some(after) = cursor.filter(|_| events.len() < COUNTED) {
            let page = self.events(who, Filter::default(), after, PAGE).await?;
            events.extend(page.events);
            cursor = page.next;
        }

        let count = |state| events.iter().filter(|it| it.delivery.state == state).count() as u64;
        status.exhausted = count(State::Exhausted);
        status.held = count(State::Hold);
        status.aggregates =
            self.blocked_aggregates(who, 0, EventSummary::COUNTED).await?.events.len() as u64;
        Ok(events)
    }
}

/// Whether a finding with this code counts the events or tables of all destinations together.
pub fn mixes_destinations(code: &str) -> bool {
    matches!(code, code::TROUBLE | code::UNVERIFIED_EVENTS)
        || code.starts_with("BACKLOG_")
        || code.starts_with("ADOPTION_")
}
