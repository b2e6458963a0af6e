//! Previews a bulk action on events or held records that are listed by id, each with the version
//! that the operator saw.
//! After the preview they use the routes of [`super::bulk`].

use super::actions::{rejected, respond};
use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, Reasoned as _, Who, variant};
use application_core::operator::ports::listed::{ListedEvent, ListedItems, ListedSelection};
use application_core::operator::ports::{Filter, HeldRecord};
use application_core::operator::submit;
use axum::extract::State;
use axum::response::Response;
use domain_core::delivery::Disposition;
use library_operator_api::listed::ListedRequest;

/// Preview a destructive bulk action on up to 100 listed events or held records
///
/// The request is rejected if any of them has changed. Approve and apply it with `POST /bulk/{bulkId}/steps`.
#[utoipa::path(post, path = "/internal/operations/messaging/selections", tag = "bulk", request_body = ListedRequest,
    responses((status = OK, description = "The preview; its `bulkId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn select_listed(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<ListedRequest>,
) -> Result<Response, ApiError> {
    let (items, allowed_dispositions) = match (&request.events[..], &request.records[..]) {
        (events @ [_, ..], []) => {
            let events = parse_all("events", "EVENT_ID@GENERATION.VERSION", events, parse_event)?;
            (ListedItems::Events(events), Disposition::ALL)
        }
        ([], records @ [_, ..]) => {
            let records = parse_all("records", "RECORD@VERSION", records, parse_record)?;
            (ListedItems::HeldRecords(records), &[Disposition::Skip][..])
        }
        _ => {
            return Err(ApiError::invalid("request body: must have either `events` or `records`"));
        }
    };

    let selection = ListedSelection {
        items,
        disposition: variant("disposition", allowed_dispositions, &request.disposition)?,
        filter: Filter::default(),
    };
    let outcome = submit(&api.operators, &principal, &key, request.why()?, selection).await?;
    outcome.map(respond).map_err(rejected)
}

/// Parses each entry of the request's list `member`. An error names the expected `syntax`.
fn parse_all<T>(
    member: &str,
    syntax: &str,
    targets: &[String],
    parse: fn(&str) -> Option<T>,
) -> Result<Vec<T>, ApiError> {
    let parsed = targets.iter().enumerate().map(|(index, target)| {
        parse(target)
            .ok_or_else(|| ApiError::invalid(format!("/{member}/{index}: must be {syntax}")))
    });
    parsed.collect()
}

/// Parses `EVENT_ID@GENERATION.VERSION`.
fn parse_event(target: &str) -> Option<ListedEvent> {
    let (id, version) = target.rsplit_once('@')?;
    let (generation, version) = version.split_once('.')?;
    Some(ListedEvent {
        id: id.parse().ok()?,
        generation: generation.parse().ok()?,
        row_version: version.parse().ok()?,
    })
}

/// Parses `RECORD@VERSION` into the record's id and its row version.
fn parse_record(target: &str) -> Option<(HeldRecord, i64)> {
    let (record, version) = target.rsplit_once('@')?;
    Some((record.parse().ok()?, version.parse().ok()?))
}
