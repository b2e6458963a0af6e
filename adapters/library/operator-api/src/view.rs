//! Queries and responses for the list of failed events, an event's details and the outbox's status.
//! Attributes such as `as = Story` keep the names that the API has released.
//!
//! Invariant: none of these types carries a payload.

use crate::findings::Finding;
use crate::history::{Replacement, SubscriptionDelivery, TimelineEntry};
use crate::schema::{one_of, query_parameters};
use crate::{tenant, timestamp};
use application_core::advice;
use application_core::operator::ports;
use application_core::operator::ports::{
    Attempt, AttemptEnd, EventHistory, EventSummary, Page, PauseTarget,
};
use application_core::shell;
use domain_core::audit::AuditRow;
use domain_core::delivery::State;
use domain_core::failure::FailureClass;
use domain_core::identity::EventId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::Schema;

/// The states that a list can filter by.
/// For the other states, the store has no row for each event, or does not record when one leaves.
pub const LISTED: [State; 6] = [
    State::Exhausted,
    State::Hold,
    State::Skipped,
    State::Compensated,
    State::LegacyRecordedUnverified,
    State::LegacyAcceptedUnverified,
];

pub(crate) fn states() -> Schema {
    one_of(LISTED.map(State::as_str))
}

pub(crate) fn classes() -> Schema {
    one_of(FailureClass::ALL.iter().map(|variant| variant.as_str()))
}

/// Filters the event list. An absent filter matches every event.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct EventFilter {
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
    /// Only events for this destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[a-z][a-z0-9-]{0,95}$")]
    pub destination: Option<String>,
    /// Only events of this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,95}$")]
    pub tenant: Option<String>,
    /// Only events that entered their current state before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub before: Option<String>,
    /// Only events of the aggregate with this id (without the aggregate type).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of events. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// Selects a page of blocked and paused aggregates.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schema(as = ScopeQuery)]
