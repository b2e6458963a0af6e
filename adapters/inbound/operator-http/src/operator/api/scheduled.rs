//! Scheduled events. Cancelling one has a descriptor.

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Query, Who};
use axum::Json;
use axum::extract::State;
use library_operator_api::scheduled::{ScheduledList, ScheduledQuery};

/// Count and list scheduled events
#[utoipa::path(get, path = "/internal/operations/messaging/scheduled", tag = "outbox", params(ScheduledQuery),
    responses((status = OK, description = "A page of scheduled events", body = ScheduledList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn scheduled_events(
    State(api): State<Api>,
    Who(who): Who,
    Query(query): Query<ScheduledQuery>,
) -> Result<Json<ScheduledList>, ApiError> {
    let limit = query.limit.unwrap_or(100);
    Ok(Json(
        api.scheduled_events(&who, query.into(), limit)
            .await?
            .into(),
    ))
}
