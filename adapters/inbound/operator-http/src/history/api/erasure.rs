//! The routes of erasures, which need two operators.

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Query, Reasoned as _, Who, optional, variant};
use crate::operator::api::actions::respond;
use application_core::history::ports::erasure::{
    ErasureRefusal, ErasureStepCommand, ErasureSubject,
};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::erasure::{ErasureState, ErasureStep, StepError};
use domain_core::identity::{AggregateId, AggregateType, CommandId, SYSTEM_SCOPE, TenantScope};
use library_operator_api::erasure::{
    EraseRequest, Erasure, ErasureList, ErasureOffsets, ErasureQuery, ErasureStepRequest,
};
use library_operator_api::verification::PageQuery;
use library_operator_api::wire::Current;

/// Preview the erasure of an aggregate or a tenant
///
/// Counts the matching events and held records. Nothing is deleted until a second operator has approved the erasure and
/// it is applied.
#[utoipa::path(post, path = "/internal/operations/messaging/erasures", tag = "events", request_body = EraseRequest,
    responses((status = OK, description = "Its `erasureId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn request_erasure(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<EraseRequest>,
) -> Result<Response, ApiError> {
    let subject = subject(request.clone())?;
    Ok(respond(api.history.request_erasure(&principal, &key, request.why()?, &subject).await?))
}

/// Approve, apply or cancel an erasure
///
/// The approver must be neither the requester nor the operator who applies it. `approval` is ignored. An applied
/// erasure cannot be stopped or undone.
#[utoipa::path(post, path = "/internal/operations/messaging/erasures/{erasureId}/steps", tag = "events",
    params(("erasureId" = String, Path, description = "The erasure's id")), request_body = ErasureStepRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn step_erasure(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(erasure): PathId<CommandId>,
    Key(key): Key,
    Body(request): Body<ErasureStepRequest>,
) -> Result<Response, ApiError> {
    let step = variant("step", ErasureStep::ALL, &request.step)?;
    let discard_undelivered = request.discard_undelivered;
    if discard_undelivered && step != ErasureStep::Apply {
        return Err(ApiError::invalid("/discardUndelivered: applies only to the step APPLY"));
    }

    let command = ErasureStepCommand { erasure, step, discard_undelivered };
    let outcome = api.history.step_erasure(&principal, &key, request.why()?, &command).await?;
    outcome.map(respond).map_err(rejection)
}

/// List the latest 100 erasures, including those awaiting approval
#[utoipa::path(get, path = "/internal/operations/messaging/erasures", tag = "events", params(ErasureQuery),
    responses((status = OK, description = "The erasures", body = ErasureList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn erasures(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<ErasureQuery>,
) -> Result<Json<ErasureList>, ApiError> {
    let aggregate = optional("aggregate", query.aggregate.map(AggregateId::parse))?;
    let erasures = api
        .history
        .erasures(&principal, aggregate.as_ref())
        .await?
        .into_iter()
        .map(Into::into)
        .collect();
    Ok(Json(ErasureList { erasures }))
}

/// Get an erasure's preview, progress and result
#[utoipa::path(get, path = "/internal/operations/messaging/erasures/{erasureId}", tag = "events",
    params(("erasureId" = String, Path, description = "The erasure's id")),
    responses((status = OK, description = "The erasure", body = Erasure)), security(("token" = ["outbox:read"])))]
pub(crate) async fn erasure(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(id): PathId<CommandId>,
) -> Result<Json<Erasure>, ApiError> {
    let erasure = api.history.erasure(&principal, &id).await?;
    // The reason is stored only in the audit log's row for the request.
    let reason = api.erasure_request(&principal, &id).await?.and_then(|row| row.entry.reason);
    Ok(Json(Erasure { reason, ..erasure.into() }))
}

/// List the topic records that an erasure could not delete
#[utoipa::path(get, path = "/internal/operations/messaging/erasures/{erasureId}/offsets", tag = "events",
    params(("erasureId" = String, Path, description = "The erasure's id"), PageQuery),
    responses((status = OK, description = "A page of records", body = ErasureOffsets)), security(("token" = ["outbox:read"])))]
pub(crate) async fn erasure_offsets(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(id): PathId<CommandId>,
    Query(page): Query<PageQuery>,
) -> Result<Json<ErasureOffsets>, ApiError> {
    let (after, limit) = page.bounds();
    let records = api.history.erasure_offsets(&principal, &id, after, limit).await?;
    Ok(Json(ErasureOffsets::new(records, limit)))
}

/// The aggregate or tenant that a request asks to erase.
fn subject(request: EraseRequest) -> Result<ErasureSubject, ApiError> {
    let aggregate = optional("aggregate", request.aggregate.map(AggregateId::parse))?;
    let aggregate_type =
        optional("aggregateType", request.aggregate_type.map(AggregateType::parse))?;
    let tenant = optional("tenant", request.tenant.as_deref().map(TenantScope::from_stored))?;

    match (aggregate, aggregate_type, tenant) {
        (Some(id), aggregate_type, tenant) => {
            Ok(ErasureSubject::Aggregate { id, aggregate_type, tenant })
        }
        (None, Some(_), _) => Err(ApiError::invalid("/aggregateType: requires `aggregate`")),
        (None, None, None) => {
            Err(ApiError::invalid("/aggregate: is required unless `tenant` is given"))
        }
        (None, None, Some(tenant)) if tenant.as_str() == SYSTEM_SCOPE => Err(ApiError::invalid(
            "/tenant: `system` stands for all events without a tenant; name an aggregate as well",
        )),
        (None, None, Some(tenant)) => Ok(ErasureSubject::Tenant(tenant)),
    }
}

/// The API error for a refused step, which says what to do next.
fn rejection(refusal: ErasureRefusal) -> ApiError {
    let state = match refusal {
        ErasureRefusal::Step(StepError::State(state)) => state,
        ErasureRefusal::Step(StepError::SecondPerson) => {
            let detail = "An erasure must be approved by a second person, who neither requested it nor applies it. \
                          An approval reference does not count.";
            return ApiError::detailed(Code::NO_APPROVAL, detail.to_owned());
        }
        ErasureRefusal::Undelivered(events) => {
            let detail = format!(
                "Nothing was erased, because these are not delivered yet: {events}. One of them may tell a receiver \
                 to delete its data. Apply the erasure again once they are delivered, or use \
                 `--discard-undelivered` to erase them undelivered."
            );
            return ApiError::detailed(Code::NOT_DRAINED, detail);
        }
        ErasureRefusal::Other(refusal) => return refusal.into(),
    };

    let next = match state {
        ErasureState::Counting => "Wait for its preview, or cancel it.",
        ErasureState::Previewed => "Approve or cancel it.",
        ErasureState::Approved => "Apply or cancel it.",
        ErasureState::Running => "It continues until it is done.",
        ErasureState::Done | ErasureState::Cancelled => "Request another erasure if you need one.",
    };
    let detail = format!("The step is not allowed for an erasure that is {state}. {next}");
    let mut error = ApiError::detailed(Code::NO_SUCH_STEP, detail);
    error.problem.current = Some(Current::in_state(state.as_str()));
    error
}
