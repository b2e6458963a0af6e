//! Republishing: a bulk action that sends delivered events again.
//!
//! An event's *requeue horizon* is how long after its append it may be sent again. Past it, a
//! consumer's inbox may have forgotten the event's id, and so may apply it twice.

use crate::bulk::describe_filter;
use crate::timestamp;
use crate::wire::{Reasons, requests};
use application_core::history::ports::republish::RepublishStatus;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;

/// Selects delivered events. An event must match every member that is present, and at least one is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RepublishFilter {
    /// Only events for this destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 96)]
    pub destination: Option<String>,
    /// Only events of this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 200)]
    pub tenant: Option<String>,
    /// Only events of the aggregate with this id (without the aggregate type).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
    /// Only events appended at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub since: Option<String>,
    /// Only events appended before this time. Later events of the same aggregates are still sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// Only events that the verification report with this id lists as missing or different.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 128)]
    pub report: Option<String>,
}

// The macro declares the struct, with the `Reasons` that every operator action must give.
requests! {
    /// Previews a republish. Each aggregate is sent again from its first matching event through its latest.
    RepublishRequest {
        /// The filter.
        events: RepublishFilter,
        /// Pause after this many events, at the end of an aggregate; 0 for no pause.
        #[serde(default)]
        #[schema(minimum = 0)]
        canary: u32,
        /// The maximum number of events per second; 0 for no limit.
        #[serde(default)]
        #[schema(minimum = 0)]
        rate: u32,
        /// Accept that a subscription gets an event after it has applied a later one of the same aggregate.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        out_of_order: bool,
    }
}

/// The details of a bulk action that republishes events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Republish {
    /// The filter. The bulk action's own `events` shows how the requester's roles narrowed it.
    pub events: RepublishFilter,
    /// The number of events that matched the filter. The bulk action's `matched` adds the later events of their
    /// aggregates, and grows if more are delivered before an aggregate's turn.
    pub selected: u64,
    /// The number of events that were past their requeue horizon at preview time.
    pub past_horizon: u64,
    /// Whether an event is past its requeue horizon now, so that starting or resuming needs a second operator's approval.
    pub needs_approval: bool,
    /// The number of aggregates that are partly resent. They are finished even after a pause or cancellation, and their
    /// new events wait until then.
    pub open_aggregates: u64,
    /// By subscription, the number of aggregates for which it lacked a selected event at preview time, but had applied a later
    /// one. It is a lower bound, or null, if the selection was too large to check completely.
    #[serde(default)]
    pub out_of_order: BTreeMap<String, Option<u64>>,
    /// Why it cannot make progress, if it cannot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
}

impl From<RepublishStatus> for Republish {
    fn from(status: RepublishStatus) -> Self {
        let filter = status.filter;
        Self {
            events: RepublishFilter {
                destination: only(filter.events.destinations),
                tenant: only(filter.events.tenants),
                aggregate: filter.events.aggregate.map(|id| id.to_string()),
                since: filter.since.map(timestamp::format),
                until: filter.until.map(timestamp::format),
                report: filter.report.map(|id| id.to_string()),
            },
            selected: status.selected,
            past_horizon: status.past_horizon,
            needs_approval: status.needs_approval,
            open_aggregates: status.open_keys,
            out_of_order: status.out_of_order,
            blocked_by: status.blocked_by.map(|reason| reason.to_string()),
        }
    }
}

impl Republish {
    /// A warning for each subscription at which old state can overwrite new.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.out_of_order.iter().map(|(name, aggregates)| match aggregates {
            Some(aggregates) => format!(
                "events will arrive out of order at {name}, which lacks a selected event but has \
                 applied a later one (aggregates affected: {aggregates})"
            ),
            None => format!(
                "events may arrive out of order at {name}; the selection is too large to check, \
                 so narrow it to find out"
            ),
        })
    }

    /// Explains in a phrase why the republish has `matched` events.
    pub fn selection(&self, matched: u64) -> String {
        // No filter selected these events. Countersign created the republish itself, to keep an
        // aggregate in order after it had resent one of its events.
        if self.selected == 0 {
            return "the successors of events that a repair or a CDC backfill resent".to_owned();
        }

        let filter = match self.events.to_string() {
            filter if filter.is_empty() => "the filter".to_owned(),
            filter => filter,
        };

        let selected = self.selected;
        let later = matched.saturating_sub(self.selected);
        let selection = format!("{selected} matching {filter}, and {later} that followed them");
        match self.past_horizon {
            0 => selection,
            old => {
                format!(
                    "{selection}; {old} past the requeue horizon, which inboxes may apply twice"
                )
            }
        }
    }
}

/// The value of a list that has exactly one.
fn only<T: AsRef<str>>(values: Option<Vec<T>>) -> Option<String> {
    match values.as_deref() {
        Some([one]) => Some(one.as_ref().to_owned()),
        _ => None,
    }
}

impl fmt::Display for RepublishFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe_filter(&[
            ("report", &self.report),
            ("destination", &self.destination),
            ("tenant", &self.tenant),
            ("aggregate", &self.aggregate),
            ("since", &self.since),
            ("until", &self.until),
        ]))
    }
}
