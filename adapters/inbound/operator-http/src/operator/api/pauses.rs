//! Translates between *aggregates*, the entities that events are about, and the *ordering keys*
//! under which their pauses are stored. Operators know an aggregate by its type and id.

use crate::api::Api;
use crate::api::problem::ApiError;
use application_core::history::ports::search::EventQuery;
use application_core::operator::ports::{PageRequest, PauseTarget};
use application_core::operator::{Denial, Principal};
use domain_core::hashing::PartitionKey;
use library_operator_api::view::PauseLine;
use library_operator_api::wire::PauseRequest;
use std::collections::BTreeMap;

pub(super) const NOT_PAUSED: &str = "Nothing was changed, because this target has no pause of its own. \
     The whole outbox, each destination and each aggregate are paused separately.";

/// The target of a pause request, which may name an aggregate by its id.
pub(super) async fn target(
    api: &Api,
    principal: &Principal,
    request: &PauseRequest,
) -> Result<PauseTarget, ApiError> {
    // This accepts the whole outbox, a destination's name, and an ordering key.
    if let Some(target) = PauseTarget::from_parts(&request.kind, &request.name) {
        return Ok(target);
    }
    let problem = match request.kind.as_str() {
        "EVERYTHING" => "must be empty for the whole outbox",
        "DESTINATION" => "must be the name of a destination, such as shop-events",
        // The remaining kind is `SCOPE`, the API's name for an aggregate.
        _ => match &ordering_keys(api, principal, &request.name).await?[..] {
            [] => "must be the id or the ordering key of an aggregate that has stored events",
            [key] => return Ok(PauseTarget::Aggregate(key.clone())),
            _ => {
                "matches several aggregates; put the aggregate's type and a space before the id, \
                 or use the ordering key that one of its events shows"
            }
        },
    };
    Err(ApiError::invalid(format!("/name: {problem}")))
}

/// The keys of the aggregates that `text` names: by id, or else by type and id.
async fn ordering_keys(
    api: &Api,
    principal: &Principal,
    text: &str,
) -> Result<Vec<PartitionKey>, Denial> {
    let by_id = keys_of(api, principal, None, text).await?;
    match text.split_once(' ') {
        Some((aggregate_type, id)) if by_id.is_empty() => {
            keys_of(api, principal, Some(aggregate_type), id).await
        }
        _ => Ok(by_id),
    }
}

/// The ordering keys of the stored aggregates with this id, which can exist in several tenants,
/// destinations and types.
async fn keys_of(
    api: &Api,
    principal: &Principal,
    aggregate_type: Option<&str>,
    id: &str,
) -> Result<Vec<PartitionKey>, Denial> {
    // One event of each aggregate with this id.
    let mut samples = BTreeMap::new();
    let query = EventQuery { aggregate: Some(id.to_owned()), ..EventQuery::default() };
    let mut page = PageRequest { cursor: None, newest_first: true, limit: 1_000 };
    loop {
        let found = match api.history.search_events(principal, query.clone(), page).await {
            // The store has no event search.
            Err(Denial::Unknown) => return Ok(Vec::new()),
            found => found?,
        };
        for event in found.events {
            if aggregate_type.is_none_or(|wanted| wanted == event.aggregate_type) {
                let aggregate = (event.tenant, event.destination, event.aggregate_type);
                samples.entry(aggregate).or_insert(event.event_id);
            }
        }
        page.cursor = found.next;
        if page.cursor.is_none() {
            break;
        }
    }

    // Search results lack the ordering key, so `seen` loads the details of each sample.
    let mut keys = Vec::new();
    for event in samples.values() {
        let details = api.seen(principal, event).await?;
        keys.extend(PartitionKey::from_stored(&details.key));
    }
    Ok(keys)
}

/// Adds the aggregates' types and ids to their pauses.
pub(super) async fn name_aggregates(
    api: &Api,
    principal: &Principal,
    pauses: &mut [PauseLine],
) -> Result<(), Denial> {
    let aggregates = pauses.iter().filter(|pause| pause.kind == "SCOPE");
    let keys = Vec::from_iter(aggregates.map(|pause| pause.name.as_str()));
    let mut names = api.history.paused_aggregates(principal, &keys).await?;
    for pause in pauses {
        pause.aggregate = names.remove(&pause.name);
    }
    Ok(())
}
