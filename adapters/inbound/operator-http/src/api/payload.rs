//! What an event carries, for whoever may see it and says why.
//!
//! Invariant: this answer is the only one with a payload, and nobody on its way may keep it.

use super::Api;
use super::problem::No;
use super::request::{Body, Key, Named, Who};
use super::wire::{PayloadOrder, Reasoned as _};
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use domain_core::identity::EventId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What an event carries.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Payload {
    /// The event.
    pub event_id: String,
    /// How its contract says that this is to be handled.
    pub sensitivity: String,
    /// The exact text that its writer appended: JSON, unless the stored document is damaged.
    pub payload: String,
}

/// Read an event's payload; each time, the audit says who did, and why
#[utoipa::path(post, path = "/internal/operations/messaging/outbox/{eventId}/payload", tag = "events",
    params(("eventId" = String, Path, description = "The event")), request_body = PayloadOrder,
    responses((status = OK, description = "The payload", body = Payload)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(super) async fn payload(
    State(api): State<Api>,
    Who(who): Who,
    Named(event_id): Named<EventId>,
    Key(key): Key,
    Body(order): Body<PayloadOrder>,
) -> Result<impl IntoResponse, No> {
    let (story, payload) = api.payload(&who, &event_id, &key, order.why()?).await?;
    let payload = Payload {
        event_id: event_id.to_string(),
        sensitivity: story.sensitivity,
        payload,
    };
    Ok(([(CACHE_CONTROL, "no-store")], Json(payload)))
}
