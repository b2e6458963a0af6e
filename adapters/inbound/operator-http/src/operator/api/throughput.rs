//! Throughput and latency over the last hour.

pub(crate) use library_operator_api::throughput::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use axum::Json;
use axum::extract::State;

/// Get events delivered and their latency, per minute, for the last hour
///
/// It covers the whole outbox, so it needs roles without limits.
#[utoipa::path(get, path = "/internal/operations/messaging/throughput", tag = "outbox",
    responses((status = OK, description = "Sixty one-minute intervals", body = Throughput)),
    security(("token" = ["outbox:read"])))]
pub(crate) async fn throughput(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<Throughput>, ApiError> {
    let minutes = api.minutes(&principal).await?.map(MinuteLine::from);
    Ok(Json(Throughput { minutes: minutes.into() }))
}

/// Get each subscription's applied and failed deliveries, per minute, for the last hour
#[utoipa::path(get, path = "/internal/operations/messaging/throughput/subscriptions", tag = "inbox",
    responses((status = OK, description = "Sixty one-minute intervals for each subscription", body = SubscriptionThroughput)),
    security(("token" = ["outbox:read"])))]
pub(crate) async fn subscription_throughput(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<SubscriptionThroughput>, ApiError> {
    Ok(Json(api.delivery_history(&principal).await?.into()))
}
