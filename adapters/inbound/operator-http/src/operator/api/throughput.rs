//! Throughput and latency over the last hour.

pub use library_operator_api::throughput::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use axum::Json;
use axum::extract::State;

/// Get events delivered and their latency, per minute, for the last hour
#[utoipa::path(get, path = "/internal/operations/messaging/throughput", tag = "outbox",
    responses((status = OK, description = "Sixty one-minute intervals", body = Throughput)),
    security(("token" = ["outbox:read"])))]
pub(crate) async fn throughput(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<Throughput>, ApiError> {
    let minutes = api.minutes(&who).await?.map(MinuteLine::from);
    Ok(Json(Throughput {
        minutes: minutes.into(),
    }))
}
