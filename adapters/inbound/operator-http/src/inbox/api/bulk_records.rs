//! The route that previews a bulk action on held records. Its later steps use the routes of
//! [`crate::operator::api::bulk`].
//!
//! This module also builds the API's description of every kind of bulk action, including a
//! republish, in [`details`].

use library_operator_api::bulk_records::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, Reasoned as _, Who, instant, optional, variant};
use crate::operator::api::actions::respond;
use application_core::history::ports::republish::RepublishStatus;
use application_core::operator::Principal;
use application_core::operator::ports::{BulkStatus, HoldSelection, SubscriptionAction};
use axum::extract::State;
use axum::response::Response;
use domain_core::identity::{ConsumerId, ContractId, TenantScope};
use domain_core::inbox::{Resume, TroubleClass};
use domain_core::instant::DatabaseInstant;
use library_operator_api::bulk::BulkProgress;
use library_operator_api::timestamp;
use library_operator_api::wire::RecordSelectionRequest;
use serde_json::Value;

/// Builds the API's description of each bulk action. To the stored status it adds the filter of
/// held records, the progress of a republish, the request and approvals from the audit log, and the
/// paused subscriptions that delay it.
pub(crate) async fn details(
    api: &Api,
    principal: &Principal,
    mut bulks: Vec<BulkStatus>,
) -> Result<Vec<BulkProgress>, ApiError> {
    let filters = api.hold_filters(principal, &bulks).await?;
    let mut republishes = api.history.republish_statuses(principal, &bulks).await?;
    for bulk in &mut bulks {
        if let Some(republish) = republishes.get(bulk.id.as_str()) {
            refresh_status(bulk, republish);
        }
    }

    // The audit log has who requested each action, and who approved it.
    let requests = api.bulk_requests(principal, &bulks).await?;
    let approved = bulks.iter().filter(|bulk| bulk.approver.is_some());
    let approvals =
        api.approvals_of(principal, approved.map(|bulk| bulk.id.as_str()).collect()).await?;

    let descriptions = bulks.into_iter().map(|bulk| {
        let request = requests.iter().find(|row| row.entry.subject == bulk.id.as_str());
        BulkProgress {
            records: filters.get(bulk.id.as_str()).map(stored_filter),
            republish: republishes.remove(bulk.id.as_str()).map(Into::into),
            requested: request.map(Into::into),
            approvals: Requested::approvals(bulk.id.as_str(), &approvals),
            listed: request.and_then(|row| explicit_selection(&row.entry.details)),
            to_version: request.and_then(|row| target_contract_version(&row.entry.details)),
            ..bulk.into()
        }
    });
    let mut descriptions: Vec<_> = descriptions.collect();
    note_pauses(api, principal, &mut descriptions).await?;
    Ok(descriptions)
}

/// Replaces a republish's status with the copy that was read together with its progress.
///
/// `bulk` comes from an earlier query, and the republish may have sent more events since. A
/// response that mixed the two would show totals that contradict the progress. The newer copy lacks
/// `refusals`, the events that conflicted or failed, so those are kept.
fn refresh_status(bulk: &mut BulkStatus, republish: &RepublishStatus) {
    let refusals = std::mem::take(&mut bulk.refusals);
    *bulk = BulkStatus { refusals, ..republish.bulk.clone() };
}

/// Sets `paused_subscriptions` in each bulk retry of held records. A paused subscription applies no
/// retried record until it is resumed.
async fn note_pauses(
    api: &Api,
    principal: &Principal,
    bulks: &mut [BulkProgress],
) -> Result<(), ApiError> {
    if !bulks.iter().any(BulkProgress::retries_records) {
        return Ok(());
    }
    let mut paused = api.subscriptions(principal).await?;
    paused.retain(|subscription| {
        // `stored` counts its records that wait in the database, including the held ones. Without
        // any, its pause delays no retry.
        let has_waiting_records = subscription.stored > 0;
        subscription.is_paused && has_waiting_records
    });

    for bulk in bulks.iter_mut().filter(|bulk| bulk.retries_records()) {
        // A filter that names no subscription covers all of them.
        let wanted = bulk.records.as_ref().and_then(|filter| filter.subscription.as_ref());
        let names = paused.iter().map(|subscription| subscription.consumer.clone());
        bulk.paused_subscriptions =
            names.filter(|name| wanted.is_none_or(|wanted| wanted == name)).collect();
        bulk.paused_subscriptions.dedup();
    }
    Ok(())
}

/// The events or records that the operator named one by one instead of giving a filter, each as
/// `ID@VERSION`. `audit_json` is the details of the request's audit row.
fn explicit_selection(audit_json: &str) -> Option<Vec<String>> {
    let mut request: Value = serde_json::from_str(audit_json).ok()?;
    serde_json::from_value(request.get_mut("listed")?.take()).ok()
}

/// The contract version under which a bulk `COMPENSATE` appends its events' payloads again.
fn target_contract_version(audit_json: &str) -> Option<u64> {
    let request: Value = serde_json::from_str(audit_json).ok()?;
    request["toVersion"].as_u64()
}

/// Converts a filter of held records from its stored JSON to the API's form.
fn stored_filter(stored: &Value) -> RecordFilter {
    let text = |member: &str| stored[member].as_str().map(str::to_owned);
    RecordFilter {
        subscription: text("subscription"),
        topic: text("topic"),
        failure: text("failure"),
        contract: text("contract"),
        tenant: text("tenant"),
        before: stored["before"]
            .as_i64()
            .map(DatabaseInstant::from_epoch_micros)
            .map(timestamp::format),
    }
}

/// Preview a bulk retry or skip of held records
///
/// Approve and apply it with `POST /bulk/{bulkId}/steps`.
#[utoipa::path(post, path = "/internal/operations/messaging/inbox/selections", tag = "bulk", request_body = RecordSelectionRequest,
    responses((status = OK, description = "The preview; its `bulkId` is the `Idempotency-Key`", body = library_operator_api::wire::Outcome)),
    security(("token" = ["outbox:read", "outbox:disposition"]), ("token" = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"])))]
pub(crate) async fn select_records(
    State(api): State<Api>,
    Who(principal): Who,
    Key(key): Key,
    Body(request): Body<RecordSelectionRequest>,
) -> Result<Response, ApiError> {
    let filter = request.records.clone();
    let action = SubscriptionAction::Select(HoldSelection {
        how: variant("disposition", Resume::ALL, &request.disposition)?,
        consumer: optional("records/subscription", filter.subscription.map(ConsumerId::parse))?,
        topic: filter.topic,
        class: filter
            .failure
            .map(|name| variant("records/failure", TroubleClass::ALL, &name))
            .transpose()?,
        contract: optional("records/contract", filter.contract.map(ContractId::parse))?,
        tenant: optional("records/tenant", filter.tenant.as_deref().map(TenantScope::from_stored))?,
        before: instant("records/before", filter.before.as_deref())?,
        canary: request.canary,
        rate: request.rate,
    });
    Ok(respond(api.administer(&principal, &key, request.why()?, &action).await?))
}
