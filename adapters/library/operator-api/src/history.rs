//! Event search in all states, and an event's timeline from append to each subscription.
//!
//! Invariant: none of these types carries a payload.

use crate::action_names::in_words;
use crate::approvals::Approval;
use crate::attempts::{FailedAttempt, FailedAttempts, RecordDetails};
use crate::dead_letters::DeadLetterLine;
use crate::scheduled::ScheduledLine;
use crate::schema::{one_of, query_parameters, sort_orders};
use crate::timestamp;
use crate::view::{EventDetails, HistoryEntry};
use application_core::history::ports::search::{
    Compensation, Compensations, ConsumerOutcome, ErasedEvents, FoundEvent, FoundPage, TailBatch,
};
use application_core::operator::ports;
use application_core::operator::ports::notes::{EventNotes, PastFailure};
use application_core::operator::ports::{EventHistory, RetryDetails};
use domain_core::consumption::Consumption;
use domain_core::delivery::State;
use domain_core::identity::EventId;
use domain_core::instant::DatabaseInstant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;
use utoipa::openapi::schema::Schema;

/// Searches stored events in all states. An absent filter matches every event.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HistoryQuery {
    /// Only events whose event id or aggregate id is this text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub id: Option<String>,
    /// Only events of the aggregate with this id (without the aggregate type).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
    /// Only events of aggregates of this type.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64)]
    pub aggregate_type: Option<String>,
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
    /// Only events in this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = states)]
    pub state: Option<String>,
    /// Only events appended at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub since: Option<String>,
    /// Only events appended before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// The sort order. The default is oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = sort_orders)]
    pub first: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of events, not counting those that a bulk compensation has replaced. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// Follows new events. An absent filter matches every event.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TailQuery {
    /// Only events of the aggregate with this id (without the aggregate type).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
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
    /// The `next_cursor` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9/._-]+$")]
    pub cursor: Option<String>,
    /// Without a cursor, the number of existing events to start with. The default is 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0, maximum = 1000)]
    pub last: Option<u32>,
}

/// Events that have committed since the previous response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TailPage {
    /// In the order of their appends, without subscriptions. An event whose transaction was open follows in a later
    /// response.
    pub events: Vec<HistoryLine>,
    /// Pass this as `cursor` in the next request.
    pub next_cursor: String,
    /// Whether more events can be read at once.
    pub more: bool,
}

/// A page of search results.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct HistoryPage {
    /// In the order of their appends. A page can be short or empty even when more pages follow.
    pub events: Vec<HistoryLine>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// Erasures that removed events of the requested aggregate. Only on the first page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erasures: Vec<ErasureNote>,
    /// The first 100 scheduled events of the requested aggregate. Only on the first page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scheduled: Vec<ScheduledLine>,
}

/// An event in any state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryLine {
    /// The event's id.
    pub event_id: String,
    /// The event's position in the outbox.
    pub position: i64,
    /// When it was appended.
    pub appended_at: String,
    /// The event's state in the outbox, such as `DELIVERY_RECORDED`.
    pub state: String,
    /// Whether the event is `READY`, but pending behind a failed event, a pause or a republish of its aggregate.
    #[serde(default)]
    pub parked: bool,
    /// The failure class and message, if the event failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The event's contract.
    pub contract: String,
    /// The event's destination.
    pub destination: String,
    /// The event's tenant.
    pub tenant: String,
    /// The aggregate's type.
    pub aggregate_type: String,
    /// The aggregate's id.
    pub aggregate_id: String,
    /// The aggregate's version.
    pub sequence: u64,
    /// The event's state at each subscription. Empty if the caller may not see subscriptions.
    #[serde(default)]
    pub subscriptions: Vec<SubscriptionDelivery>,
    /// The failed event that an operator has replaced with this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Replacement>,
    /// The event that an operator has replaced this one with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<Replacement>,
}

/// A compensation, as seen from one of its two events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Replacement {
    /// The other event's id.
    pub event_id: String,
    /// The operator.
    pub by: String,
    /// When the operator replaced the failed event.
    pub at: String,
    /// The bulk action that appended the replacement. Absent if the application did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bulk_id: Option<String>,
}

impl From<Compensation> for Replacement {
    fn from(compensation: Compensation) -> Self {
        Self {
            event_id: compensation.event_id,
            by: compensation.operator,
            at: timestamp::format(compensation.at),
            bulk_id: compensation.bulk,
        }
    }
}

