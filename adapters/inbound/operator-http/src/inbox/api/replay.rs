//! Replays: a consumer first counts part of a topic, then consumes it again when an operator starts
//! the replay.

pub(crate) use library_operator_api::replay::*;

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Body, Key, PathId, Reasoned as _, Who, field, instant, variant};
use crate::operator::api::actions::{perform, respond};
use application_core::inbox::ports::{
    ContractFilter, OffsetRange, ReplayRequest, ReplaySelection, ReplayStatus,
};
use application_core::operator::ports::{OperatorAction, SubscriptionAction};
use application_core::operator::{Denial, Principal};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use domain_core::bulk::BulkStep;
use domain_core::identity::{CommandId, ConsumerId, ContractId, EventId};
use library_operator_api::wire::StepRequest;

/// The maximum number of replays in a response.
const MAX_LISTED: u32 = 100;

/// List the latest 100 replays, and older ones that await approval
#[utoipa::path(get, path = "/internal/operations/messaging/replays", tag = "inbox",
    responses((status = OK, description = "The replays", body = Replays)), security(("token" = ["outbox:read"])))]
pub(crate) async fn replays(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<Replays>, ApiError> {
    let mut replays = api.replays(&principal, None, MAX_LISTED).await?;
    // A replay that reprocesses events waits for approval, so it stays listed however old it is.
    let mut older = api.view.unstarted_reprocessing(MAX_LISTED).await.map_err(Denial::from)?;
    older.retain(|replay| replays.iter().all(|listed| listed.id != replay.id));
    replays.extend(older);
    Ok(Json(Replays { replays: with_requests(&api, &principal, replays).await? }))
}

/// Adds each replay's request and approvals from the audit log.
async fn with_requests(
    api: &Api,
    principal: &Principal,
    replays: Vec<ReplayStatus>,
) -> Result<Vec<ReplayLine>, ApiError> {
    let requests = api.replay_requests(principal, &replays).await?;
    let ids = replays.iter().map(|replay| replay.id.as_str());
    let approvals = api.approvals_of(principal, ids.collect()).await?;
    Ok(replays.into_iter().map(|replay| ReplayLine::new(replay, &requests, &approvals)).collect())
}

/// Get a replay's progress
#[utoipa::path(get, path = "/internal/operations/messaging/replays/{id}", tag = "inbox",
    operation_id = "replay",
    params(("id" = String, Path, description = "The replay's id")),
    responses((status = OK, description = "The replay", body = ReplayLine)), security(("token" = ["outbox:read"])))]
pub(crate) async fn status(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(replay): PathId<CommandId>,
) -> Result<Json<ReplayLine>, ApiError> {
    let limit = 1;
    let found = api.replays(&principal, Some(&replay), limit).await?;
    Ok(Json(with_requests(&api, &principal, found).await?.pop().ok_or(Code::NOT_FOUND)?))
}

/// Preview a replay
///
/// The consumer counts the matching records. Nothing is applied until the replay is started.
#[utoipa::path(post, path = "/internal/operations/messaging/replays", tag = "inbox", request_body = library_operator_api::wire::ReplayRequest,
    responses((status = OK, description = "The new replay; its id is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn ask(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<library_operator_api::wire::ReplayRequest>,
) -> Result<Response, ApiError> {
    let request = super::replay_check::checked(&api, &principal, request).await?;
    let events = request.events.iter().cloned().map(EventId::parse);
    let replay = ReplayRequest {
        consumer: field("consumer", ConsumerId::parse(request.consumer.clone()))?,
        topic: request.topic.clone(),
        selection: ReplaySelection {
            since: instant("since", request.since.as_deref())?,
            until: instant("until", request.until.as_deref())?,
            part: request.partition.map(|partition| OffsetRange {
                partition,
                begin: request.begin,
                end: request.end.unwrap_or(i64::MAX),
            }),
            events: field("events", events.collect())?,
        },
        reprocess: request.reprocess,
        rate: request.rate,
    };

    // A replay with a contract filter is a different action in the store.
    let Some(contract) = request.contract.clone() else {
        return perform(
            &api,
            &principal,
            request.into_action(key, OperatorAction::Replay(replay))?,
        )
        .await;
    };

    let filter = ContractFilter {
        contract: field("contract", ContractId::parse(contract))?,
        version: request.payload_version,
    };
    let action = SubscriptionAction::Replay(replay, filter);
    Ok(respond(api.administer(&principal, &key, request.why()?, &action).await?))
}

/// Approve, start (`APPLY`), pause, resume or cancel a replay
#[utoipa::path(post, path = "/internal/operations/messaging/replays/{id}/steps", tag = "inbox",
    operation_id = "step_replay",
    params(("id" = String, Path, description = "The replay's id")), request_body = StepRequest,
    responses((status = OK, description = "The result, which is also returned for a repeated request", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:disposition"]), ("token" = ["outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn step(
    State(api): State<Api>,
    Who(principal): Who,
    PathId(replay): PathId<CommandId>,
    Key(key): Key,
    Body(request): Body<StepRequest>,
) -> Result<Response, ApiError> {
    let action =
        OperatorAction::ReplayStep { replay, step: variant("step", BulkStep::ALL, &request.step)? };
    crate::operator::api::actions::perform_step(&api, &principal, request.into_action(key, action)?)
        .await
}
