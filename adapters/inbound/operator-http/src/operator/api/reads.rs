//! Read-only routes for events and the status of the outbox.

use super::findings::{Findings, visible_to};
use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{PathId, Query, Who};
use crate::history::api::search::missing_event;
use crate::inbox::api::records::HeldRecords;
use application_core::DEVELOPMENT_PAYLOAD_ADVICE;
use application_core::operator::Denial;
use axum::extract::State;
use axum::{Extension, Json};
use domain_core::failure::FailureClass;
use domain_core::identity::EventId;
use library_operator_api::view::EventDetails;
use library_operator_api::view::{AggregateQuery, EventFilter, Events, OutboxStatus};

const DEFAULT_LIMIT: u32 = 100;

/// List events that need an operator, or that an operator has resolved
#[utoipa::path(get, path = "/internal/operations/messaging/outbox", tag = "events", params(EventFilter),
    responses((status = OK, description = "A page of events", body = Events)), security(("token" = ["outbox:read"])))]
pub(crate) async fn events(
    State(api): State<Api>,
    Who(principal): Who,
    Query(filter): Query<EventFilter>,
) -> Result<Json<Events>, ApiError> {
    let after = filter.cursor.as_ref().and_then(|cursor| cursor.parse().ok()).unwrap_or(0);
    let limit = filter.limit.unwrap_or(DEFAULT_LIMIT);
    let no_field_prefix = "";
    let filter = super::bulk::filter(no_field_prefix, filter.into())?;
    Ok(Json(api.events(&principal, filter, after, limit).await?.into()))
}

/// List blocked and paused aggregates
///
/// Each aggregate is represented by its first undelivered event. If that event is `READY`, an operator has paused the
/// aggregate. The first page also lists, in `paused`, the paused aggregates that have no waiting event.
#[utoipa::path(get, path = "/internal/operations/messaging/scopes", tag = "events", params(AggregateQuery),
    operation_id = "scopes",
    responses((status = OK, description = "A page of events", body = Events)), security(("token" = ["outbox:read"])))]
pub(crate) async fn blocked_aggregates(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<AggregateQuery>,
) -> Result<Json<Events>, ApiError> {
    let after = query.cursor.and_then(|cursor| cursor.parse().ok());
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    let aggregates = api.blocked_aggregates(&principal, after.unwrap_or(0), limit);
    let mut page = Events::from(aggregates.await?);

    if after.is_none() {
        let keys = api.history.idle_pauses(&principal).await?;
        page.paused = super::pauses::of_keys(&api, &principal, keys).await?;
    }
    Ok(Json(page))
}

/// Get an event's state and timeline
#[utoipa::path(get, path = "/internal/operations/messaging/outbox/{eventId}", tag = "events",
    operation_id = "story",
    params(("eventId" = String, Path, description = "The event's id")),
    responses((status = OK, description = "The event", body = EventDetails)), security(("token" = ["outbox:read"])))]
pub(crate) async fn event_details(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
) -> Result<Json<EventDetails>, ApiError> {
    let (details, history) = match api.event_with_history(&principal, &event_id).await {
        Err(Denial::Unknown) => return Err(missing_event(&api, &principal, &event_id).await),
        found => found?,
    };

    // Gather the rest of the timeline: the approvals of operator actions, each subscription's
    // outcome and failed attempts, the legal hold and past failures (`notes`), and the events that
    // replace this one or that it replaces (`compensations`).
    let approvals: Vec<_> =
        api.approvals(&principal, &history.decisions).await?.into_iter().map(Into::into).collect();
    let outcomes = api.history.consumer_outcomes(&principal, &[details.position]).await?;
    let records = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.record.clone()));
    let failed_attempts = api.retry_details(&principal, &records).await?;
    let notes = api.notes(&principal, &details).await?;
    let compensations = api.history.compensations(&principal, details.position).await?;
    let class = details.failure.as_ref().map(|failure| failure.class);

    let mut event = EventDetails::with_timeline(
        &event_id,
        details,
        history,
        &approvals,
        &outcomes,
        notes,
        failed_attempts,
    )
    .with_compensations(compensations);

    // Where a published schema can still be edited, an invalid payload has a simpler remedy.
    if class == Some(FailureClass::InvalidPayload) && api.view.has_editable_schemas().await? {
        event.advice = event.advice.map(|_| DEVELOPMENT_PAYLOAD_ADVICE.to_owned());
    }
    Ok(Json(event))
}

/// Get the status of the outbox
#[utoipa::path(get, path = "/internal/operations/messaging/standing", tag = "outbox",
    operation_id = "standing",
    responses((status = OK, description = "The status", body = OutboxStatus)), security(("token" = ["outbox:read"])))]
pub(crate) async fn outbox_status(
    State(api): State<Api>,
    Who(principal): Who,
    findings: Option<Extension<Findings>>,
) -> Result<Json<OutboxStatus>, ApiError> {
    let mut status = OutboxStatus::from(api.status.outbox(&principal).await?);
    super::pauses::name_aggregates(&api, &principal, &mut status.pauses).await?;

    // Some principals may not see held records, and a failure to read them must not hide the rest.
    let held = api.held(&principal, None, HeldRecords::MOST).await.ok();
    status.records_held = held.and_then(|held| held.len().try_into().ok());
    if let Some(Extension(findings)) = findings {
        status.findings = visible_to(&principal, &findings);
    }

    // Two findings (detected problems) are read from the database: a stalled cutover to another
    // publisher, and events that Debezium may have missed. This process may have no relay to report
    // them, and a relay's finding may be outdated.
    if let Ok(cutover) = api.view.cutover().await {
        super::findings::set_cutover(&mut status.findings, cutover.as_ref());
    }
    if let Ok(Some(seconds)) = api.view.cdc_gap_seconds().await {
        super::findings::add_cdc_gap(&mut status.findings, seconds);
    }
    Ok(Json(status))
}
