//! The routes that preview, approve, apply and monitor a bulk action.

pub(crate) use library_operator_api::bulk::*;

use super::actions;
use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who, instant, optional, variant};
use crate::inbox::api::bulk_records::details;
use application_core::operator::ports::{Filter, OperatorAction, Selection};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::bulk::BulkStep;
use domain_core::delivery::{Disposition, State as EventState};
use domain_core::failure::FailureClass;
use domain_core::identity::{
    AggregateId, CommandId, ContractId, IdentityError, LogicalDestinationId, TenantScope,
};
use library_operator_api::bulk::BulkList;
use library_operator_api::bulk::BulkProgress;
use library_operator_api::wire::{BulkRequest, StepRequest};

/// Validates the filter of an event list or bulk action.
/// Errors put `prefix` before the name of a field.
pub(crate) fn filter(prefix: &str, events: EventSelection) -> Result<Filter, ApiError> {
    let destinations = events.destinations.map(|all| {
        let all = all.into_iter().map(LogicalDestinationId::parse);
        all.collect::<Result<_, IdentityError>>()
    });
    let tenants = events.tenants.map(|all| {
        let all = all.iter().map(|name| TenantScope::from_stored(name));
        all.collect::<Result<_, IdentityError>>()
    });

    let name = |field| format!("{prefix}{field}");
    Ok(Filter {
        state: events.state.and_then(|state| EventState::from_name(&state)),
        class: events.failure.and_then(|name| FailureClass::from_name(&name)),
        contract: optional(&name("contract"), events.contract.map(ContractId::parse))?,
        destinations: optional(&name("destinations"), destinations)?,
        tenants: optional(&name("tenants"), tenants)?,
        before: instant(&name("before"), events.before.as_deref())?,
        aggregate: optional(&name("aggregate"), events.aggregate.map(AggregateId::parse))?,
    })
}

/// Preview a bulk action on events
///
/// Selects and counts the matching events. Nothing changes until the bulk action is applied.
#[utoipa::path(post, path = "/internal/operations/messaging/bulk", tag = "bulk", request_body = BulkRequest,
    responses((status = OK, description = "The preview; its `bulkId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition"]), ("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn select(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<BulkRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Select(Selection {
        filter: filter("events/", request.events.clone())?,
        disposition: variant("disposition", Disposition::ALL, &request.disposition)?,
        canary: request.canary,
        rate: request.rate,
    });
    actions::perform(&api, &principal, request.into_action(key, action)?).await
}

/// Approve, apply, pause, resume or cancel a bulk action
///
/// A destructive bulk action must be approved by a second operator before it is applied.
#[utoipa::path(post, path = "/internal/operations/messaging/bulk/{bulkId}/steps", tag = "bulk",
    params(("bulkId" = String, Path, description = "The bulk action's id")), request_body = StepRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition"]), ("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn step(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(bulk): PathId<CommandId>,
    Key(key): Key,
    Body(request): Body<StepRequest>,
) -> Result<Response, ApiError> {
    let step = variant("step", BulkStep::ALL, &request.step)?;
    actions::perform_step(
        &api,
        &principal,
        request.into_action(key, OperatorAction::Bulk { bulk, step })?,
    )
    .await
}

/// List the latest 100 bulk actions, and older ones that await approval
#[utoipa::path(get, path = "/internal/operations/messaging/bulk", tag = "bulk",
    responses((status = OK, description = "The bulk actions", body = BulkList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn list(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<BulkList>, ApiError> {
    let selections = details(&api, &principal, api.bulks(&principal).await?).await?;
    Ok(Json(BulkList { selections }))
}

/// Get a bulk action's progress
#[utoipa::path(get, path = "/internal/operations/messaging/bulk/{bulkId}", tag = "bulk",
    params(("bulkId" = String, Path, description = "The bulk action's id")),
    responses((status = OK, description = "Its progress", body = BulkProgress)), security(("token" = ["outbox:read"])))]
pub(crate) async fn progress(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(bulk): PathId<CommandId>,
) -> Result<Json<BulkProgress>, ApiError> {
    let found = details(&api, &principal, vec![api.bulk(&principal, &bulk).await?]).await?.pop();
    found.map(Json).ok_or_else(|| Code::NOT_FOUND.into())
}
