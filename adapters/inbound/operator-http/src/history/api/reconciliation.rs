//! The read routes of reconciliation.

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Query, Who, optional};
use application_core::history::ports::reconciliation::DiscrepancyFilter;
use axum::Json;
use axum::extract::State;
use domain_core::identity::LogicalDestinationId;
use library_operator_api::reconciliation::{
    DiscrepancyList, DiscrepancyQuery, ReconciliationStatus,
};

const DEFAULT_LIMIT: u32 = 100;

/// Get how far each destination and subscription is reconciled
#[utoipa::path(get, path = "/internal/operations/messaging/reconciliation", tag = "outbox",
    responses((status = OK, description = "The accounts", body = ReconciliationStatus)), security(("token" = ["outbox:read"])))]
pub(crate) async fn reconciliation_status(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<ReconciliationStatus>, ApiError> {
    Ok(Json(api.history.reconciliation_accounts(&principal).await?.into()))
}

/// List missing events and unexplained records
#[utoipa::path(get, path = "/internal/operations/messaging/reconciliation/discrepancies", tag = "outbox",
    params(DiscrepancyQuery),
    responses((status = OK, description = "A page of discrepancies", body = DiscrepancyList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn discrepancies(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<DiscrepancyQuery>,
) -> Result<Json<DiscrepancyList>, ApiError> {
    let destination = query.destination.map(LogicalDestinationId::parse);
    let filter = DiscrepancyFilter {
        destinations: optional("destination", destination)?.map(|value| vec![value]),
        subscription: query.subscription,
        kind: query.kind,
        event: query.event,
        acknowledged: query.state.as_deref() == Some("ACKNOWLEDGED"),
        after: query.cursor,
    };

    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    let items = api.history.discrepancies(&principal, filter, limit).await?;
    Ok(Json(DiscrepancyList::new(items, limit)))
}
