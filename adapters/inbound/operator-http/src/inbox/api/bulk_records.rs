//! The route that previews a bulk action on *held* records, which a consumer could not apply and
//! which wait for an operator. Its later steps use the routes of [`crate::operator::api::bulk`].
//! This module also assembles the response for every kind of bulk action.

use library_operator_api::bulk_records::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Body, Key, Reasoned as _, Who, instant, optional, variant};
use crate::operator::api::actions::respond;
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

/// Adds to each bulk action its filter, its request and approvals from the audit log, and the
/// progress of a republish.
pub(crate) async fn details(
    api: &Api,
    principal: &Principal,
    mut bulks: Vec<BulkStatus>,
) -> Result<Vec<BulkProgress>, ApiError> {
    let filters = api.hold_filters(principal, &bulks).await?;

    // A batch may have committed since `bulks` was read. A republish's own totals include it, and
    // so agree with its count of partly resent aggregates.
    let mut republishes = api.history.republish_statuses(principal, &bulks).await?;
    for bulk in &mut bulks {
        if let Some(republish) = republishes.get(bulk.id.as_str()) {
            let refusals = std::mem::take(&mut bulk.refusals);
            *bulk = BulkStatus { refusals, ..republish.bulk.clone() };
        }
    }

    let requests = api.bulk_requests(principal, &bulks).await?;
    let approved = bulks.iter().filter(|bulk| bulk.approver.is_some());
    let approvals =
        api.approvals_of(principal, approved.map(|bulk| bulk.id.as_str()).collect()).await?;

    let details = bulks.into_iter().map(|bulk| {
        let request = requests.iter().find(|row| row.entry.subject == bulk.id.as_str());
        BulkProgress {
            records: filters.get(bulk.id.as_str()).map(stored_filter),
            republish: republishes.remove(bulk.id.as_str()).map(Into::into),
            requested: request.map(Into::into),
            approvals: Requested::approvals(bulk.id.as_str(), &approvals),
            listed: request.and_then(|row| listed(&row.entry.details)),
            to_version: request.and_then(|row| {
                serde_json::from_str::<Value>(&row.entry.details).ok()?["toVersion"].as_u64()
            }),
            ..bulk.into()
        }
    });
    let mut details: Vec<_> = details.collect();
    note_pauses(api, principal, &mut details).await?;
    Ok(details)
}

/// Tells each retry of held records which of its subscriptions are paused.
async fn note_pauses(
    api: &Api,
    principal: &Principal,
    bulks: &mut [BulkProgress],
) -> Result<(), ApiError> {
    if !bulks.iter().any(BulkProgress::retries_records) {
        return Ok(());
    }
    let mut paused = api.subscriptions(principal).await?;
    paused.retain(|subscription_status| {
        subscription_status.is_paused && subscription_status.stored > 0
    });

    for bulk in bulks.iter_mut().filter(|bulk| bulk.retries_records()) {
        let wanted = bulk.records.as_ref().and_then(|filter| filter.subscription.as_ref());
        let names = paused.iter().map(|subscription_status| subscription_status.consumer.clone());
        bulk.paused_subscriptions =
            names.filter(|name| wanted.is_none_or(|wanted| wanted == name)).collect();
        bulk.paused_subscriptions.dedup();
    }
    Ok(())
}

/// The listed items in the audit details of a bulk action's request.
fn listed(details: &str) -> Option<Vec<String>> {
    let mut details: Value = serde_json::from_str(details).ok()?;
    serde_json::from_value(details.get_mut("listed")?.take()).ok()
}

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