pub struct AggregateQuery {
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of aggregates. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A page of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Events {
    /// Oldest first. A page can be short or empty even when more pages follow.
    pub events: Vec<EventLine>,
    /// Only on the first page of aggregates: up to 1,000 paused aggregates that have no waiting event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<PauseLine>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// An event that needs an operator, or that an operator has resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventLine {
    /// The event's id.
    pub event_id: String,
    /// The event's state, such as `EXHAUSTED`.
    pub state: String,
    /// When it entered that state.
    pub since: String,
    /// The number of events parked behind it, counted up to 1,000.
    pub blocks: u64,
    /// The failure class and message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The event's contract.
    pub contract: String,
    /// The event's destination.
    pub destination: String,
    /// The event's tenant.
    pub tenant: String,
    /// The aggregate's type and id.
    pub aggregate: String,
    /// The ordering key, which is the Kafka record key.
    pub record_key: String,
    /// Pass this as `deliveryGeneration` in an action on the event.
    pub delivery_generation: i64,
    /// Pass this as `rowVersion` in an action on the event.
    pub row_version: i64,
}

impl From<Page> for Events {
    fn from(page: Page) -> Self {
        Self {
            events: page.events.into_iter().map(EventLine::from).collect(),
            paused: Vec::new(),
            next_cursor: page.next.map(|next| next.to_string()),
        }
    }
}

impl From<EventSummary> for EventLine {
    fn from(event: EventSummary) -> Self {
        Self {
            event_id: event.event_id.to_string(),
            state: event.delivery.state.to_string(),
            since: timestamp::format(event.since),
            blocks: event.blocks,
            failure: event.failure.map(|failure| failure.to_string()),
            contract: event.contract.to_string(),
            destination: event.destination.to_string(),
            tenant: event.tenant.as_str().to_owned(),
            aggregate: event.aggregate,
            record_key: event.key,
            delivery_generation: event.delivery.generation,
            row_version: event.delivery.row_version,
        }
    }
}

/// An event's state, metadata and history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Story)]
pub struct EventDetails {
    /// The event's id.
    pub event_id: String,
    /// The event's state, such as `EXHAUSTED`.
    pub state: String,
    /// The failure class and message, if the event failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The suggested next step for a failed event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// The number of events parked behind it, counted up to 1,000.
    pub blocks: u64,
    /// When it was appended.
    pub appended_at: String,
    /// The database user that appended it, if the store has users. Services may share one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub appended_by: Option<String>,
    /// The event's contract.
    pub contract: String,
    /// The contract's payload version.
    pub payload_version: u32,
    /// The data classification declared by the contract.
    pub sensitivity: String,
    /// The event's destination.
    pub destination: String,
    /// The event's tenant.
    pub tenant: String,
    /// The aggregate's type and id.
    pub aggregate: String,
    /// The ordering key, which is the Kafka record key.
    pub record_key: String,
    /// The Kafka partition, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<i32>,
    /// The Kafka offset, if the broker reported one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// Pass this as `deliveryGeneration` in an action on the event.
    pub delivery_generation: i64,
    /// Pass this as `rowVersion` in an action on the event.
    pub row_version: i64,
    /// The id of the failed event that this one is parked behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The operator pause that stops its delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "keptBack")]
    pub paused_by: Option<PauseLine>,
    /// The id of the event that an operator replaced it with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compensating_event_id: Option<String>,
    /// The failed event that an operator has replaced with this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Replacement>,
    /// The event that an operator has replaced this one with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<Replacement>,
    /// Delivery attempts and operator actions, oldest first.
    pub history: Vec<HistoryEntry>,
    /// The aggregate's id, without its type.
    #[serde(default)]
    pub aggregate_id: String,
    /// The correlation id. Absent if the store cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    /// Whether the event has a legal hold. Absent if the store cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legal_hold: Option<bool>,
    /// Whether the event was last published to its destination's log in PostgreSQL, as `countersign dev` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_log: bool,
    /// The event's state at each subscription. Empty if the caller may not see subscriptions.
    #[serde(default)]
    pub subscriptions: Vec<SubscriptionDelivery>,
    /// The append, delivery attempts, failures, operator actions and subscription outcomes, oldest first. A subscription's
    /// failed attempts are included while it stores the record.
    #[serde(default)]
    pub timeline: Vec<TimelineEntry>,
}

/// A delivery attempt or an operator action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Happening)]
pub struct HistoryEntry {
    /// When it happened.
    pub at: String,
    /// A description of the attempt, or the name of the action.
    pub what: String,
    /// The operator, for an operator action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The operator's reason, with the incident or change ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl From<Attempt> for HistoryEntry {
    fn from(attempt: Attempt) -> Self {
        let may_blame_another = attempt.end.may_blame_another_event();
        let what = match attempt.end {
            AttemptEnd::Unknown => "sent; no result recorded yet".to_owned(),
            AttemptEnd::Acknowledged { offset, late } => {
                let at_offset =
                    offset.map_or_else(String::new, |offset| format!(" at offset {offset}"));
                let late =
                    if late { ", but too late to be recorded, so it was sent again" } else { "" };
                format!("sent; acknowledged by the broker{at_offset}{late}")
            }
            AttemptEnd::NotAcknowledged { failure: Some(failure), others } if may_blame_another => {
                let together = others + 1;
                format!(
                    "sent; the broker rejected one of {together} events in the batch: {failure}"
                )
            }
            AttemptEnd::NotAcknowledged { failure: Some(failure), .. } => {
                format!("sent; not acknowledged: {failure}")
            }
            AttemptEnd::NotAcknowledged { failure: None, .. } => {
                "not sent; deferred to a later batch".to_owned()
            }
        };
        Self { at: timestamp::format(attempt.sent_at), what, by: None, why: None }
    }
}

impl From<AuditRow> for HistoryEntry {
    fn from(AuditRow { acted_at, entry, .. }: AuditRow) -> Self {
        let unverified = |text| format!(", unverified approval reference \"{text}\"");
        let approval = entry.approval.map_or_else(String::new, unverified);
        let why = entry.reason.zip(entry.reference);
        Self {
            at: timestamp::format(acted_at),
            what: entry.act,
            by: Some(entry.operator),
            why: why.map(|(reason, reference)| format!("{reason} ({reference}{approval})")),
        }
    }
}

/// The status of the outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Standing)]
pub struct OutboxStatus {
    /// When the status was read, by the database's clock.
    pub at: String,
    /// The current epoch.
    pub epoch: i64,
    /// The system responsible for publishing in this epoch.
    pub authority: String,
    /// Whether the outbox is frozen, which makes appends fail.
    pub frozen: bool,
    /// The active operator pauses.
    #[serde(rename = "fences")]
    pub pauses: Vec<PauseLine>,
    /// The number of events neither delivered nor resolved by an operator, counted up to 10,000.
    pub unresolved: u64,
    /// When the oldest unresolved event was appended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<String>,
    /// The number of events in `EXHAUSTED`, counted up to 10,000.
    pub exhausted: u64,
    /// The number of events in `HOLD`, counted up to 10,000.
    pub held: u64,
    /// The number of aggregates blocked by a failed event, counted up to 1,000.
    pub aggregates: u64,
    /// The number of records held by consumers, counted up to 1,000. Absent if the caller may not see them or they
    /// cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_held: Option<u64>,
    /// Problems that the responding process detects, for its own partitions and subscriptions. When the CLI reads
    /// the database directly, only a stalled cutover and a CDC gap are reported.
    #[serde(default)]
    pub findings: Vec<Finding>,
}

/// An operator pause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FenceLine)]
pub struct PauseLine {
    /// What is paused: `EVERYTHING`, a `DESTINATION`, or one aggregate (`SCOPE`).
    pub kind: String,
    /// The destination, or the aggregate's ordering key. Empty for `EVERYTHING`.
    pub name: String,
    /// The aggregate's type and id. Absent if none of its events is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate: Option<String>,
    /// The aggregate's tenant. Absent if it has none, or if `aggregate` is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

impl PauseLine {
    /// A pause whose aggregate, if it has one, is not named.
    pub fn new(kind: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned(), aggregate: None, tenant: None }
    }

