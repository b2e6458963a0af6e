//! Subscriptions: state and lag.

pub use library_operator_api::subscriptions::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use axum::Json;
use axum::extract::State;

/// List subscriptions with their state and lag
#[utoipa::path(get, path = "/internal/operations/messaging/subscriptions", tag = "inbox",
    responses((status = OK, description = "The subscriptions", body = SubscriptionList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn subscriptions(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<SubscriptionList>, ApiError> {
    Ok(Json(api.subscriptions(&who).await?.into()))
}
