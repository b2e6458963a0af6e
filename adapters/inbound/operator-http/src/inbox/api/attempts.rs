//! The routes that list consumed records awaiting a retry, and read a record's failed attempts with
//! their responses.
//!
//! Invariant: a response excerpt is treated like a payload: audited on each read and never cached.

pub(crate) use library_operator_api::attempts::*;

use super::query::{cursor, search};
use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, PathId, Query, Reasoned as _, Who};
use application_core::operator::ports::HeldRecord;
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use library_operator_api::records::RecordQuery;
use library_operator_api::wire::ReasonRequest;

/// The attempts of each record in a list, which bounds the size of the response.
const LISTED_ATTEMPTS: usize = 3;

/// List records in backoff
#[utoipa::path(get, path = "/internal/operations/messaging/inbox/retries", tag = "inbox", params(RecordQuery),
    responses((status = OK, description = "The records", body = RetryList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn retries(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<RecordQuery>,
) -> Result<Json<RetryList>, ApiError> {
    let search = search(query)?;
    let page = api.search_retrying(&principal, &search).await?;
    let (retries, versions): (Vec<_>, Vec<_>) = page.records.into_iter().unzip();
    let records = Vec::from_iter(retries.iter().map(|retry| retry.record.clone()));
    let mut details = api.retry_details(&principal, &records).await?;
    // A list keeps only each record's latest attempts. A query for one record gets them all.
    if search.record.is_none() {
        for record in details.values_mut() {
            let older = record.failures.len().saturating_sub(LISTED_ATTEMPTS);
            record.failures.drain(..older);
        }
    }

    let mut list = RetryList::from(retries);
    for (line, version) in list.records.iter_mut().zip(versions) {
        line.row_version = Some(version);
        line.details = details.remove(&line.record).map(Into::into);
    }

    list.next_cursor = page.next.map(cursor);
    list.counts = page.counts.into();
    Ok(Json(list))
}

/// Read a stored record's failed attempts; each read is audited
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/{record}/attempts", tag = "inbox",
    params(("record" = String, Path, description = "The record's id, as `GET /inbox` lists it")), request_body = ReasonRequest,
    responses((status = OK, description = "The attempts", body = FailedAttempts)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(crate) async fn attempts(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(record): PathId<HeldRecord>,
    Key(key): Key,
    Body(request): Body<ReasonRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let stored = api.failed_attempts(&principal, &record, &key, request.why()?).await?;
    Ok(([(CACHE_CONTROL, "no-store")], Json(FailedAttempts::from_stored(&stored))))
}
