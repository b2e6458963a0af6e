//! Held records, and actions on them.

pub use library_operator_api::inbox::*;

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who, variant};
use crate::api::wire::RecordActionRequest;
use crate::operator::api::actions::perform;
use application_core::operator::ports::{HeldRecord, OperatorAction, ResumeRequest};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::inbox::Resume;

/// List held records
#[utoipa::path(get, path = "/internal/operations/messaging/inbox", tag = "inbox",
    responses((status = OK, description = "The held records", body = HeldRecords)), security(("token" = ["outbox:read"])))]
pub(crate) async fn held(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<HeldRecords>, ApiError> {
    let held = api.held(&who, None, HeldRecords::MOST).await?;
    let records = held.into_iter().map(HeldLine::from).collect();
    Ok(Json(HeldRecords { records }))
}

/// Get a held record
#[utoipa::path(get, path = "/internal/operations/messaging/inbox/{record}", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")),
    responses((status = OK, description = "The record", body = HeldLine)), security(("token" = ["outbox:read"])))]
pub(crate) async fn record(
    State(api): State<Api>,
    Who(who): Who,
    PathId(record): PathId<HeldRecord>,
) -> Result<Json<HeldLine>, ApiError> {
    let held = api.held(&who, Some(&record), 1).await?.pop();
    held.map(|held| Json(held.into()))
        .ok_or_else(|| Code::NOT_FOUND.into())
}

/// Retry or skip a held record
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/{record}/dispositions", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")), request_body = RecordActionRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = crate::api::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn resume(
    State(api): State<Api>,
    Who(who): Who,
    PathId(record): PathId<HeldRecord>,
    Key(key): Key,
    Body(request): Body<RecordActionRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Resume(ResumeRequest {
        record,
        row_version: request.row_version,
        how: variant("disposition", Resume::ALL, &request.disposition)?,
    });
    perform(&api, &who, request.into_action(key, action)?).await
}
