//! The routes that list, show, retry and skip held records.

pub(crate) use library_operator_api::inbox::*;

use super::query::{cursor, search};
use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Query, Reasoned as _, Who, variant};
use crate::operator::api::actions::perform;
use application_core::operator::Principal;
use application_core::operator::ports::{HeldRecord, Hold, OperatorAction, ResumeRequest};
use application_core::shell::command;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::identity::EventId;
use domain_core::inbox::Resume;
use library_operator_api::records::RecordQuery;
use library_operator_api::wire::{Current, RecordActionRequest};

/// List held records
#[utoipa::path(get, path = "/internal/operations/messaging/inbox", tag = "inbox", params(RecordQuery),
    responses((status = OK, description = "The held records", body = HeldRecords)), security(("token" = ["outbox:read"])))]
pub(crate) async fn held(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<RecordQuery>,
) -> Result<Json<HeldRecords>, ApiError> {
    let page = api.search_held(&principal, &search(query)?).await?;
    let mut list = HeldRecords::from(with_details(&api, &principal, page.records).await?);
    list.next_cursor = page.next.map(cursor);
    list.counts = page.counts.into();
    Ok(Json(list))
}

/// Get a held record
#[utoipa::path(get, path = "/internal/operations/messaging/inbox/{record}", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")),
    responses((status = OK, description = "The record", body = HeldLine)), security(("token" = ["outbox:read"])))]
pub(crate) async fn record(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(record): PathId<HeldRecord>,
) -> Result<Json<HeldLine>, ApiError> {
    let limit = 1;
    let held = api.held(&principal, Some(&record), limit).await?;
    let held = with_details(&api, &principal, held).await?.pop();
    match held {
        Some(held) => Ok(Json(held)),
        None => Err(not_held(api.history.event_at(&principal, &record).await?)),
    }
}

/// The error for a record that is not held, which names its event if that is known.
fn not_held(event: Option<EventId>) -> ApiError {
    let Some(event) = event else {
        return Code::NOT_FOUND.into();
    };
    let detail = format!(
        "The record is not held; it may have been delivered or skipped. `{}` shows its outcome.",
        command("events show", &event)
    );
    let mut error = ApiError::detailed(Code::NOT_FOUND, detail);
    error.problem.current =
        Some(Current { event_id: Some(event.to_string()), ..Current::default() });
    error
}

/// Adds each record's aggregate, contract and failed attempts.
async fn with_details(
    api: &Api,
    principal: &Principal,
    held: Vec<Hold>,
) -> Result<Vec<HeldLine>, ApiError> {
    let records = Vec::from_iter(held.iter().map(|hold| hold.record.clone()));
    let mut details = api.retry_details(principal, &records).await?;
    let held = held.into_iter().map(|hold| {
        let details = details.remove(&hold.record.to_string());
        HeldLine { details: details.map(Into::into), ..hold.into() }
    });
    Ok(held.collect())
}

/// Retry or skip a held record, or skip a record in backoff
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/{record}/dispositions", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")), request_body = RecordActionRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn resume(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(record): PathId<HeldRecord>,
    Key(key): Key,
    Body(request): Body<RecordActionRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Resume(ResumeRequest {
        record,
        row_version: request.row_version,
        how: variant("disposition", Resume::ALL, &request.disposition)?,
    });
    perform(&api, &principal, request.into_action(key, action)?).await
}
