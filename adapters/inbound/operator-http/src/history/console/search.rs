//! The console's History page, which lists stored events in all states: an aggregate's history, a
//! search, or the latest events.

use crate::console::action::{erasure_preview, options, republish_preview};
use crate::console::context::{Context, Params, segment};
use crate::console::page::{ErrorPage, badge, command, count, page, quantity, timestamp};
use crate::console::table;
use crate::console::table::{Filter, label_filter_errors};
use crate::console::table::{
    aggregate_link, event_link, link_button, of_tenant, pagination, table, time,
};
use crate::console::words;
use crate::operator::console::{event::replacement, scheduled};
use axum::response::Response;
use domain_core::delivery::State;
use library_operator_api::history::{ErasureNote, HistoryLine, HistoryPage, SubscriptionDelivery};
use maud::{Html, html};

/// The filters, as the API and the CLI name them.
const FILTER_NAMES: [&str; 8] =
    ["aggregate", "aggregateType", "contract", "state", "destination", "tenant", "since", "until"];

const FIELDS: &[Filter] = &[
    Filter::Text { name: "aggregate", label: "Aggregate id" },
    Filter::Text { name: "aggregateType", label: "Aggregate type" },
    Filter::Text { name: "contract", label: "Contract" },
    Filter::Choice {
        name: "state",
        label: "State",
        any: "any",
        values: || State::ALL.iter().map(|value| value.as_str()).collect(),
    },
    Filter::Text { name: "destination", label: "Destination" },
    Filter::Text { name: "tenant", label: "Tenant" },
    Filter::Time { name: "since", label: "Appended at or after" },
    Filter::Time { name: "until", label: "Appended before" },
];

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let aggregate = params.get("aggregate");
    // `first` is the sort order. An aggregate's events start with the oldest. Any other list starts
    // with the newest, so that the page's automatic refresh shows new events.
    let first = params.get("first").unwrap_or(aggregate.map_or("newest", |_| "oldest"));
    let query = params.with("first", Some(first)).query();
    let found = context
        .get::<HistoryPage>(&format!("/history?{query}"))
        .await
        .map_err(|error| label_filter_errors(error, FIELDS));

    let reversed_order = if first == "newest" { "oldest" } else { "newest" };
    let reversed = params.with("cursor", None).with("first", Some(reversed_order));

    let body = html! {
        p.fine {
            @match aggregate {
                Some(id) => { "Stored events of aggregate " strong { (id) } (of_tenant(params.get("tenant"))) }
                None => "Stored events in all states",
            }
            ", " (first) " first. " a href={ "?" (reversed.query()) } { "Show " (reversed_order) " first" }
        }
        (table::filter("/console/history", &params, FIELDS))
        @match &found {
            Err(refused) => (refused.markup()),
            Ok(found) => {
                @for erasure in &found.erasures { (erasure_notice(erasure)) }
                @if found.events.is_empty() {
                    p.empty {
                        @if found.next_cursor.is_some() { "No matches on this page. Continue to the next one." }
                        @else if !found.scheduled.is_empty() { "No event of this aggregate has entered the outbox yet." }
                        @else { "No stored events match. Retention deletes events some time after they are resolved." }
                    }
                } @else {
                    (actions(&context, &params))
                    (rows(&found.events))
                }
                (pagination(&params, found.events.len(), "events", found.next_cursor.as_deref()))
                @if !found.scheduled.is_empty() {
                    h2 { "Scheduled events" }
                    (scheduled::rows(&context, &found.scheduled))
                }
            }
        }
        (command(&match options(&params, &FILTER_NAMES) {
            options if options.is_empty() => "countersign events tail".to_owned(),
            options => format!("countersign events history{options}"),
        }))
    };
    Ok(page(&context, "History", &body))
}

/// The actions that can select exactly the events that the filter matches.
fn actions(context: &Context, params: &Params) -> Html {
    // The filter as a query string, if it is set and uses only these names.
    let only = |names: &[&str]| {
        let query = params.only(names).query();
        (!query.is_empty() && query == params.only(&FILTER_NAMES).query()).then_some(query)
    };
    let republish = only(&["aggregate", "destination", "tenant", "since", "until"]);
    html! { div.toolbar { div {
        @if let Some(query) = republish { (link_button("/console/recovery", &query, &republish_preview(&context.who))) }
        @if let Some(query) = only(&["aggregate", "aggregateType", "tenant"]) { (link_button("/console/erasures", &query, &erasure_preview(&context.who))) }
    } } }
}

fn erasure_notice(erasure: &ErasureNote) -> Html {
    html! {
        p.notice {
            (badge("ERASED")) " Erasure "
            a.id href={ "/console/erasures/" (segment(&erasure.erasure_id)) } { (erasure.erasure_id) }
            " removed " (quantity(&count(erasure.events), "events")) " of this aggregate on " (timestamp(&erasure.erased_at))
        }
    }
}

fn rows(events: &[HistoryLine]) -> Html {
    let head = html! {
        th { "Aggregate" } th.number.wide { "Sequence" } th { "Event" } th { "Contract" } th { "State" }
        th { "Subscriptions or failure" } th { "Appended (UTC)" }
    };

    let body = html! { @for event in events { tr {
        td.name { (aggregate_link(&format!("{} {}", event.aggregate_type, event.aggregate_id), Some(&event.tenant))) }
        td.number.wide { (event.sequence) }
        td.event { (event_link(&event.event_id)) }
        td.detail title={ "to " (event.destination) } { (event.contract) }
        td { (badge(&event.state)) @if event.parked { " parked" } }
        (outcomes(event))
        td.detail { (time(&event.appended_at)) }
    } } };
    table("History", &head, &body)
}

/// The cell that says what has become of an event: the event with which an operator replaced it,
/// or else its failure, or else its state at each subscription.
fn outcomes(event: &HistoryLine) -> Html {
    let failure =
        event.failure.as_ref().filter(|_| event.state != State::DeliveryRecorded.as_str());
    html! {
        td.line.wrap title=[failure] {
            @if let Some(original) = &event.replaces { p { "Replaces " (replacement(original)) } }
            @if let Some(successor) = &event.replaced_by {
                p { "Replaced with " (replacement(successor)) }
            } @else if let Some(failure) = failure {
                (failure)
            } @else {
                @for delivery in &event.subscriptions { span.outcome { (consumer(delivery)) " " (outcome(delivery)) } " " }
            }
        }
    }
}

/// A subscription's name, in words.
pub(crate) fn consumer(delivery: &SubscriptionDelivery) -> Html {
    html! { (words::consumer(&delivery.name())) }
}

/// An event's state at a subscription, linked to the record if it is held.
pub(crate) fn outcome(delivery: &SubscriptionDelivery) -> Html {
    html! {
        @match delivery.record.as_ref().filter(|_| delivery.state == "HELD") {
            Some(record) => a href={ "/console/inbox/" (segment(record)) } { (badge(&delivery.state)) },
            None if delivery.is_unsubscribed() => (badge("NOT_SUBSCRIBED")),
            None if delivery.is_unpublished() => (badge("NOT_PUBLISHED")),
            None if delivery.awaits_publication() => (badge("NOT_PUBLISHED_YET")),
            None => (badge(&delivery.state)),
        }
    }
}