/// An event's state at one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionDelivery {
    /// The consumer's name.
    pub consumer: String,
    /// The effect generation: 0 for live delivery, higher for a replay that reprocesses events.
    pub effect_generation: i64,
    /// `APPLIED`, `RETRYING`, `HELD`, `BLOCKED` (behind an earlier record of its key), `DEAD_LETTERED`, `SKIPPED` (by an
    /// operator), or `NOT_RECORDED` (not consumed yet, filtered out, or no longer remembered by the inbox).
    pub state: String,
    /// When the record was applied, stored, dead-lettered or skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The latest failure, if it is retrying, held or dead-lettered. With `NOT_RECORDED`, it is `NOT_SUBSCRIBED` if the
    /// subscription does not accept the event's contract, `NOT_PUBLISHED` if the event is skipped or compensated, or
    /// `NOT_PUBLISHED_YET` if it is pending or has failed in the outbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The stored record's id, for the inbox routes, while it is retrying, held or blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<String>,
    /// Failed attempts of the stored record.
    #[serde(default)]
    pub attempts: u32,
    /// The time of the next attempt, while it is retrying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<String>,
    /// The stored record's details. Only an event's timeline has them, and not for a limited principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<RecordDetails>,
    /// The failed attempts of records that are no longer stored, oldest first, without their excerpts. Only an event's timeline
    /// has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub past_attempts: Vec<FailedAttempt>,
    /// The event's latest dead letter, even if a replay has applied it since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetterLine>,
}

/// An erasure that removed events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErasureNote {
    /// The erasure's id.
    pub erasure_id: String,
    /// When the events were erased.
    pub erased_at: String,
    /// The number of erased events.
    pub events: u64,
}

/// One step of an event's timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimelineEntry {
    /// When it happened.
    pub at: String,
    /// `append`, `publish`, `operator` or `subscription`.
    pub stage: String,
    /// A description of the step, or the name of the operator action.
    pub what: String,
    /// The database user that appended, the operator, or the consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The operator's reason, with the incident or change ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The approval of an operator action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Approval>,
}

fn states() -> Schema {
    one_of(State::ALL.iter().map(|state| state.as_str()))
}

query_parameters!(HistoryQuery);
query_parameters!(TailQuery);

impl HistoryPage {
    /// Gives each event its outcomes.
    pub fn new(page: FoundPage, outcomes: &[ConsumerOutcome], erased: Vec<ErasedEvents>) -> Self {
        let events = page.events.into_iter().map(|event| HistoryLine::new(event, outcomes));
        Self {
            events: events.collect(),
            next_cursor: page.next.map(|next| next.to_string()),
            erasures: erased.into_iter().map(ErasureNote::from).collect(),
            scheduled: Vec::new(),
        }
    }
}

impl From<ErasedEvents> for ErasureNote {
    fn from(erased: ErasedEvents) -> Self {
        Self {
            erasure_id: erased.erasure_id,
            erased_at: timestamp::format(erased.erased_at),
            events: erased.events,
        }
    }
}

impl From<TailBatch> for TailPage {
    fn from(batch: TailBatch) -> Self {
        let events = batch.events.into_iter();
        Self {
            events: events.map(|event| HistoryLine::new(event, &[])).collect(),
            next_cursor: batch.cursor.to_string(),
            more: batch.more,
        }
    }
}

impl HistoryLine {
    fn new(event: FoundEvent, outcomes: &[ConsumerOutcome]) -> Self {
        let own = outcomes.iter().filter(|outcome| outcome.position == event.position);
        // A requeued event keeps its former failure, which no longer describes it.
        let sent_again =
            matches!(event.state, State::Ready | State::Claimed | State::DeliveryRecorded);
        let failure = event.failure.filter(|_| !sent_again);

        Self {
            event_id: event.event_id.to_string(),
            position: event.position,
            appended_at: timestamp::format(event.appended_at),
            state: event.state.to_string(),
            parked: event.parked,
            failure: failure.map(|failure| failure.to_string()),
            contract: event.contract,
            destination: event.destination,
            tenant: event.tenant,
            aggregate_type: event.aggregate_type,
            aggregate_id: event.aggregate_id,
            sequence: event.sequence,
            subscriptions: own.map(SubscriptionDelivery::from).collect(),
            replaces: event.compensations.replaces.map(Into::into),
            replaced_by: event.compensations.replaced_by.map(Into::into),
        }
    }
}

