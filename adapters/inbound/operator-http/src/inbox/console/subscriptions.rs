//! The console's tables of subscriptions, and of consumers that read Kafka themselves and only
//! deduplicate here.

use super::filters::{HELD, RETRYING};
use crate::console::action::LinkedAction;
use crate::console::context::url;
use crate::console::page::{badge, command, count, duration};
use crate::console::runbooks;
use crate::console::table::{table, time};
use crate::operator::console::described::prefilled;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use domain_core::severity::code;
use library_operator_api::status::DeploymentStatus;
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
    let runbook = match one.state.as_str() {
        "STALLED" => code::CONSUMER_WAITS,
        "PAUSED" | "PAUSE_PENDING" => code::SUBSCRIPTION_PAUSED,
        state => state,
    };

    html! {
        tr {
            td.name { a href=(records_url(one)) { (one.name) } @if one.workers { span.kind { " worker" } } }
            td { (state(one)) }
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
                (actions(who, one))
                (runbooks::link(runbook))
            }
            td.wide { @if let Some(at) = &one.reported_at { (time(at)) } }
        }
    }
}

fn state(one: &SubscriptionLine) -> Markup {
    badge(if one.failing { "FAILING" } else { &one.state })
}

fn records_url(one: &SubscriptionLine) -> String {
    let list = if one.retrying > 0 { RETRYING } else { HELD };
    list.of_subscription(&one.name)
}

/// Links to the actions that suit a subscription's state and the principal's roles.
fn actions(who: &Principal, one: &SubscriptionLine) -> Markup {
    let is_paused = one.paused_seconds.is_some();
    let offers = [
        ("Retry all now", ActionKind::RetryNow, one.retrying > 0 && !is_paused),
        ("Pause subscription", ActionKind::PauseSubscription, !is_paused),
        ("Unpause subscription", ActionKind::UnpauseSubscription, is_paused),
    ];
    html! { p.links { @for (label, kind, suits) in offers {
        @let LinkedAction { form_url, action } = prefilled(who, kind, &[("name", &one.name)]);
        @if suits && action.unavailable.is_none() { a href=(form_url) { (label) } }
    } } }
}

/// The overview's row for each subscription; nothing if there are none.
pub(crate) fn overview(who: &Principal, status: &DeploymentStatus) -> Markup {
    let records = |number: u64, what: &str, list: String| {
        html! { td.number data-label=(what) {
            @if number == 0 { "0" } @else { a.blocks href=(list) aria-label={ (count(number)) " " (what) } { (count(number)) } }
        } }
    };
    let head = html! {
        th { "Subscription" } th { "State" } th.number { "Lag" } th.number { "Retrying" } th.number { "Held" }
        th.number { "Oldest failure" } th { "Actions" }
    };

    let rows = html! { @for one in &status.subscriptions { tr {
        td.name { a href=(records_url(one)) title=(one.topic) { (one.name) } }
        td { (state(one)) }
        td.number data-label="lag" { (count(one.lag)) }
        (records(one.retrying, "retrying", RETRYING.of_subscription(&one.name)))
        (records(one.held, "held", HELD.of_subscription(&one.name)))
        td.number data-prefix="oldest failure" { @if let Some(seconds) = one.oldest_failure_seconds { (duration(seconds)) } }
        td.wrap { (actions(who, one)) }
    } } };
    html! { @if !status.subscriptions.is_empty() { h2 { "Subscriptions" } (table("Subscriptions", &head, &rows)) } }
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