    /// The paused aggregate with its tenant, in words, if it is known.
    pub fn aggregate_in_words(&self) -> Option<String> {
        Some(tenant::qualify(self.aggregate.as_ref()?, self.tenant.as_deref()))
    }

    /// The CLI command that sets this pause.
    pub fn pause_command(&self) -> String {
        self.command("pause")
    }

    /// The CLI command that removes this pause.
    pub fn unpause_command(&self) -> String {
        self.command("unpause")
    }

    fn command(&self, verb: &str) -> String {
        match self.kind.as_str() {
            "SCOPE" => shell::command(&format!("aggregates {verb}"), &self.name),
            "EVERYTHING" => format!("countersign outbox {verb} --all"),
            _ => {
                format!("countersign outbox {verb} {}", shell::option("--destination", &self.name))
            }
        }
    }
}

/// What is paused, in words.
impl std::fmt::Display for PauseLine {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.kind.as_str(), self.aggregate_in_words()) {
            ("EVERYTHING", _) => out.write_str("the whole outbox"),
            ("SCOPE", Some(aggregate)) => write!(out, "the aggregate {aggregate}"),
            ("SCOPE", None) => write!(out, "the aggregate with key {}", self.name),
            _ => write!(out, "destination {}", self.name),
        }
    }
}

impl From<&PauseTarget> for PauseLine {
    fn from(pause: &PauseTarget) -> Self {
        Self::new(pause.kind(), pause.name())
    }
}

impl OutboxStatus {
    /// Counts stop here, so that reading the status stays cheap with a backlog of millions.
    pub const COUNTED: u64 = 10_000;
}

