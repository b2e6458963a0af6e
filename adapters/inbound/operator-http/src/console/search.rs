//! The search box: finds an aggregate, event, schedule, consumer, operator action or ticket by its
//! id. The API lists the aggregates that are blocked behind a failed event under `/scopes`.

use super::context::{Context, Params, segment, url};
use super::page::{ErrorPage, page};
use super::table::table;
use crate::history::console::erased_event;
use axum::response::{IntoResponse as _, Redirect, Response};
use library_operator_api::tenant;
use library_operator_api::view::{EventLine, Events};
use maud::html;
use serde_json::Value;

/// A kind of object that has a page of its own.
struct Object {
    name: &'static str,
    /// Its collection in the API.
    api: &'static str,
    /// The path of its pages in the console.
    pages: &'static str,
}

const OBJECTS: &[Object] = &[
    Object { name: "Event", api: "/outbox", pages: "/console/events" },
    Object { name: "Scheduled event", api: "/scheduled", pages: "/console/scheduled" },
    Object { name: "Bulk action", api: "/bulk", pages: "/console/bulk" },
    Object { name: "Replay", api: "/replays", pages: "/console/replays" },
    Object { name: "Verification", api: "/verifications", pages: "/console/verifications" },
    Object { name: "Erasure", api: "/erasures", pages: "/console/erasures" },
];

