//! The route that lists *subscriptions*, the named consumers of topics, with their state and lag.

pub(crate) use library_operator_api::subscriptions::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::Who;
use application_core::operator::Denial;
use axum::Json;
use axum::extract::State;

/// List subscriptions with their state and lag, and consumers that only record receipts
#[utoipa::path(get, path = "/internal/operations/messaging/subscriptions", tag = "inbox",
    responses((status = OK, description = "The subscriptions", body = SubscriptionList)), security(("token" = ["outbox:read"])))]
pub(crate) async fn subscriptions(
    State(api): State<Api>,
    Who(principal): Who,
) -> Result<Json<SubscriptionList>, ApiError> {
    let statuses = api.subscriptions(&principal).await?;

    // Fetch what the statuses lack: the failed attempts of their oldest retries, the number of
    // records that each filter left out, and their health, which not every store has.
    let retries = statuses.iter().flat_map(|status| &status.oldest_retries);
    let records: Vec<_> = retries.map(|retry| retry.record.clone()).collect();
    let mut details = api.retry_details(&principal, &records).await?;
    let mut filtered = api.filtered_counts(&principal).await?;
    let health = match &api.status.store {
        Some(store) => store.subscription_health().await.map_err(Denial::from)?,
        None => Vec::new(),
    };

    let mut list = SubscriptionList::from(statuses);
    for subscription in &mut list.subscriptions {
        let name_and_topic = (subscription.name.clone(), subscription.topic.clone());
        subscription.add_health(&health);
        subscription.filtered = filtered.remove(&name_and_topic);
        for retry in &mut subscription.oldest_retries {
            retry.details = details.remove(&retry.record).map(Into::into);
        }
    }

    // These consumers read their topics themselves, and only record receipts to discard duplicates.
    let receive_only = api.receive_only_consumers(&principal).await?;
    list.receive_only = receive_only.into_iter().map(Into::into).collect();
    Ok(Json(list))
}
