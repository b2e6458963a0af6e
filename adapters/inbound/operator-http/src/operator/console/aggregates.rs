//! The console page of aggregates that are blocked by a failed event or paused by an operator. An
//! *aggregate*, which the API calls a *scope*, is an entity whose events are delivered in order.

use crate::console::context::{Context, Params, url};
use crate::console::page::{ErrorPage, at_least, badge, command, page};
use crate::console::runbooks;
use crate::console::table::{aggregate_link, event_link, pagination, table, time};
use axum::response::Response;
use domain_core::delivery::State;
use domain_core::severity::code;
use library_operator_api::view::{EventLine, Events, PauseLine};
use maud::{Html, html};

/// The API stops counting the events behind an aggregate's first at this number.
const COUNT_LIMIT: u64 = 1_000;

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let Events { events, paused, next_cursor } =
        context.get(&format!("/scopes?{}", params.query())).await?;
    let head = html! {
        th { "Aggregate" } th { "State" } th { "Blocked by" } th { "Cause" } th.number { "Undelivered" }
        th.wide { "Since (UTC)" } th { "Next step" }
    };

    let body = html! {
        @if events.is_empty() && paused.is_empty() {
            p.empty { @if next_cursor.is_some() { "No aggregates on this page. Continue to the next one." } @else { "No aggregates are blocked or paused." } }
        } @else {
            (table("Aggregates", &head, &html! {
                @for pause in &paused { (idle_row(pause)) }
                @for first in &events { (row(first)) }
            }))
        }
        (pagination(&params, paused.len() + events.len(), "aggregates", next_cursor.as_deref()))
        (command("countersign aggregates list"))
    };
    Ok(page(&context, "Aggregates", &body))
}

/// An aggregate, represented by its first undelivered event.
fn row(first: &EventLine) -> Html {
    // Only a pause holds back an event that is ready.
    let paused = first.state == State::Ready.as_str();

    html! {
        tr {
            td.name { (aggregate_link(&first.aggregate, Some(&first.tenant))) }
            td { (badge(if paused { "PAUSED" } else { &first.state })) }
            td.event { @if !paused { (event_link(&first.event_id)) } }
            td.line title=[&first.failure] {
                @if paused { "Paused by an operator." } @else if let Some(failure) = &first.failure { (failure) }
            }
            td.number data-label="undelivered" { span.blocks { (at_least(first.blocks + 1, COUNT_LIMIT)) } }
            td.wide { (time(&first.since)) }
            td {
                @if paused { (unpause_links(&first.record_key)) }
                @else { (runbooks::link_for_event(&first.state, first.failure.as_deref())) }
            }
        }
    }
}

/// A paused aggregate that has no waiting event.
fn idle_row(pause: &PauseLine) -> Html {
    html! {
        tr {
            td.name { @match &pause.aggregate {
                Some(aggregate) => (aggregate_link(aggregate, pause.tenant.as_deref())),
                None => span.id title=(pause.name) { (pause.name) },
            } }
            td { (badge("PAUSED")) }
            td.event {}
            td.line { "Paused by an operator." }
            td.number {}
            td.wide {}
            td { (unpause_links(&pause.name)) }
        }
    }
}

fn unpause_links(record_key: &str) -> Html {
    html! { a href=(aggregate_pause_url("lift", record_key)) { "Unpause" } " " (runbooks::link(code::FENCED)) }
}

/// The URL of the form that pauses (`fence`) or unpauses (`lift`) an aggregate.
pub(crate) fn aggregate_pause_url(word: &str, record_key: &str) -> String {
    pause_url(word, "SCOPE", record_key)
}

/// The URL of the form that pauses (`fence`) or unpauses (`lift`) a target. `kind` is `EVERYTHING`,
/// `DESTINATION` or `SCOPE`, and `name` is empty, the destination or the ordering key.
pub(crate) fn pause_url(word: &str, kind: &str, name: &str) -> String {
    url(&format!("/console/outbox/{word}"), &[("kind", kind), ("name", name)])
}
