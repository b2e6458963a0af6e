//! The console's tables of subscriptions, and of consumers that read Kafka themselves and only
//! deduplicate here.
//!
//! A subscription's lag is its *unread* records and those *stored* in the database.

use super::filters::{HELD, RETRYING};
use super::replay_actions::dead_letter_replay;
use crate::console::action::LinkedAction;
use crate::console::context::url;
use crate::console::page::{badge, command, count, duration, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{table, time};
use crate::operator::console::described::prefilled;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use domain_core::severity::code;
use library_operator_api::dead_letters::DeadLetterCount;
use library_operator_api::status::DeploymentStatus;
use library_operator_api::subscriptions::{ReceiveOnlyLine, SubscriptionLine};
use maud::{Html, html};

pub(crate) fn section(principal: &Principal, subscriptions: &[SubscriptionLine]) -> Html {
    let head = html! {
        th { "Subscription" } th { "State" } th.wide { "Topic" } th.number { "Lag" } th.number { "Unread" }
        th.number { "Stored" } th.number { "Held" } th.number { "Retrying" }
        th.number title="Records of contracts or types that it does not subscribe to" { "Filtered" }
        th { "Details" } th.wide { "Reported (UTC)" }
    };

    html! {
        h2 { "Subscriptions" }
        @if subscriptions.is_empty() { p.empty { "No subscription has run yet." } }
        @else { (table("Subscriptions", &head, &html! { @for subscription in subscriptions { (row(principal, subscription)) } })) }
        (command("countersign subscriptions list"))
    }
}

fn row(principal: &Principal, subscription: &SubscriptionLine) -> Html {
    // Any other state links to the runbook of its own name, if there is one.
    let runbook = match subscription.state.as_str() {
        "ACTIVE" if !subscription.missing_workers.is_empty() => code::WORKER_MISSING,
        "STALLED" => code::CONSUMER_WAITS,
        "PAUSED" | "PAUSE_PENDING" => code::SUBSCRIPTION_PAUSED,
        state => state,
    };

    html! {
        tr {
            td.name { a href=(records_url(subscription)) { (subscription.name) } @if subscription.workers { span.kind { " worker" } } }
            td { (state(subscription)) }
            td.wide { (subscription.topic) }
            td.number data-label="lag" { strong { (count(subscription.lag)) } }
            td.number data-label="unread" { (count(subscription.unread)) }
            td.number data-label="stored" { (count(subscription.stored)) }
            td.number data-label="held" { span.blocks[subscription.held > 0] { (count(subscription.held)) } }
            td.number data-label="retrying" { (count(subscription.retrying)) }
            td.number data-label="filtered" { @if let Some(filtered) = subscription.filtered { (count(filtered)) } }
            td.line.wrap {
                @if let Some(reason) = &subscription.reason { p { (reason) } }
                @for missing in &subscription.missing_workers { p { "No worker for " (missing.contract) " since " (timestamp(&missing.since)) } }
                (dead_letters(principal, subscription))
                @if let Some(loss) = &subscription.possible_loss { p { "Topic replaced: " (loss) } }
                (actions(principal, subscription))
                (runbooks::link(runbook))
            }
            td.wide { @if let Some(at) = &subscription.reported_at { (time(at)) } }
        }
    }
}

fn state(subscription: &SubscriptionLine) -> Html {
    badge(subscription.warning().unwrap_or(&subscription.state))
}

/// The number of a subscription's dead letters, the latest of them, and a link to their replay.
fn dead_letters(principal: &Principal, subscription: &SubscriptionLine) -> Html {
    html! { @if let Some(DeadLetterCount { count: records, latest }) = &subscription.dead_letters {
        @let LinkedAction { form_url, action } = dead_letter_replay(principal, &subscription.name, latest, None);
        p { strong { (quantity(&count(*records), "dead letters")) } ", the latest at " (timestamp(&latest.at)) " " (latest.cause_and_topic()) }
        @if action.unavailable.is_none() { p.links { a href=(form_url) { (action.name) } } }
    } }
}

fn records_url(subscription: &SubscriptionLine) -> String {
    let list = if subscription.retrying > 0 { RETRYING } else { HELD };
    list.of_subscription(&subscription.name)
}

/// Links to the actions that suit a subscription's state and the principal's roles.
fn actions(principal: &Principal, subscription: &SubscriptionLine) -> Html {
    let is_paused = subscription.paused_seconds.is_some();
    // Each has a link's label, its action, and whether it suits the subscription's state.
    let offers = [
        ("Retry all now", ActionKind::RetryNow, subscription.retrying > 0 && !is_paused),
        ("Pause subscription", ActionKind::PauseSubscription, !is_paused),
        ("Unpause subscription", ActionKind::UnpauseSubscription, is_paused),
    ];
    html! { p.links { @for (label, kind, suits) in offers {
        @let LinkedAction { form_url, action } = prefilled(principal, kind, &[("name", &subscription.name)]);
        @if suits && action.unavailable.is_none() { a href=(form_url) { (label) } }
    } } }
}

/// The overview's row for each subscription; nothing if there are none.
pub(crate) fn overview(principal: &Principal, status: &DeploymentStatus) -> Html {
    let count_cell = |number: u64, label: &str, list: String| {
        html! { td.number data-label=(label) {
            @if number == 0 { "0" } @else { a.blocks href=(list) aria-label={ (count(number)) " " (label) } { (count(number)) } }
        } }
    };
    let head = html! {
        th { "Subscription" } th { "State" } th.number { "Lag" } th.number { "Retrying" } th.number { "Held" }
        th.number { "Oldest failure" } th { "Actions" }
    };

    let rows = html! { @for subscription in &status.subscriptions { tr {
        td.name { a href=(records_url(subscription)) title=(subscription.topic) { (subscription.name) } }
        td { (state(subscription)) }
        td.number data-label="lag" { (count(subscription.lag)) }
        (count_cell(subscription.retrying, "retrying", RETRYING.of_subscription(&subscription.name)))
        (count_cell(subscription.held, "held", HELD.of_subscription(&subscription.name)))
        td.number data-prefix="oldest failure" { @if let Some(seconds) = subscription.oldest_failure_seconds { (duration(seconds)) } }
        td.wrap { (actions(principal, subscription)) }
    } } };
    html! { @if !status.subscriptions.is_empty() { h2 { "Subscriptions" } (table("Subscriptions", &head, &rows)) } }
}

/// The consumers that only call `countersign.receive`; nothing if there are none.
pub(crate) fn receive_only(consumers: &[ReceiveOnlyLine]) -> Html {
    let head = html! { th { "Consumer" } th { "Last receipt (UTC)" } th { "Event" } };
    let rows = html! { @for consumer in consumers { tr {
        td.name { strong { (consumer.name) } }
        td data-prefix="last receipt" { (time(&consumer.last_receipt_at)) }
        // The event may be another service's, and then has no page here.
        td.line.wrap data-prefix="event" { a.id href=(url("/console/search", &[("q", &consumer.last_event_id)])) { (consumer.last_event_id) } }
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