impl From<ports::OutboxStatus> for OutboxStatus {
    fn from(status: ports::OutboxStatus) -> Self {
        Self {
            at: timestamp::format(status.backlog.at),
            epoch: status.epoch.number,
            authority: status.epoch.authority.to_string(),
            frozen: status.epoch.frozen,
            pauses: status.pauses.iter().map(PauseLine::from).collect(),
            unresolved: status.backlog.unresolved,
            oldest: status.backlog.oldest.map(timestamp::format),
            exhausted: status.exhausted,
            held: status.held,
            aggregates: status.aggregates,
            records_held: None,
            findings: Vec::new(),
        }
    }
}

impl EventDetails {
    /// Merges delivery attempts and operator actions into one history.
    pub(crate) fn new(
        event_id: &EventId,
        details: ports::EventDetails,
        history: EventHistory,
    ) -> Self {
        let compensating = history.compensating().map(|event| event.to_string());
        let attempts = history
            .attempts
            .into_iter()
            .map(|attempt| (attempt.sent_at, HistoryEntry::from(attempt)));
        let decisions = history
            .decisions
            .into_iter()
            .map(|decision| (decision.acted_at, HistoryEntry::from(decision)));
        let mut entries: Vec<_> = attempts.chain(decisions).collect();
        entries.sort_by_key(|(at, _)| *at);

        let (contract, payload_version) = details.contract;
        let is_pending = details.delivery.state == State::Ready;
        let paused_by = history.paused_by.filter(|_| is_pending);
        let failure = details.failure.as_ref().filter(|_| details.delivery.state.needs_operator());

        let paused_by = paused_by.as_ref().map(|pause| match pause {
            PauseTarget::Aggregate(_) => PauseLine {
                aggregate: Some(details.aggregate.clone()),
                tenant: tenant::named(details.tenant.as_str()).map(str::to_owned),
                ..pause.into()
            },
            _ => pause.into(),
        });
        Self {
            event_id: event_id.to_string(),
            state: details.delivery.state.to_string(),
            advice: failure.map(|failure| advice(failure.class).to_owned()),
            failure: details.failure.map(|failure| failure.to_string()),
            blocks: details.blocks,
            appended_at: timestamp::format(details.created_at),
            appended_by: details.created_by,
            contract,
            payload_version,
            sensitivity: details.sensitivity,
            destination: details.destination.to_string(),
            tenant: details.tenant.as_str().to_owned(),
            aggregate: details.aggregate,
            record_key: details.key,
            partition: details.partition,
            offset: details.offset,
            delivery_generation: details.delivery.generation,
            row_version: details.delivery.row_version,
            waits_for: history.waits_for.map(|event| event.to_string()),
            paused_by,
            compensating_event_id: compensating,
            history: entries.into_iter().map(|(_, entry)| entry).collect(),
            ..Self::default()
        }
    }
}

query_parameters!(AggregateQuery);
query_parameters!(EventFilter);

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::failure::{Certainty, Failure};
    use domain_core::instant::DatabaseInstant;

    /// Kafka rejects a whole batch because of one record, without identifying it.
    #[test]
    fn a_rejected_batch_is_not_blamed_on_each_of_its_events() {
        let describe = |class, others| {
            let failure = Some(Failure::new(Certainty::NotAccepted, class, "no"));
            let end = AttemptEnd::NotAcknowledged { failure, others };
            let sent_at = DatabaseInstant::from_epoch_micros(0);
            HistoryEntry::from(Attempt { sent_at, end }).what
        };
        let too_large = FailureClass::RecordTooLarge;
        let alone = "sent; not acknowledged: RECORD_TOO_LARGE: no";
        assert_eq!(describe(too_large, 0), alone);
        assert!(describe(too_large, 2).contains("one of 3 events"));
        assert!(!describe(FailureClass::BrokerUnavailable, 2).contains("one of"));
    }
}