impl From<&ConsumerOutcome> for SubscriptionDelivery {
    fn from(outcome: &ConsumerOutcome) -> Self {
        Self {
            consumer: outcome.consumer.clone(),
            effect_generation: outcome.effect_generation,
            state: outcome.state.to_string(),
            at: outcome.at.map(timestamp::format),
            reason: outcome.reason.clone(),
            record: outcome.record.as_ref().map(ToString::to_string),
            attempts: outcome.attempts,
            retry_at: outcome.retry_at.map(timestamp::format),
            details: None,
            past_attempts: Vec::new(),
            dead_letter: outcome.past.dead_letter.as_ref().map(Into::into),
        }
    }
}

impl SubscriptionDelivery {
    /// The consumer's name, followed by `@GENERATION` for a replay that reprocesses events.
    pub fn name(&self) -> String {
        match self.effect_generation {
            0 => self.consumer.clone(),
            generation => format!("{}@{generation}", self.consumer),
        }
    }

    /// Whether there is no outcome because the subscription does not accept the event's contract.
    pub fn is_unsubscribed(&self) -> bool {
        self.state == Consumption::NotRecorded.as_str()
            && self.reason.as_deref() == Some("NOT_SUBSCRIBED")
    }

    /// Whether there is no outcome because an operator has skipped or compensated the event.
    pub fn is_unpublished(&self) -> bool {
        self.state == Consumption::NotRecorded.as_str()
            && self.reason.as_deref() == Some("NOT_PUBLISHED")
    }

    /// Whether there is no outcome because the broker has not acknowledged the event so far.
    pub fn awaits_publication(&self) -> bool {
        self.state == Consumption::NotRecorded.as_str()
            && self.reason.as_deref() == Some("NOT_PUBLISHED_YET")
    }

    /// The event's dead letter, unless a replay has delivered it or tried to.
    pub fn current_dead_letter(&self) -> Option<&DeadLetterLine> {
        self.dead_letter.as_ref().filter(|_| self.state == Consumption::DeadLettered.as_str())
    }
}

/// The state in words, with its reason.
impl fmt::Display for SubscriptionDelivery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unsubscribed() {
            return out.write_str("not subscribed to its contract");
        }

        if self.is_unpublished() {
            return out.write_str("not published, because an operator skipped or replaced it");
        }

        if self.awaits_publication() {
            return out.write_str("not published yet");
        }

        out.write_str(match Consumption::from_name(&self.state) {
            Some(Consumption::Applied) => "applied",
            Some(Consumption::Retrying) => "retrying",
            Some(Consumption::Held) => "held",
            Some(Consumption::Blocked) => "blocked behind an earlier record of its key",
            Some(Consumption::DeadLettered) => "dead-lettered",
            Some(Consumption::Skipped) => "skipped by an operator",
            Some(Consumption::NotRecorded) => "no outcome recorded",
            None => &self.state,
        })?;

        if let Some(retry_at) = &self.retry_at {
            write!(out, ", next attempt due {}", crate::attempts::next_attempt(retry_at))?;
        }

        match &self.reason {
            Some(reason) => write!(out, " ({reason})"),
            None => Ok(()),
        }
    }
}

impl TimelineEntry {
    /// `what`, with an operator action in words.
    pub fn title(&self) -> String {
        if self.stage == "operator" { in_words(&self.what) } else { self.what.clone() }
    }
}

/// A timeline entry with the instant to sort it by.
type TimedEntry = (DatabaseInstant, TimelineEntry);

fn timed_entry(at: DatabaseInstant, stage: &str, what: String, by: Option<String>) -> TimedEntry {
    let entry = TimelineEntry {
        at: timestamp::format(at),
        stage: stage.to_owned(),
        what,
        by,
        why: None,
        approval: None,
    };
    (at, entry)
}

/// A subscription's failed attempts and its dead letter, followed by its current state.
fn subscription_steps(
    delivery: &SubscriptionDelivery,
    outcome_at: Option<DatabaseInstant>,
) -> Vec<TimedEntry> {
    let step = |at, what| timed_entry(at, "subscription", what, Some(delivery.name()));
    let failure = |attempt: &FailedAttempt| {
        Some(step(timestamp::parse(&attempt.at)?, format!("attempt failed: {}", attempt.reason)))
    };

    let mut steps = Vec::from_iter(delivery.past_attempts.iter().filter_map(failure));
    if let Some(letter) = &delivery.dead_letter {
        let what = format!("dead-lettered {}", letter.cause_and_topic());
        steps.extend(timestamp::parse(&letter.at).map(|at| step(at, what)));
    }
    if delivery.current_dead_letter().is_some() {
        return steps;
    }

    // The current state must sort after the attempts that led to it.
    let stored = delivery.details.iter().flat_map(|details| &details.failures);
    let stored = Vec::from_iter(stored.filter_map(failure));
    let latest = stored.iter().map(|(at, _)| *at).max().max(outcome_at);
    steps.extend(stored);
    steps.extend(latest.map(|at| step(at, delivery.to_string())));
    steps
}

