//! Records in backoff, and the failed attempts of a stored record.
//!
//! Invariant: a response excerpt is treated like a payload: audited on each read and never cached.

pub use library_operator_api::attempts::*;

use super::records::HeldRecords;
use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who};
use crate::api::wire::ReasonRequest;
use application_core::operator::ports::HeldRecord;
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;

/// List records in backoff
#[utoipa::path(get, path = "/internal/operations/messaging/inbox/retries", tag = "inbox",
    responses((status = OK, description = "The records", body = RetryList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn retries(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<RetryList>, ApiError> {
    let retries = api.pending_retries(&who, HeldRecords::MOST).await?;
    Ok(Json(retries.into()))
}

/// Read a stored record's failed attempts; each read is audited
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/{record}/attempts", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")), request_body = ReasonRequest,
    responses((status = OK, description = "The attempts", body = FailedAttempts)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(crate) async fn attempts(
    State(api): State<Api>,
    Who(who): Who,
    PathId(record): PathId<HeldRecord>,
    Key(key): Key,
    Body(request): Body<ReasonRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let stored = api
        .failed_attempts(&who, &record, &key, request.why()?)
        .await?;
    Ok((
        [(CACHE_CONTROL, "no-store")],
        Json(FailedAttempts::from_stored(&stored)),
    ))
}
