//! The actions to offer for an event.

pub(crate) use library_operator_api::event_actions::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{PathId, Who};
use axum::Json;
use axum::extract::State;
use domain_core::identity::EventId;

/// List the actions that can succeed on an event
#[utoipa::path(get, path = "/internal/operations/messaging/outbox/{eventId}/actions", tag = "events",
    params(("eventId" = String, Path, description = "The event's id")),
    responses((status = OK, description = "The actions", body = EventActions)), security(("token" = ["outbox:read"])))]
pub(crate) async fn available_actions(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
) -> Result<Json<EventActions>, ApiError> {
    Ok(Json(api.available_actions(&principal, &event_id).await?.into()))
}
