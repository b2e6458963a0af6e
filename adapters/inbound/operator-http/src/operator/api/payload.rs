//! Reading an event's payload.
//!
//! Invariant: a response with a payload must not be cached.

pub(crate) use library_operator_api::payload::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who};
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use domain_core::identity::EventId;
use library_operator_api::wire::PayloadRequest;

/// Read an event's payload; each read is audited
#[utoipa::path(post, path = "/internal/operations/messaging/outbox/{eventId}/payload", tag = "events",
    params(("eventId" = String, Path, description = "The event's id")), request_body = PayloadRequest,
    responses((status = OK, description = "The payload", body = Payload)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(crate) async fn payload(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
    Key(key): Key,
    Body(request): Body<PayloadRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let (details, payload) = api.payload(&principal, &event_id, &key, request.why()?).await?;
    Ok(uncached(event_id.to_string(), details.sensitivity, payload))
}

/// Read a scheduled event's payload; each read is audited
#[utoipa::path(post, path = "/internal/operations/messaging/scheduled/{eventId}/payload", tag = "outbox",
    params(("eventId" = String, Path, description = "The event's id")), request_body = PayloadRequest,
    responses((status = OK, description = "The payload", body = Payload)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(crate) async fn scheduled_payload(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
    Key(key): Key,
    Body(request): Body<PayloadRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let why = request.why()?;
    let (event, payload) = api.scheduled_payload(&principal, &event_id, &key, why).await?;
    let sensitivity = event.sensitivity.unwrap_or_default();
    Ok(uncached(event.event_id, sensitivity, payload))
}

fn uncached(event_id: String, sensitivity: String, payload: String) -> impl IntoResponse {
    let payload = Payload { event_id, sensitivity, payload };
    ([(CACHE_CONTROL, "no-store")], Json(payload))
}
