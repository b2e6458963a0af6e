//! Subscriptions: state and lag, and recovery from topic changes.

pub use library_operator_api::subscriptions::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who};
use crate::api::wire::ReasonRequest;
use crate::operator::api::actions::respond;
use application_core::operator::ports::SubscriptionAction;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::identity::{ConsumerId, LogicalDestinationId};

/// List subscriptions with their state and lag
#[utoipa::path(get, path = "/internal/operations/messaging/subscriptions", tag = "inbox",
    responses((status = OK, description = "The subscriptions", body = SubscriptionList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn subscriptions(
    State(api): State<Api>,
    Who(who): Who,
) -> Result<Json<SubscriptionList>, ApiError> {
    Ok(Json(api.subscriptions(&who).await?.into()))
}

/// Accept a cluster change or log truncation, and resume at the start of the affected partitions
#[utoipa::path(post, path = "/internal/operations/messaging/subscriptions/{name}/reset", tag = "inbox",
    params(("name" = String, Path, description = "The subscription")), request_body = ReasonRequest,
    responses((status = OK, description = "The accepted changes", body = crate::api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn reset(
    State(api): State<Api>,
    Who(who): Who,
    PathId(consumer): PathId<ConsumerId>,
    Key(key): Key,
    Body(request): Body<ReasonRequest>,
) -> Result<Response, ApiError> {
    let action = SubscriptionAction::Reset(consumer);
    Ok(respond(
        api.administer(&who, &key, request.why()?, &action).await?,
    ))
}

/// Send to added partitions without waiting for lagging consumer groups
#[utoipa::path(post, path = "/internal/operations/messaging/handovers/{destination}/force", tag = "outbox",
    params(("destination" = String, Path, description = "The destination")), request_body = ReasonRequest,
    responses((status = OK, description = "The handovers that were ended", body = crate::api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn force_handover(
    State(api): State<Api>,
    Who(who): Who,
    PathId(destination): PathId<LogicalDestinationId>,
    Key(key): Key,
    Body(request): Body<ReasonRequest>,
) -> Result<Response, ApiError> {
    let action = SubscriptionAction::ForceHandover(destination);
    Ok(respond(
        api.administer(&who, &key, request.why()?, &action).await?,
    ))
}
