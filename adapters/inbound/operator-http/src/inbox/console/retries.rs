//! Renders the records that a consumer could not apply and retries automatically, with their failed
//! attempts. The list of held records shares some of these cells.

use super::filters::{RECORD_FILTER, RETRYING};
use super::record_actions::{RecordState, record_buttons};
use crate::console::action::LinkedAction;
use crate::console::action::options;
use crate::console::context::{Params, segment};
use crate::console::page::{command, timestamp};
use crate::console::table::{aggregate_link, event_link, of_tenant, table, time};
use crate::console::words;
use application_core::operator::Principal;
use application_core::operator::ports::HeldRecord;
use library_operator_api::attempts::{FailedAttempt, OVERDUE, RecordDetails, RetryLine, RetryList};
use library_operator_api::timestamp::is_past;
use maud::{Html, html};

/// A page of the matching records in backoff; nothing if there are none.
pub(crate) fn section(principal: &Principal, params: &Params, list: &RetryList) -> Html {
    let head = html! { th { "Aggregate" } th { "Subscription" } th { "Event" } th { "Latest error" } th.wide { "Next attempt (UTC)" } th { "Actions" } };
    html! { @if list.counts.total > 0 {
        h2 #retrying { "Retrying records" }
        (RETRYING.counts(params, &list.counts))
        (table("Retrying records", &head, &html! { @for retry in &list.records { (row(principal, retry)) } }))
        (RETRYING.pagination(params, list.records.len(), list.counts.total, list.next_cursor.as_deref()))
        (command(&format!("countersign inbox list --retrying{}", options(params, &RECORD_FILTER))))
    } }
}

/// Failed attempts, newest first, with their times in UTC. A webhook's reason includes the HTTP
/// status.
pub(crate) fn attempts(failures: &[FailedAttempt]) -> Html {
    html! { @for failure in failures.iter().rev() { p.attempt { (time(&failure.at)) " " (failure.reason) } } }
}

/// When a record is attempted next. `show` renders a time that has not passed yet.
pub(crate) fn next_attempt(retry_at: &str, show: fn(&str) -> Html) -> Html {
    html! { @if is_past(retry_at) { (OVERDUE) } @else { (show(retry_at)) } }
}

/// A stored record's event id. Another service's event has no page here, so it is not a link.
pub(crate) fn event(id: &str, details: Option<&RecordDetails>) -> Html {
    html! { @if details.is_none_or(|details| details.in_outbox) { (event_link(id)) } @else { code title=(id) { (id) } } }
}

/// A stored record's aggregate, which links to its history if this outbox has the event.
pub(crate) fn aggregate(details: &RecordDetails) -> Html {
    html! { @if let Some(name) = &details.aggregate { @if details.in_outbox { (aggregate_link(name, details.tenant.as_deref())) } @else { (name) (of_tenant(details.tenant.as_deref())) } } }
}

/// The cells that identify a stored record: its aggregate, which links to the record's page, its
/// subscription and its event.
pub(crate) fn identity(
    record: &str,
    event_id: Option<&str>,
    details: Option<&RecordDetails>,
) -> Html {
    let name = details.and_then(|details| details.aggregate.as_deref());
    html! {
        td.name { a href={ "/console/inbox/" (segment(record)) } title=(name.unwrap_or(record)) { (name.unwrap_or(record)) } (of_tenant(details.and_then(|details| details.tenant.as_deref()))) }
        td { @if let Ok(parsed) = record.parse::<HeldRecord>() { (words::consumer(&parsed.consumer.to_string())) } }
        td.event.short { @if let Some(id) = event_id { (event(id, details)) } }
    }
}

fn row(principal: &Principal, retry: &RetryLine) -> Html {
    let details = retry.details.clone().unwrap_or_default();
    let actions = record_buttons(principal, &retry.record, RecordState::Retrying, Some(&details));
    html! { tr {
        (identity(&retry.record, retry.event_id.as_deref(), Some(&details)))
        td.line { details {
            summary { (details.failures.last().map_or("Details", |latest| latest.reason.as_str())) }
            (attempts(&details.failures))
            p.fine { "Attempts counted against the retry schedule: " (retry.attempts) ". The next is due " (next_attempt(&retry.retry_at, timestamp)) }
            p.fine { @if let Some(contract) = &details.contract { (contract) ", " } "record " code { (retry.record) } }
        } }
        td.wide { (next_attempt(&retry.retry_at, time)) }
        td.actions { @for LinkedAction { form_url, action } in &actions { @if action.unavailable.is_none() { a href=(form_url) { (action.name) } } } }
    } }
}
