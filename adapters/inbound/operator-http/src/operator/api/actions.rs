//! The routes of operator actions on events and on the outbox, and the helpers with which every
//! action route responds. A *disposition* changes an event's state, as a requeue or a skip does.
//!
//! Repeating a request returns the same response and changes nothing.

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who, field, optional, variant};
use application_core::operator::actions::Rejection;
use application_core::operator::ports::{
    ActionOutcome, DispositionRequest, FUTILE_REQUEUE, OperatorAction, Refusal,
};
use application_core::operator::{ActionRequest, Denial, Principal};
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use domain_core::authority::Authority;
use domain_core::delivery::{Disposition, State as EventState};
use domain_core::identity::{EventId, LogicalDestinationId};
use library_operator_api::wire::{
    EpochRequest, EventActionRequest, FreezeRequest, LegalHoldRequest, PauseRequest, RebindRequest,
};
use std::time::Duration;

/// Requeue, hold, skip, compensate or accept an event
#[utoipa::path(post, path = "/internal/operations/messaging/outbox/{eventId}/dispositions", tag = "events",
    params(("eventId" = String, Path, description = "The event's id")), request_body = EventActionRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn dispose(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
    Key(key): Key,
    Body(request): Body<EventActionRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Dispose(DispositionRequest {
        event_id,
        generation: request.delivery_generation,
        row_version: request.row_version,
        disposition: variant("disposition", Disposition::ALL, &request.disposition)?,
        compensating_event: optional(
            "compensatingEventId",
            request.compensating_event_id.clone().map(EventId::parse),
        )?,
    });
    perform(&api, &principal, request.into_action(key, action)?).await
}

/// Place or remove an event's legal hold, which exempts it from retention
#[utoipa::path(post, path = "/internal/operations/messaging/outbox/{eventId}/legal-hold", tag = "events",
    params(("eventId" = String, Path, description = "The event's id")), request_body = LegalHoldRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:control"])))]
pub(crate) async fn legal_hold(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(event_id): PathId<EventId>,
    Key(key): Key,
    Body(request): Body<LegalHoldRequest>,
) -> Result<Response, ApiError> {
    let held = request.held;
    perform(
        &api,
        &principal,
        request.into_action(key, OperatorAction::LegalHold { event_id, held })?,
    )
    .await
}

/// Pause or unpause delivery for an aggregate, a destination or the whole outbox
#[utoipa::path(post, path = "/internal/operations/messaging/fences", tag = "outbox", request_body = PauseRequest,
    operation_id = "fence",
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn pause(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<PauseRequest>,
) -> Result<Response, ApiError> {
    let pause = super::pauses::target(&api, &principal, &request).await?;
    let paused = request.paused;
    let action = request.into_action(key, OperatorAction::Pause { pause, paused })?;
    // An unpause that changes nothing explains that each target is paused separately.
    perform(&api, &principal, action).await.map_err(|mut error| {
        if error.problem.code == Code::UNCHANGED.as_str() && !paused {
            super::pauses::NOT_PAUSED.clone_into(&mut error.problem.detail);
        }
        error
    })
}

/// Reassign pending events to the topic's current partitions
///
/// Each request moves a limited number of events. Repeat it with a new `Idempotency-Key` while the result has `more:
/// true`.
#[utoipa::path(post, path = "/internal/operations/messaging/rebindings", tag = "outbox", request_body = RebindRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn rebind(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<RebindRequest>,
) -> Result<Response, ApiError> {
    let destination =
        field("destination", LogicalDestinationId::parse(request.destination.clone()))?;
    perform(&api, &principal, request.into_action(key, OperatorAction::Rebind { destination })?)
        .await
}

/// Freeze the outbox so that appends fail, or unfreeze it
#[utoipa::path(post, path = "/internal/operations/messaging/admission", tag = "outbox", request_body = FreezeRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn admission(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<FreezeRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Admission {
        frozen: request.frozen,
        wait: Duration::from_secs(request.wait_seconds.into()),
    };
    perform(&api, &principal, request.into_action(key, action)?).await
}

/// Start a new epoch with another publishing authority
#[utoipa::path(post, path = "/internal/operations/messaging/epoch", tag = "outbox", request_body = EpochRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:control"])))]
pub(crate) async fn epoch(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<EpochRequest>,
) -> Result<Response, ApiError> {
    let action = OperatorAction::Epoch {
        expected: request.expected,
        authority: variant("authority", Authority::ALL, &request.authority)?,
        wait: Duration::from_secs(request.wait_seconds.into()),
    };
    perform(&api, &principal, request.into_action(key, action)?).await
}

/// Executes an action and builds its response. A requeue of an event in `HOLD` is rejected only if
/// its payload is invalid, so that error says that sending the same bytes cannot help.
pub(crate) async fn perform(
    api: &Api,
    principal: &Principal,
    request: ActionRequest,
) -> Result<Response, ApiError> {
    let disposition = match &request.action {
        OperatorAction::Dispose(request) => Some(request.disposition),
        OperatorAction::Select(selection) => Some(selection.disposition),
        _ => None,
    };

    let outcome = api.act(principal, request).await.map_err(|denial| {
        let is_futile = disposition == Some(Disposition::Requeue)
            && matches!(denial, Denial::Refused(Refusal::State(EventState::Hold)));
        let mut error = ApiError::from(denial);
        if is_futile {
            FUTILE_REQUEUE.clone_into(&mut error.problem.detail);
        }
        error
    });
    Ok(respond(outcome?))
}

/// The response with an action's stored JSON `outcome`. `again` is set for a repeated request.
pub(crate) fn respond(ActionOutcome { outcome, again }: ActionOutcome) -> Response {
    let headers = [(CONTENT_TYPE, "application/json")];
    // A repeated request gets the same body, so only this header identifies it.
    let replayed = again.then_some([("idempotency-replayed", "true")]);
    (headers, replayed, outcome).into_response()
}

/// The API error for an action that the store has rejected.
pub(crate) fn rejected(rejection: Rejection) -> ApiError {
    match rejection {
        Rejection::NotFound(detail) => ApiError::detailed(Code::NOT_FOUND, detail),
        Rejection::NotAllowed(detail) => ApiError::detailed(Code::NO_SUCH_STEP, detail),
        Rejection::Unchanged(detail) => ApiError::detailed(Code::UNCHANGED, detail),
        Rejection::Refused(refusal) => refusal.into(),
    }
}

/// Performs a step of a bulk action or replay, for which `NO_APPROVAL` always means a second
/// operator's.
pub(crate) async fn perform_step(
    api: &Api,
    principal: &Principal,
    request: ActionRequest,
) -> Result<Response, ApiError> {
    perform(api, principal, request).await.map_err(|error| {
        if error.problem.code != Code::NO_APPROVAL.as_str() {
            return error;
        }
        let detail = "This needs two people: \
                      one operator approves it, and a different one starts it. \
                      An approval reference does not count.";
        ApiError::detailed(Code::NO_APPROVAL, detail.to_owned())
    })
}
