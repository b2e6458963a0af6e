//! Records in backoff, and why their attempts failed.

use super::responses;
use crate::console::action::missing_or_limited;
use crate::console::context::url;
use crate::console::page::{command, quantity};
use crate::console::table::{aggregate_link, event_link, table, time};
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use library_operator_api::attempts::{FailedAttempt, RecordDetails, RetryLine};
use library_operator_api::subscriptions::SubscriptionLine;
use maud::{Markup, html};

pub(crate) const RETRY_NOW: &str = "/console/actions/retry_now";

/// The attempts that a row of the list shows. The event's page has all the stored ones.
const LATEST: usize = 3;

/// The oldest retries of each subscription; nothing if there are none.
pub(crate) fn section(who: &Principal, subscriptions: &[SubscriptionLine]) -> Markup {
    let shown: usize = subscriptions
        .iter()
        .map(|one| one.oldest_retries.len())
        .sum();
    let total: u64 = subscriptions.iter().map(|one| one.retrying).sum();
    let head = html! {
        th { "Subscription" } th { "Event" } th { "Latest attempts (UTC)" } th { "Next attempt (UTC)" }
    };
    let rows = html! { @for one in subscriptions { @for retry in &one.oldest_retries { (row(who, &one.name, retry)) } } };
    html! { @if shown > 0 {
        h2 #retrying { "Retrying records" }
        @if total > shown as u64 { p.fine { "Only the oldest of each subscription are listed." } }
        (table("Retrying records", &head, &rows))
        (command("countersign inbox list --retrying"))
    } }
}

/// Failed attempts, newest first, with their times in UTC. A webhook's reason includes the HTTP status.
pub(crate) fn attempts(failures: &[FailedAttempt]) -> Markup {
    html! { @for failure in failures.iter().rev() { p.attempt { (time(&failure.at)) " " (failure.reason) } } }
}

/// Whether the principal may end a backoff.
pub(crate) fn may_retry(who: &Principal) -> bool {
    missing_or_limited(who, ActionKind::RetryNow.descriptor().permissions).is_none()
}

/// A link to the form that ends a record's backoff, if the principal may do that.
pub(crate) fn retry_link(who: &Principal, subscription: &str, record: &str) -> Markup {
    html! { @if may_retry(who) { a href=(url(RETRY_NOW, &[("name", subscription), ("record", record)])) { "Retry now" } } }
}

/// A stored record's event id. Another service's event has no page here, so it is not a link.
pub(crate) fn event(id: &str, details: Option<&RecordDetails>) -> Markup {
    html! { @if details.is_none_or(|one| one.in_outbox) { (event_link(id)) } @else { code title=(id) { (id) } } }
}

/// A stored record's aggregate, which links to its history if this outbox has the event.
pub(crate) fn aggregate(details: &RecordDetails) -> Markup {
    html! { @if let Some(name) = &details.aggregate { @if details.in_outbox { (aggregate_link(name)) } @else { (name) } } }
}

/// A stored record's aggregate and contract, on a line each.
pub(crate) fn origin(details: &RecordDetails) -> Markup {
    html! {
        @if details.aggregate.is_some() { p { (aggregate(details)) } }
        @if let Some(contract) = &details.contract { p.fine title=(contract) { (contract) } }
    }
}

fn row(who: &Principal, subscription: &str, retry: &RetryLine) -> Markup {
    let details = retry.details.clone().unwrap_or_default();
    let latest = &details.failures[details.failures.len().saturating_sub(LATEST)..];
    html! { tr {
        td.name { (subscription) }
        td.event {
            @if let Some(id) = &retry.event_id { p { (event(id, Some(&details))) } }
            (origin(&details))
            p.fine title=(retry.record) { code { (retry.record) } }
        }
        td.line.wrap {
            (attempts(latest))
            @if retry.attempts as usize > LATEST { p.fine { (quantity(&retry.attempts.to_string(), "failed attempts")) " so far" } }
            p { (responses::link(who, &retry.record, &details, None)) }
        }
        td.detail { "Due " (time(&retry.retry_at)) " " (retry_link(who, subscription, &retry.record)) }
    } }
}
