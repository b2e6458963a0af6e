//! Translates between *aggregates*, the entities that events are about, and the *ordering keys*
//! under which their pauses are stored. Operators know an aggregate by its type and id.

use crate::api::Api;
use crate::api::problem::ApiError;
use application_core::history::ports::search::{EventQuery, FoundEvent, PausedAggregate};
use application_core::operator::ports::{PageRequest, PauseTarget};
use application_core::operator::{Denial, Principal};
use domain_core::hashing::PartitionKey;
use library_operator_api::tenant;
use library_operator_api::view::PauseLine;
use library_operator_api::wire::PauseRequest;
use std::collections::BTreeMap;

/// The number of matching aggregates that an error names.
const NAMED_CANDIDATES: usize = 3;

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
        return match request.tenant {
            None => Ok(target),
            Some(_) => Err(ApiError::invalid(
                "/tenant: applies only to an aggregate that is named by its id. A whole tenant cannot be paused"
                    .to_owned(),
            )),
        };
    }

    let problem = match request.kind.as_str() {
        "EVERYTHING" => "must be empty for the whole outbox".to_owned(),
        "DESTINATION" => "must be the name of a destination, such as shop-events".to_owned(),
        // The remaining kind is `SCOPE`, the API's name for an aggregate.
        _ => match &candidates(api, principal, &request.name, request.tenant.as_deref()).await?[..]
        {
            [] => "must be the id or the ordering key of an aggregate that has stored events"
                .to_owned(),
            [event] => return Ok(PauseTarget::Aggregate(key_of(api, principal, event).await?)),
            several => ambiguity(several),
        },
    };
    Err(ApiError::invalid(format!("/name: {problem}")))
}

/// Names the first few aggregates that match, and says how to choose one.
fn ambiguity(events: &[FoundEvent]) -> String {
    let name = |event: &FoundEvent| {
        let aggregate = format!("{} {}", event.aggregate_type, event.aggregate_id);
        format!("{} in {}", tenant::qualify(&aggregate, Some(&event.tenant)), event.destination)
    };
    let names = Vec::from_iter(events.iter().take(NAMED_CANDIDATES).map(name));
    format!(
        "matches {} aggregates, such as {}. To choose one, give its tenant (`system` for none), put its type and a \
         space before the id, or use the ordering key that one of its events shows",
        events.len(),
        names.join(" and ")
    )
}

/// The keys of the aggregates that `text` names, in any tenant.
pub(super) async fn ordering_keys(
    api: &Api,
    principal: &Principal,
    text: &str,
) -> Result<Vec<PartitionKey>, Denial> {
    let mut keys = Vec::new();
    for event in candidates(api, principal, text, None).await? {
        keys.push(key_of(api, principal, &event).await?);
    }
    Ok(keys)
}

/// Search results lack the ordering key, so this loads the event's details.
async fn key_of(
    api: &Api,
    principal: &Principal,
    event: &FoundEvent,
) -> Result<PartitionKey, Denial> {
    let details = api.seen(principal, &event.event_id).await?;
    PartitionKey::from_stored(&details.key).map_err(|_| Denial::Unknown)
}

/// One event of each aggregate that `text` names: by id, or else by type, id and any tenant.
async fn candidates(
    api: &Api,
    principal: &Principal,
    text: &str,
    tenant: Option<&str>,
) -> Result<Vec<FoundEvent>, Denial> {
    let in_tenant = |event: &FoundEvent| tenant.is_none_or(|name| name == event.tenant);
    let mut found = aggregates_with_id(api, principal, text).await?;
    found.retain(in_tenant);

    if found.is_empty()
        && let Some((aggregate_type, rest)) = text.split_once(' ')
    {
        let (id, written_tenant) = tenant::split(rest).unzip();
        found = aggregates_with_id(api, principal, id.unwrap_or(rest)).await?;
        found.retain(|event| {
            in_tenant(event)
                && event.aggregate_type == aggregate_type
                && written_tenant.is_none_or(|name| name == event.tenant)
        });
    }
    Ok(found)
}

/// One event of each stored aggregate with this id, which can exist in several tenants,
/// destinations and types.
async fn aggregates_with_id(
    api: &Api,
    principal: &Principal,
    id: &str,
) -> Result<Vec<FoundEvent>, Denial> {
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
            let aggregate =
                (event.tenant.clone(), event.destination.clone(), event.aggregate_type.clone());
            samples.entry(aggregate).or_insert(event);
        }

        page.cursor = found.next;
        if page.cursor.is_none() {
            return Ok(samples.into_values().collect());
        }
    }
}

/// Adds the aggregates' types, ids and tenants to their pauses.
pub(super) async fn name_aggregates(
    api: &Api,
    principal: &Principal,
    pauses: &mut [PauseLine],
) -> Result<(), Denial> {
    let aggregates = pauses.iter().filter(|pause| pause.kind == "SCOPE");
    let keys = Vec::from_iter(aggregates.map(|pause| pause.name.as_str()));
    let mut names = api.history.paused_aggregates(principal, &keys).await?;
    for pause in pauses {
        if let Some(PausedAggregate { name, tenant, .. }) = names.remove(&pause.name) {
            pause.aggregate = Some(name);
            pause.tenant = tenant::named(tenant.as_str()).map(str::to_owned);
        }
    }
    Ok(())
}

/// The pauses of these ordering keys, with the aggregates that are known.
pub(super) async fn of_keys(
    api: &Api,
    principal: &Principal,
    keys: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Vec<PauseLine>, Denial> {
    let mut pauses =
        Vec::from_iter(keys.into_iter().map(|key| PauseLine::new("SCOPE", key.as_ref())));
    name_aggregates(api, principal, &mut pauses).await?;
    Ok(pauses)
}
