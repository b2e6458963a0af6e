//! Exporting the events of a bulk action. The response has payloads, and must not be cached.

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who};
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use domain_core::identity::CommandId;
use library_operator_api::export::{Export, ExportRequest, ExportedEvent};

/// Export the failed events that a bulk action has selected; each is audited
#[utoipa::path(post, path = "/internal/operations/messaging/bulk/{bulkId}/export", tag = "bulk",
    params(("bulkId" = String, Path, description = "The bulk action's id")), request_body = ExportRequest,
    responses((status = OK, description = "A page of events", body = Export)),
    security(("token" = ["outbox:read", "outbox:payload"])))]
pub(crate) async fn export_bulk(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(bulk): PathId<CommandId>,
    Key(key): Key,
    Body(request): Body<ExportRequest>,
) -> Result<impl IntoResponse, ApiError> {
    let after = request.cursor.as_ref().and_then(|cursor| cursor.parse().ok());
    let page = api.export_bulk(&principal, &bulk, after.unwrap_or(0), &key, request.why()?).await?;
    if page.events.is_empty() && after.is_none() {
        return Err(ApiError::detailed(
            Code::NO_SUCH_STEP,
            "This bulk action has no failed events to export: \
             it is a republish, applies to held records, or its events are gone."
                .to_owned(),
        ));
    }

    let events = page.events.iter().map(|(id, envelope)| ExportedEvent {
        event_id: id.to_string(),
        envelope: String::from_utf8_lossy(envelope).into_owned(),
    });
    let export = Export {
        events: events.collect(),
        next_cursor: page.next.map(|position| position.to_string()),
    };
    Ok(([(CACHE_CONTROL, "no-store")], Json(export)))
}
