//! Counts the failed events that a principal (an authenticated operator) can list if its roles are
//! limited to some destinations or tenants. The store's own counts cover all of them.

use super::ports::{EventSummary, Filter, OutboxStatus};
use super::{Denial, Operators, Principal};
use domain_core::delivery::State;
use domain_core::severity::code;

/// The number of events at which counting stops.
const MAX_COUNTED_EVENTS: usize = 10_000;
const PAGE: u32 = 1_000;
/// The cursor of a list's first page. Every event's position is after it.
const START: i64 = 0;

impl Operators {
    /// Replaces the status's counts of failed events and blocked aggregates with those of the
    /// principal. Returns its events that need an operator.
    pub(crate) async fn count_visible_failures(
        &self,
        principal: &Principal,
        status: &mut OutboxStatus,
    ) -> Result<Vec<EventSummary>, Denial> {
        let mut events = Vec::new();
        let mut cursor = Some(START);
        while let Some(after) = cursor.filter(|_| events.len() < MAX_COUNTED_EVENTS) {
            let page = self.events(principal, Filter::default(), after, PAGE).await?;
            events.extend(page.events);
            cursor = page.next;
        }

        let count =
            |state| events.iter().filter(|event| event.delivery.state == state).count() as u64;
        status.exhausted = count(State::Exhausted);
        status.held = count(State::Hold);

        // The list has one event for each blocked aggregate.
        let blocked = self.blocked_aggregates(principal, START, EventSummary::COUNTED).await?;
        status.aggregates = blocked.events.len() as u64;
        Ok(events)
    }
}

/// Whether a health finding with this code counts the events or tables of all destinations.
/// `TROUBLE` reports failed events, and the `ADOPTION_` codes concern applications' own outbox
/// tables.
pub fn mixes_destinations(code: &str) -> bool {
    matches!(code, code::TROUBLE | code::UNVERIFIED_EVENTS)
        || code.starts_with("BACKLOG_")
        || code.starts_with("ADOPTION_")
}
