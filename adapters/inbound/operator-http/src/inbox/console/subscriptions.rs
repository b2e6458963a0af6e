//! The tables of subscriptions, and of consumers that only record receipts.

use super::retries::{RETRY_NOW, may_retry};
use crate::console::context::url;
use crate::console::page::{badge, command, count};
use crate::console::runbooks;
use crate::console::table::{table, time};
use application_core::operator::Principal;
use library_operator_api::subscriptions::{ReceiveOnlyLine, SubscriptionLine};
use maud::{Markup, html};

pub(crate) fn section(who: &Principal, subscriptions: &[SubscriptionLine]) -> Markup {
    let head = html! {
        th { "Subscription" } th { "State" } th.wide { "Topic" } th.number { "Lag" } th.number { "Unread" }
        th.number { "Stored" } th.number { "Held" } th.number { "Retrying" }
        th.number title="Records of contracts or types that it does not subscribe to" { "Filtered" }
        th { "Details" } th.wide { "Reported (UTC)" }
    };
    html! {
        h2 { "Subscriptions" }
        @if subscriptions.is_empty() { p.empty { "No subscription has run yet." } }
        @else { (table("Subscriptions", &head, &html! { @for one in subscriptions { (row(who, one)) } })) }
        (command("countersign subscriptions list"))
    }
}

fn row(who: &Principal, one: &SubscriptionLine) -> Markup {
    let held = url("/console/inbox", &[("subscription", &one.name)]);
    let runbook = match one.state.as_str() {
        "STALLED" => "CONSUMER_WAITS",
        state => state,
    };
    html! {
        tr {
            td.name { a href={ (held) "#held" } { (one.name) } }
            td { (badge(&one.state)) }
            td.wide { (one.topic) }
            td.number data-label="lag" { strong { (count(one.lag)) } }
            td.number data-label="unread" { (count(one.unread)) }
            td.number data-label="stored" { (count(one.stored)) }
            td.number data-label="held" { span.blocks[one.held > 0] { (count(one.held)) } }
            td.number data-label="retrying" { (count(one.retrying)) }
            td.number data-label="filtered" { @if let Some(filtered) = one.filtered { (count(filtered)) } }
            td.line.wrap {
                @if let Some(reason) = &one.reason { p { (reason) } }
                @if let Some(loss) = &one.possible_loss { p { "Topic replaced: " (loss) } }
                @if one.retrying > 0 && may_retry(who) { p { a href=(url(RETRY_NOW, &[("name", &one.name)])) { "Retry all now" } } }
                (runbooks::link(runbook))
            }
            td.wide { @if let Some(at) = &one.reported_at { (time(at)) } }
        }
    }
}

/// The consumers that only call `countersign.receive`; nothing if there are none.
pub(crate) fn receive_only(consumers: &[ReceiveOnlyLine]) -> Markup {
    let head = html! { th { "Consumer" } th { "Last receipt (UTC)" } th { "Event" } };
    let rows = html! { @for one in consumers { tr {
        td.name { strong { (one.name) } }
        td data-prefix="last receipt" { (time(&one.last_receipt_at)) }
        // The event may be another service's, and then has no page here.
        td.line.wrap data-prefix="event" { a.id href=(url("/console/search", &[("q", &one.last_event_id)])) { (one.last_event_id) } }
    } } };
    html! { @if !consumers.is_empty() {
        h2 #receive-only { "Receive-only consumers" }
        p.subject {
            "These consumers read their topics themselves, and only call " code { "countersign.receive" } ". "
            "Their lag, their failures and whether they are running are not monitored, and no alert covers them. "
            "Monitor their consumer groups at the broker."
        }
        (table("Receive-only consumers", &head, &rows))
        (command("countersign subscriptions list --receive-only"))
    } }
}
