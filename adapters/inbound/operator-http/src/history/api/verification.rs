//! Verifications: compare a topic with the events recorded as delivered to it.

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, PathId, Query, Reasoned as _, Who, field, instant};
use crate::operator::api::actions::respond;
use application_core::history::ports::verification::VerificationRequest;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::identity::{CommandId, LogicalDestinationId};
use library_operator_api::verification::{
    PageQuery, Verification, VerificationItems, VerificationList, VerifyRequest,
};

/// Start a verification of a destination's topic
///
/// A `serve` process reads the whole topic in the background. Poll the verification until it is `DONE` or `FAILED`.
#[utoipa::path(post, path = "/internal/operations/messaging/verifications", tag = "outbox", request_body = VerifyRequest,
    responses((status = OK, description = "Its `reportId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition"])))]
pub(crate) async fn start_verification(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(body): Body<VerifyRequest>,
) -> Result<Response, ApiError> {
    let request = VerificationRequest {
        destination: field("destination", LogicalDestinationId::parse(body.destination.clone()))?,
        since: instant("since", body.since.as_deref())?,
    };
    let outcome = api.history.request_verification(&principal, &key, body.why()?, &request);
    Ok(respond(outcome.await?))
}

/// List the latest 100 verifications
#[utoipa::path(get, path = "/internal/operations/messaging/verifications", tag = "outbox",
    responses((status = OK, description = "The verifications", body = VerificationList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn verifications(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<VerificationList>, ApiError> {
    let reports = api.history.verifications(&principal).await?;
    Ok(Json(reports.into_iter().map(Verification::from).collect()))
}

/// Get a verification's progress and result
#[utoipa::path(get, path = "/internal/operations/messaging/verifications/{reportId}", tag = "outbox",
    params(("reportId" = String, Path, description = "The verification's id")),
    responses((status = OK, description = "The verification", body = Verification)), security(("token" = ["outbox:read"])))]
pub(crate) async fn verification(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(id): PathId<CommandId>,
) -> Result<Json<Verification>, ApiError> {
    let report = Verification::from(api.history.verification(&principal, &id).await?);
    Ok(Json(report))
}

/// List the events that a verification found missing or different
#[utoipa::path(get, path = "/internal/operations/messaging/verifications/{reportId}/events", tag = "outbox",
    params(("reportId" = String, Path, description = "The verification's id"), PageQuery),
    responses((status = OK, description = "A page of events", body = VerificationItems)), security(("token" = ["outbox:read"])))]
pub(crate) async fn verification_items(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(id): PathId<CommandId>,
    Query(page): Query<PageQuery>,
) -> Result<Json<VerificationItems>, ApiError> {
    let (after, limit) = page.bounds();
    let items = api.history.verification_items(&principal, &id, after, limit).await?;
    Ok(Json(VerificationItems::new(items, limit)))
}
