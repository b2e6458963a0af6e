//! The filter and the progress of a bulk action. It is previewed first, which fixes its selection,
//! and changes nothing until it is applied.

use crate::bulk_records::{RecordFilter, Requested};
use crate::republish::Republish;
use crate::timestamp;
use crate::view::{EventFilter, classes, states};
use application_core::operator::ports::{BulkStatus, Filter};
use domain_core::bulk::BulkState;
use domain_core::delivery::Disposition;
use domain_core::identity::TenantScope;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// Selects the events of a bulk action. An absent filter matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = Selected)]
pub struct EventSelection {
    /// Only events in this state. By default, all events that need an operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = states)]
    pub state: Option<String>,
    /// Only events with this failure class.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = classes)]
    pub failure: Option<String>,
    /// Only events of this contract.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 200)]
    pub contract: Option<String>,
    /// Only events for one of these destinations.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1000)]
    pub destinations: Option<Vec<String>>,
    /// Only events of one of these tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1000)]
    pub tenants: Option<Vec<String>>,
    /// Only events that entered their current state before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub before: Option<String>,
    /// Only events of the aggregate with this id (without the aggregate type).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
}

impl From<EventFilter> for EventSelection {
    fn from(filter: EventFilter) -> Self {
        Self {
            state: filter.state,
            failure: filter.failure,
            contract: filter.contract,
            destinations: filter.destination.map(|destination| vec![destination]),
            tenants: filter.tenant.map(|tenant| vec![tenant]),
            before: filter.before,
            aggregate: filter.aggregate,
        }
    }
}

impl From<Filter> for EventSelection {
    fn from(filter: Filter) -> Self {
        let texts =
            |all: Vec<TenantScope>| all.iter().map(|name| name.as_str().to_owned()).collect();
        let destinations = filter.destinations;

        Self {
            state: filter.state.map(|state| state.to_string()),
            failure: filter.class.map(|class| class.to_string()),
            contract: filter.contract.map(|contract| contract.to_string()),
            destinations: destinations.map(|all| all.iter().map(ToString::to_string).collect()),
            tenants: filter.tenants.map(texts),
            before: filter.before.map(timestamp::format),
            aggregate: filter.aggregate.map(|id| id.to_string()),
        }
    }
}

impl fmt::Display for EventSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let any_of = |values: &Option<Vec<String>>| values.as_ref().map(|all| all.join(" or "));
        f.write_str(&describe_filter(&[
            ("state", &self.state),
            ("failure", &self.failure),
            ("contract", &self.contract),
            ("destination", &any_of(&self.destinations)),
            ("tenant", &any_of(&self.tenants)),
            ("aggregate", &self.aggregate),
            ("before", &self.before),
        ]))
    }
}

/// The members that are present, as `name value, name value`.
pub(crate) fn describe_filter(members: &[(&str, &Option<String>)]) -> String {
    let present =
        members.iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?)));
    present.collect::<Vec<_>>().join(", ")
}

/// The progress of a bulk action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BulkProgress {
    /// The bulk action's id.
    pub bulk_id: String,
    /// `PREVIEWED` until it is applied, then `RUNNING`, `PAUSED`, `DONE` or `CANCELLED`.
    pub state: String,
    /// The action applied to each event.
    pub disposition: String,
    /// The requested filter, narrowed to the destinations and tenants of the requester's roles.
    pub events: EventSelection,
    /// The second operator, who approved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approver: Option<String>,
    /// The number of selected events. The selection is fixed at preview time.
    pub matched: u64,
    /// The number of aggregates that the selected events belong to.
    #[serde(rename = "scopes")]
    pub aggregates: u64,
    /// The number of events parked behind the selected ones at preview time.
    pub waiting: u64,
    /// The number of events that the action was applied to.
    pub applied: u64,
    /// The number of events left alone because they changed after the preview.
    pub conflicted: u64,
    /// The number of events for which the action was rejected.
    pub failed: u64,
    /// The first 100 conflicted or rejected events.
    pub refusals: Vec<RefusedEvent>,
    /// Present if the action applies to held records. `REMEDIATE_AND_REQUEUE` then means retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<RecordFilter>,
    /// Present if the action sends delivered events again. `REMEDIATE_AND_REQUEUE` then means republish.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub republish: Option<Republish>,
    /// Who requested it, and why. Absent if Countersign created it, as a CDC backfill does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<Requested>,
    /// Every approval, oldest first. The latest one counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<Requested>,
    /// For a retry of held records, the subscriptions that deliver nothing because they are paused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused_subscriptions: Vec<String>,
    /// Present if the requester listed the items instead of giving a filter: each one's id, `@` and its version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listed: Option<Vec<String>>,
    /// For `COMPENSATE`, the contract version under which the payloads are re-appended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_version: Option<u64>,
}

/// A selected event that the bulk action did not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RefusedEvent {
    /// The event's id.
    pub event_id: String,
    /// The reason.
    pub why: String,
}