/// The kind of object that has the id, and the URL of its page.
type Match = (&'static str, String);

/// Redirects to the only match, or lists several.
pub(crate) async fn search(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let text = params.get("q").unwrap_or_default();
    let mut matches = Vec::new();
    if !text.is_empty() {
        matches = find_by_id(&context, text).await?;
        if matches.is_empty() {
            matches.extend(find_indirectly(&context, text).await?);
        }
    }

    if let [(_, only)] = &matches[..] {
        return Ok(Redirect::to(only).into_response());
    }

    let rows = html! { @for (name, to) in &matches { tr { td.name { a href=(to) { (name) } } td.line { code { (text) } } } } };
    let body = html! {
        div data-no-refresh {
            @if matches.is_empty() {
                @if !text.is_empty() { p.subject { "Nothing has the id " code { (text) } ", as far as your roles allow you to see." } }
                p.fine {
                    "Enter the whole id of an aggregate, event, held record, consumer, bulk action, replay, verification, erasure or ticket, "
                    "a schedule key, or the ordering key of a blocked aggregate. Correlation ids and payload fields are not indexed. "
                    "To search by contract or time, filter the "
                    a href="/console/history" { "history" } "."
                }
            } @else {
                (table("Matches", &html! { th { "Match" } th { "Id" } }, &rows))
            }
        }
    };
    Ok(page(&context, "Search", &body))
}

/// Everything that has exactly this id or name.
async fn find_by_id(context: &Context, id: &str) -> Result<Vec<Match>, ErrorPage> {
    let mut matches = Vec::from_iter(aggregate(context, id, None, None).await?);
    // A record's id always has colons, which tells it from the other routes below `/inbox`.
    let record = Object { name: "Held record", api: "/inbox", pages: "/console/inbox" };
    let record = id.contains(':').then_some(&record);
    for Object { name, api, pages } in OBJECTS.iter().chain(record) {
        let path = format!("{api}/{}", segment(id));
        if !get_or_null(context, &path).await?.is_null() {
            matches.push((*name, format!("{pages}/{}", segment(id))));
        }
    }

    if record.is_some() {
        let retries = get_or_null(context, &url("/inbox/retries", &[("record", id)])).await?;
        if retries["counts"]["total"] == 1 {
            matches.push(("Retrying record", format!("/console/inbox/{}", segment(id))));
        }
    }

    let list = get_or_null(context, "/subscriptions").await?;
    let subscriptions = list["subscriptions"].as_array();
    if subscriptions.is_some_and(|all| all.iter().any(|candidate| candidate["name"] == id)) {
        let page = url("/console/inbox", &[("subscription", id)]);
        matches.push(("Subscription", page));
    }

    // These consumers read their topic themselves, and only discard duplicates here.
    let receive_only = list["receiveOnly"].as_array();
    if receive_only.is_some_and(|all| all.iter().any(|candidate| candidate["name"] == id)) {
        matches.push(("Consumer", "/console/inbox#receive-only".to_owned()));
    }

    matches.extend(schedule_key(context, id).await?);
    matches.extend(audited(context, "Ticket", "reference", id).await?);
    Ok(matches)
}

/// Matches an aggregate that is written with its type, an ordering key, an erased event, or an
/// object that only the audit log remembers.
async fn find_indirectly(context: &Context, text: &str) -> Result<Option<Match>, ErrorPage> {
    let blocked = blocked_aggregate(context, text).await?;
    // An aggregate's full name is `TYPE ID`.
    let (full_name, tenant) = match &blocked {
        Some(first) => (first.aggregate.as_str(), tenant::named(&first.tenant)),
        None => tenant::split(text).map_or((text, None), |(name, tenant)| (name, Some(tenant))),
    };
    if let Some((aggregate_type, id)) = full_name.split_once(' ')
        && let Some(found) = aggregate(context, id, Some(aggregate_type), tenant).await?
    {
        return Ok(Some(found));
    }

    if erased_event::erasure_of(context, text).await?.is_some() {
        return Ok(Some(("Erased event", format!("/console/events/{}", segment(text)))));
    }
    audited(context, "Audit subject", "subject", text).await
}

/// The first event of the blocked aggregate that has this ordering key.
async fn blocked_aggregate(context: &Context, key: &str) -> Result<Option<EventLine>, ErrorPage> {
    let mut cursor = Some("0".to_owned());
    while let Some(after) = cursor {
        let page: Events = context.get(&format!("/scopes?limit=1000&cursor={after}")).await?;
        if let Some(first) = page.events.into_iter().find(|event| event.record_key == key) {
            return Ok(Some(first));
        }
        cursor = page.next_cursor;
    }
    Ok(None)
}

/// The page of an aggregate that has stored, scheduled or erased events.
async fn aggregate(
    context: &Context,
    id: &str,
    aggregate_type: Option<&str>,
    tenant: Option<&str>,
) -> Result<Option<Match>, ErrorPage> {
    let filter = Params::default().with("aggregate", Some(id)).with("tenant", tenant);
    let typed_query = filter.with("aggregateType", aggregate_type).query();
    // The API filters a page by type only after reading it, so one row might hide a match.
    let limit = if aggregate_type.is_some() { 1_000 } else { 1 };
    let history = get_or_null(context, &format!("/history?{typed_query}&limit={limit}")).await?;
    if !history.is_null() {
        let has = |list: &str| !history[list][0].is_null();
        let exists =
            has("events") || has("scheduled") || (has("erasures") && aggregate_type.is_none());
        return Ok(exists.then(|| ("Aggregate", format!("/console/history?{typed_query}"))));
    }

    // A store without history still lists failed events.
    let failed = get_or_null(context, &format!("/outbox?{}", filter.query())).await?;
    let name = aggregate_type.map(|aggregate_type| format!("{aggregate_type} {id}"));
    let mut events = failed["events"].as_array().into_iter().flatten();
    let exists = events.any(|event| name.as_ref().is_none_or(|name| event["aggregate"] == **name));
    Ok(exists.then(|| ("Aggregate", format!("/console/events?{}", filter.query()))))
}

/// The page of the event with this schedule key, or the list if several tenants use the key.
async fn schedule_key(context: &Context, key: &str) -> Result<Option<Match>, ErrorPage> {
    let filter = ("scheduleKey", key);
    let found = get_or_null(context, &url("/scheduled", &[filter, ("limit", "1")])).await?;
    let page = |id| {
        if found["count"] == 1 {
            format!("/console/scheduled/{}", segment(id))
        } else {
            url("/console/scheduled", &[filter])
        }
    };
    Ok(found["events"][0]["eventId"].as_str().map(|id| ("Schedule key", page(id))))
}

/// A match called `name` that leads to the audit log, if a row there has `text` in this `field`.
async fn audited(
    context: &Context,
    name: &'static str,
    field: &str,
    text: &str,
) -> Result<Option<Match>, ErrorPage> {
    let filter = (field, text);
    let found = get_or_null(context, &url("/audit", &[filter, ("limit", "1")])).await?;
    let has_rows = !found["rows"][0].is_null();
    Ok(has_rows.then(|| (name, url("/console/audit", &[filter]))))
}

/// A resource, or null if it is malformed, hidden or missing.
/// An outage is an error, so that it is not reported as "no match".
async fn get_or_null(context: &Context, path: &str) -> Result<Value, ErrorPage> {
    match context.get(path).await {
        Err(error) if error.0.status < 500 => Ok(Value::Null),
        found => found,
    }
}