impl EventDetails {
    /// Adds the event's compensations. A bulk compensation's replacement was appended by an
    /// operator, and later than the event whose place it took.
    #[must_use]
    pub fn with_compensations(mut self, compensations: Compensations) -> Self {
        self.replaces = compensations.replaces.map(Into::into);
        self.replaced_by = compensations.replaced_by.map(Into::into);

        let append = self.timeline.iter_mut().find(|step| step.stage == "append");
        if let (Some(append), Some(original)) = (append, &self.replaces)
            && original.bulk_id.is_some()
        {
            append.what = format!("re-appended in place of {}", original.event_id);
            append.by = Some(original.by.clone());
            append.at.clone_from(&original.at);
        }
        self
    }

    /// Merges the append, delivery attempts, operator actions and consumers' outcomes. `records` has the
    /// attempts of the event's stored records, by id.
    pub fn with_timeline(
        event_id: &EventId,
        details: ports::EventDetails,
        mut history: EventHistory,
        approvals: &[Approval],
        outcomes: &[ConsumerOutcome],
        notes: EventNotes,
        mut records: BTreeMap<String, RetryDetails>,
    ) -> Self {
        let user = details.created_by.clone();
        let mut steps =
            vec![timed_entry(details.created_at, "append", "appended".to_owned(), user)];

        // The relay's attempts and failures.
        for attempt in &history.attempts {
            let what = HistoryEntry::from(attempt.clone()).what;
            steps.push(timed_entry(attempt.sent_at, "publish", what, None));
        }
        for PastFailure { at, state, failure } in notes.failures {
            let what = format!("failed and entered {state}: {failure}");
            steps.push(timed_entry(at, "publish", what, None));
        }

        // Operator actions, sorted as in `EventDetails::history`, so that `history_reasons` can be
        // paired with its entries below.
        history.decisions.sort_by_key(|row| row.acted_at);
        let mut history_reasons = Vec::new();
        for row in &history.decisions {
            let action = &row.entry;
            let by = Some(action.operator.clone());
            let (at, mut step) = timed_entry(row.acted_at, "operator", action.act.clone(), by);
            let approval = approvals.iter().find(|approval| approval.number == row.number);
            let suffix = approval.map_or_else(String::new, |approval| format!(", {approval}"));
            let why = action.reason.as_ref().zip(action.reference.as_ref());
            history_reasons
                .push(why.map(|(reason, ticket)| format!("{reason} ({ticket}{suffix})")));
            step.why = why.map(|(reason, ticket)| format!("{reason} ({ticket})"));
            step.approval = approval.cloned();
            steps.push((at, step));
        }

        // Each subscription's attempts and outcome.
        let mut subscriptions = Vec::new();
        for outcome in outcomes {
            let mut delivery = SubscriptionDelivery::from(outcome);
            let stored = delivery.record.as_ref().and_then(|id| records.remove(id));
            delivery.details = stored.map(Into::into);
            delivery.past_attempts = FailedAttempts::from_stored(&outcome.past.attempts).attempts;
            steps.extend(subscription_steps(&delivery, outcome.at));
            subscriptions.push(delivery);
        }
        steps.sort_by_key(|(at, _)| *at);

        // The `history` field has no member for an approval, so its reasons include that.
        let mut base = EventDetails::new(event_id, details, history);
        let actions = base.history.iter_mut().filter(|entry| entry.by.is_some());
        for (action, why) in actions.zip(history_reasons) {
            action.why = why;
        }

        let (_, aggregate_id) = base.aggregate.split_once(' ').unwrap_or_default();
        Self {
            aggregate_id: aggregate_id.to_owned(),
            correlation_id: notes.correlation_id,
            legal_hold: notes.legal_hold,
            in_log: notes.in_log,
            subscriptions,
            timeline: steps.into_iter().map(|(_, step)| step).collect(),
            ..base
        }
    }
}
