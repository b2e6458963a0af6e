//! Event search in all states, and following new events.

pub(crate) use library_operator_api::history::*;

use crate::api::Api;
use crate::api::problem::{ApiError, Code};
use crate::api::request::{Query, Who, instant, optional};
use application_core::history::ports::search::EventQuery;
use application_core::operator::ports::PageRequest;
use application_core::operator::{Denial, Principal};
use application_core::shell::command;
use axum::Json;
use axum::extract::State;
use domain_core::delivery::State as EventState;
use domain_core::identity::{ContractId, EventId, LogicalDestinationId, SYSTEM_SCOPE, TenantScope};
use domain_core::tail::TailCursor;
use library_operator_api::scheduled::{ScheduledLine, ScheduledQuery};

const DEFAULT_LIMIT: u32 = 100;
/// The number of existing events with which a tail starts.
const DEFAULT_LAST: u32 = 10;

/// Search events in all states
#[utoipa::path(get, path = "/internal/operations/messaging/history", tag = "events", params(HistoryQuery),
    responses((status = OK, description = "A page of events", body = HistoryPage)), security(("token" = ["outbox:read"])))]
pub(crate) async fn search(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<HistoryQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    let page = PageRequest {
        cursor: query.cursor.as_ref().and_then(|cursor| cursor.parse().ok()),
        newest_first: query.first.as_deref() == Some("newest"),
        limit: query.limit.unwrap_or(DEFAULT_LIMIT),
    };

    let aggregate_type = query.aggregate_type.clone();
    let filter = filter(query)?;
    let found = api.history.search_events(&principal, filter.clone(), page).await;
    let mut found = found.map_err(unsupported)?;

    // The store's query has no aggregate type, so the page is filtered here.
    let has_type = |name: &str| aggregate_type.as_ref().is_none_or(|wanted| wanted == name);
    found.events.retain(|event| has_type(&event.aggregate_type));

    // Add what each subscription did with the events. A position is an event's number in the
    // outbox.
    let positions: Vec<_> = found.events.iter().map(|event| event.position).collect();
    let outcomes = api.history.consumer_outcomes(&principal, &positions).await?;
    // Only the first page lists scheduled events and erasures.
    if page.cursor.is_some() {
        return Ok(Json(HistoryPage::new(found, &outcomes, Vec::new())));
    }

    let mut scheduled = scheduled(&api, &principal, &filter).await?;
    // A scheduled event names its aggregate as `TYPE ID`.
    scheduled.retain(|event| event.aggregate.split(' ').next().is_some_and(has_type));
    let erased = api.history.erased_events(&principal, filter).await?;
    Ok(Json(HistoryPage { scheduled, ..HistoryPage::new(found, &outcomes, erased) }))
}

/// The aggregate's *scheduled* events, which enter the outbox when they are due. They have neither
/// a state in the outbox nor a time of append, so a query with those has none.
async fn scheduled(
    api: &Api,
    principal: &Principal,
    query: &EventQuery,
) -> Result<Vec<ScheduledLine>, Denial> {
    let is_about_appends = query.state.is_some() || query.since.or(query.until).is_some();
    if query.aggregate.is_none() || is_about_appends {
        return Ok(Vec::new());
    }

    let filter = ScheduledQuery {
        aggregate: query.aggregate.clone(),
        contract: query.contract.as_ref().map(ToString::to_string),
        ..ScheduledQuery::default()
    };
    let mut events = api.scheduled_events(principal, filter.into(), DEFAULT_LIMIT).await?.events;
    events.retain(|event| {
        let tenant = event.tenant.as_deref().unwrap_or(SYSTEM_SCOPE);
        query.tenants.iter().flatten().all(|wanted| wanted.as_str() == tenant)
            && query
                .destinations
                .iter()
                .flatten()
                .all(|wanted| wanted.as_str() == event.destination)
    });
    Ok(events.into_iter().map(Into::into).collect())
}

/// Poll for newly committed events
#[utoipa::path(get, path = "/internal/operations/messaging/history/tail", tag = "events", params(TailQuery),
    responses((status = OK, description = "The new events", body = TailPage)), security(("token" = ["outbox:read"])))]
pub(crate) async fn tail(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<TailQuery>,
) -> Result<Json<TailPage>, ApiError> {
    let invalid = || ApiError::invalid("/cursor: must be the `next_cursor` of a response");
    let cursor = query
        .cursor
        .as_deref()
        .map(|text| TailCursor::parse(text).ok_or_else(invalid))
        .transpose()?;

    let filter = filter(HistoryQuery {
        aggregate: query.aggregate,
        contract: query.contract,
        destination: query.destination,
        tenant: query.tenant,
        ..HistoryQuery::default()
    })?;

    let last = query.last.unwrap_or(DEFAULT_LAST);
    let batch = api.history.tail_events(&principal, filter, cursor.as_ref(), last).await;
    Ok(Json(batch.map_err(unsupported)?.into()))
}

/// The error for an event that was not found, which says if it is still scheduled or was erased.
pub(crate) async fn missing_event(
    api: &Api,
    principal: &Principal,
    event_id: &EventId,
) -> ApiError {
    if api.scheduled_event(principal, event_id).await.is_ok() {
        let detail = format!(
            "{event_id} has not entered the outbox yet. Run `{}`.",
            command("scheduled show", event_id)
        );
        return ApiError::detailed(Code::NOT_FOUND, detail);
    }

    // With `or_event_id`, the value of `aggregate` also matches an event's id.
    let query = EventQuery {
        aggregate: Some(event_id.to_string()),
        or_event_id: true,
        ..EventQuery::default()
    };
    let erased = api.history.erased_events(principal, query).await.unwrap_or_default();
    let Some(erasure) = erased.into_iter().next_back().map(ErasureNote::from) else {
        return Denial::Unknown.into();
    };

    let id = erasure.erasure_id;
    let at = erasure.erased_at;
    let detail = format!(
        "{event_id} was erased at {at}. For details, run `{}`.",
        command("erasures show", id)
    );
    ApiError::detailed(Code::NOT_FOUND, detail)
}

/// Converts the query parameters to the store's query. `id` matches an aggregate or an event.
fn filter(query: HistoryQuery) -> Result<EventQuery, ApiError> {
    if query.id.is_some() && query.aggregate.is_some() {
        let message = "/id: cannot be combined with `aggregate`; pass one of them";
        return Err(ApiError::invalid(message));
    }

    let destination = query.destination.map(LogicalDestinationId::parse);
    let tenant = query.tenant.as_deref().map(TenantScope::from_stored);
    Ok(EventQuery {
        or_event_id: query.id.is_some(),
        aggregate: query.id.or(query.aggregate),
        contract: optional("contract", query.contract.map(ContractId::parse))?,
        destinations: optional("destination", destination)?.map(|value| vec![value]),
        tenants: optional("tenant", tenant)?.map(|value| vec![value]),
        state: query.state.and_then(|name| EventState::from_name(&name)),
        since: instant("since", query.since.as_deref())?,
        until: instant("until", query.until.as_deref())?,
    })
}

/// Explains `Denial::Unknown`, which a store without event search returns for every search.
fn unsupported(denial: Denial) -> ApiError {
    match denial {
        Denial::Unknown => ApiError::detailed(
            Code::NOT_FOUND,
            "Event search needs the PostgreSQL store. Get an event by its id instead.".to_owned(),
        ),
        other => other.into(),
    }
}
