//! The read routes for events that are scheduled to enter the outbox later.
//! The module `described` generates the routes that change them.

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{PathId, Query, Who};
use axum::Json;
use axum::extract::State;
use domain_core::identity::EventId;
use library_operator_api::scheduled::{ScheduledLine, ScheduledList, ScheduledQuery};

const DEFAULT_LIMIT: u32 = 100;

/// Count and list scheduled events
#[utoipa::path(get, path = "/internal/operations/messaging/scheduled", tag = "outbox", params(ScheduledQuery),
    responses((status = OK, description = "A page of scheduled events", body = ScheduledList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn scheduled_events(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<ScheduledQuery>,
) -> Result<Json<ScheduledList>, ApiError> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    Ok(Json(api.scheduled_events(&principal, query.into(), limit).await?.into()))
}

/// Get a scheduled event
#[utoipa::path(get, path = "/internal/operations/messaging/scheduled/{eventId}", tag = "outbox",
    params(("eventId" = String, Path, description = "The event's id")),
    responses((status = OK, description = "The event", body = ScheduledLine)), security(("token" = ["outbox:read"])))]
pub(crate) async fn scheduled_event(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
) -> Result<Json<ScheduledLine>, ApiError> {
    Ok(Json(api.scheduled_event(&principal, &event_id).await?.into()))
}
