//! Events that enter the outbox later. A *schedule key* is a name by which the application can
//! replace or cancel such an event.
//!
//! A page's cursor is `DUE~NUMBER`: the due time in microseconds and the number of its last event.

use crate::schema::query_parameters;
use crate::timestamp;
use application_core::operator::ports::scheduled::{ScheduleFilter, SchedulePage, ScheduledEvent};
use domain_core::instant::DatabaseInstant;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Selects scheduled events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ScheduledQuery {
    /// Only this event.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[A-Za-z0-9._:-]{1,96}$")]
    pub event: Option<String>,
    /// Only events with this schedule key: at most one for each tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 256)]
    pub schedule_key: Option<String>,
    /// Only this aggregate id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = r"^[^\x00-\x1f]+$", max_length = 256)]
    pub aggregate: Option<String>,
    /// Only this contract, in any version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[A-Za-z0-9._:-]{1,128}$")]
    pub contract: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}~[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of items. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A page of scheduled events, earliest first.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ScheduledList {
    /// The number of matches from this page onwards. Counting stops at 100,000.
    pub count: u64,
    /// The events.
    pub events: Vec<ScheduledLine>,
    /// Continues the list; null on the last page.
    pub next_cursor: Option<String>,
}

/// A scheduled event.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledLine {
    /// Its id.
    pub event_id: String,
    /// When it is due.
    pub due_at: String,
    /// `SCHEDULED`, `DUE`, `FAILED`, or `SUSPENDED` in a detached copy.
    pub state: String,
    /// Its contract and version, as `NAME.vN`.
    pub contract: String,
    /// Its aggregate's type and id, separated by a space.
    pub aggregate: String,
    /// Its tenant.
    pub tenant: Option<String>,
    /// Why it could not enter the outbox.
    pub failure: Option<String>,
    /// The key that it was scheduled under.
    pub schedule_key: Option<String>,
    /// Its destination.
    pub destination: Option<String>,
    /// The data classification declared by its contract.
    pub sensitivity: Option<String>,
    /// The database user that scheduled it.
    pub scheduled_by: Option<String>,
}

query_parameters!(ScheduledQuery);

impl From<ScheduledQuery> for ScheduleFilter {
    fn from(query: ScheduledQuery) -> Self {
        let mut filter = Self::default();
        filter.event = query.event;
        filter.aggregate = query.aggregate;
        filter.contract = query.contract;
        filter.key = query.schedule_key;
        let after = query.cursor.as_deref().and_then(|cursor| cursor.split_once('~'));
        filter.after = after.and_then(|(due, number)| due.parse().ok().zip(number.parse().ok()));
        filter
    }
}

impl From<SchedulePage> for ScheduledList {
    fn from(page: SchedulePage) -> Self {
        let last = page.events.last().filter(|_| page.count > page.events.len() as u64);
        let next_cursor = last.map(|last| format!("{}~{}", last.due_micros, last.number));
        Self {
            count: page.count,
            events: page.events.into_iter().map(Into::into).collect(),
            next_cursor,
        }
    }
}

impl From<ScheduledEvent> for ScheduledLine {
    fn from(event: ScheduledEvent) -> Self {
        Self {
            event_id: event.event_id,
            due_at: timestamp::format(DatabaseInstant::from_epoch_micros(event.due_micros)),
            state: event.state,
            contract: event.contract,
            aggregate: event.aggregate,
            tenant: event.tenant,
            failure: event.failure,
            schedule_key: event.schedule_key,
            destination: Some(event.destination),
            sensitivity: event.sensitivity,
            scheduled_by: Some(event.created_by),
        }
    }
}

impl ScheduledLine {
    /// What happens to the event next, in its current state.
    pub fn outlook(&self) -> &'static str {
        match self.state.as_str() {
            "SUSPENDED" => {
                "This database is a detached copy, and never sends this event. The original database does."
            }
            "FAILED" => {
                "The event is due, but cannot enter the outbox, and blocks the later schedules of its aggregate. \
                 It is retried until you fix the cause or cancel it."
            }
            "DUE" => {
                "The event is due. It waits while no relay runs, appends are frozen, \
                 or an earlier schedule of its aggregate has failed."
            }
            _ => {
                "The event enters the outbox at its due time, unless it is cancelled or replaced first."
            }
        }
    }
}