impl From<BulkStatus> for BulkProgress {
    fn from(status: BulkStatus) -> Self {
        let refused = |(event_id, why): (domain_core::identity::EventId, String)| RefusedEvent {
            event_id: event_id.to_string(),
            why,
        };

        Self {
            bulk_id: status.id.to_string(),
            state: status.state.to_string(),
            disposition: status.disposition.to_string(),
            events: status.filter.into(),
            approver: status.approver,
            matched: status.matched,
            aggregates: status.aggregates,
            waiting: status.waiting,
            applied: status.applied,
            conflicted: status.conflicted,
            failed: status.failed,
            refusals: status.refusals.into_iter().map(refused).collect(),
            // `BulkStatus` lacks the remaining members, so the caller fills in those that apply.
            records: None,
            republish: None,
            requested: None,
            approvals: Vec::new(),
            paused_subscriptions: Vec::new(),
            listed: None,
            to_version: None,
        }
    }
}

impl BulkProgress {
    /// Whether a second operator must approve it before it starts.
    pub fn needs_approval(&self) -> bool {
        match &self.republish {
            Some(republish) => republish.needs_approval,
            None => {
                Disposition::from_name(&self.disposition).is_some_and(Disposition::is_destructive)
            }
        }
    }

    /// The filter in words. Empty if there is none.
    pub fn filter(&self) -> String {
        if self.listed.is_some() {
            return format!("only {}", self.listed_ids().collect::<Vec<_>>().join(", "));
        }
        if let Some(version) = self.to_version {
            return format!("{}, re-appended as version {version}", self.events);
        }

        match (&self.records, &self.republish) {
            (Some(records), _) => records.to_string(),
            (_, Some(republish)) => republish.events.to_string(),
            _ => self.events.to_string(),
        }
    }

    /// The ids of the listed events or records, without their versions.
    /// Empty for a selection by filter.
    pub fn listed_ids(&self) -> impl Iterator<Item = &str> {
        let targets = self.listed.iter().flatten();
        targets.filter_map(|target| Some(target.rsplit_once('@')?.0))
    }

    /// For a preview of failed events, the parameters of the event list that shows them. The list
    /// can have more: those outside the requester's roles, and those whose publication by another
    /// system is unverified.
    pub fn list_filter(&self) -> Option<Vec<(&'static str, &str)>> {
        /// The list filters by a single value, so a filter with several is left out.
        fn only(values: Option<&[String]>) -> Option<&String> {
            values.filter(|all| all.len() == 1)?.first()
        }

        let events = &self.events;
        let requested_at = self.requested.as_ref().map(|request| &request.at);
        let members = [
            ("state", events.state.as_ref()),
            ("failure", events.failure.as_ref()),
            ("contract", events.contract.as_ref()),
            ("destination", only(events.destinations.as_deref())),
            ("tenant", only(events.tenants.as_deref())),
            ("aggregate", events.aggregate.as_ref()),
            // Events that failed after the preview are not in the selection.
            ("before", events.before.as_ref().or(requested_at)),
        ];
        let present = members.into_iter().filter_map(|(name, value)| Some((name, value?.as_str())));

        let is_preview = self.state == BulkState::Previewed.as_str();
        (is_preview && self.records.is_none() && self.republish.is_none() && self.listed.is_none())
            .then(|| present.collect())
    }

    /// Whether it is about to abandon or replace failed events, so that an export should be
    /// offered.
    pub fn offers_export(&self) -> bool {
        self.state == BulkState::Previewed.as_str()
            && self.records.is_none()
            && self.republish.is_none()
            // Only destructive actions on failed events need an approval.
            && self.needs_approval()
    }

    /// Whether it is finished or cancelled.
    pub fn has_ended(&self) -> bool {
        matches!(BulkState::from_name(&self.state), Some(BulkState::Done | BulkState::Cancelled))
    }

    /// Whether it retries held records.
    pub fn retries_records(&self) -> bool {
        // Held records are either retried or skipped, and only a skip needs an approval.
        self.records.is_some() && !self.needs_approval()
    }

    /// What has become of an item that it was applied to, such as "queued for retry".
    pub fn result(&self) -> &'static str {
        match Disposition::from_name(&self.disposition) {
            _ if self.retries_records() => "queued for retry",
            Some(Disposition::Requeue) => "queued for the relay",
            Some(Disposition::Hold) => "put on hold",
            Some(Disposition::Skip) => "skipped",
            Some(Disposition::Compensate) => "compensated",
            Some(Disposition::AcceptLegacy) => "accepted",
            None => "applied",
        }
    }

    /// What an operator should know before it starts or continues, or about its result.
    pub fn warnings(&self) -> Vec<String> {
        let republish = self.republish.iter().filter(|_| !self.has_ended());
        let paused = self.paused_subscriptions.iter().map(|name| {
            format!(
                "the subscription {name} is paused, so nothing is delivered until you unpause it"
            )
        });
        republish.flat_map(Republish::warnings).chain(paused).collect()
    }

    /// The plural noun for the selected items.
    pub fn noun(&self) -> &'static str {
        self.records.as_ref().map_or("events", |_| "held records")
    }
}

/// The latest bulk actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Selections)]
pub struct BulkList {
    /// Newest first, without their `refusals`.
    pub selections: Vec<BulkProgress>,
}
