//! Records in backoff, and why their attempts failed.

use crate::console::context::url;
use crate::console::page::{command, quantity};
use crate::console::table::{aggregate_link, event_link, table, time};
use library_operator_api::attempts::{FailedAttempt, RetryLine};
use library_operator_api::subscriptions::SubscriptionLine;
use maud::{Markup, html};

pub(crate) const RETRY_NOW: &str = "/console/actions/retry_now";

/// The attempts that a row of the list shows. The event's page has all the stored ones.
const LATEST: usize = 3;

/// The oldest retries of each subscription; nothing if there are none.
pub(crate) fn section(subscriptions: &[SubscriptionLine]) -> Markup {
    let shown: usize = subscriptions
        .iter()
        .map(|one| one.oldest_retries.len())
        .sum();
    let total: u64 = subscriptions.iter().map(|one| one.retrying).sum();
    let head = html! {
        th { "Subscription" } th { "Event" } th { "Latest attempts (UTC)" } th { "Next attempt (UTC)" }
    };
    let rows = html! { @for one in subscriptions { @for retry in &one.oldest_retries { (row(&one.name, retry)) } } };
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

/// A link to the form that ends a record's backoff.
pub(crate) fn retry_link(subscription: &str, record: &str) -> Markup {
    html! { a href=(url(RETRY_NOW, &[("name", subscription), ("record", record)])) { "Retry now" } }
}

fn row(subscription: &str, retry: &RetryLine) -> Markup {
    let details = retry.details.clone().unwrap_or_default();
    let latest = &details.failures[details.failures.len().saturating_sub(LATEST)..];
    html! { tr {
        td.name { (subscription) }
        td.event {
            // Another service's event has no page here.
            @if let Some(id) = &retry.event_id { p { @if details.in_outbox { (event_link(id)) } @else { code { (id) } } } }
            @if let Some(name) = &details.aggregate { p { @if details.in_outbox { (aggregate_link(name)) } @else { (name) } } }
            p.fine title=(retry.record) { code { (retry.record) } }
        }
        td.line.wrap {
            (attempts(latest))
            @if retry.attempts as usize > LATEST { p.fine { (quantity(&retry.attempts.to_string(), "failed attempts")) " so far" } }
        }
        td.detail { "Due " (time(&retry.retry_at)) " " (retry_link(subscription, &retry.record)) }
    } }
}
