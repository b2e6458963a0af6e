//! The console's Consumers page, and the page and forms of one held or retrying record.

use super::filters::{HELD, RECORD_FILTER, RETRYING, chosen};
use super::record_actions::{RecordState, record_buttons};
use super::{retries, subscriptions};
use crate::console::action::{
    actions_on_matching_records, actions_on_record, actions_on_selected_records, options,
};
use crate::console::context::{Context, Form, Params, segment, url};
use crate::console::form::{Placement, linked_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{checkbox, event_link, select_header, table, time, toolbar};
use crate::inbox::api::records::{HeldLine, HeldRecords};
use crate::inbox::api::subscriptions::SubscriptionList;
use application_core::operator::ports::HeldRecord;
use application_core::shell;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use domain_core::severity::code;
use library_operator_api::attempts::{RecordDetails, RetryList};
use maud::{Html, html};

/// The Consumers page: the subscriptions, and their held and retrying records.
pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let held: HeldRecords = context.get(&HELD.path(&params)).await?;
    let retrying: RetryList = context.get(&RETRYING.path(&params)).await?;
    let list: SubscriptionList = context.get("/subscriptions").await?;
    let held_section = html! {
        h2 #held { "Held records" }
        (held_records(&context, &params, &held))
        (command(&format!("countersign inbox list{}", options(&params, &RECORD_FILTER))))
    };

    let body = html! {
        @if let Some(filters) = chosen(&params) { p.notice { "Only records with " (filters) " · " a href="/console/inbox" { "Show all" } } }
        // Held records need an operator, so they come first if there are any.
        @if held.counts.total > 0 { (held_section) }
        (subscriptions::section(&context.who, &list.subscriptions))
        (retries::section(&context.who, &params, &retrying))
        @if held.counts.total == 0 { (held_section) }
        (subscriptions::receive_only(&list.receive_only))
    };
    Ok(page(&context, "Consumers", &body))
}

fn held_records(context: &Context, params: &Params, list: &HeldRecords) -> Html {
    let selected = actions_on_selected_records(&context.who);
    let all_matching = actions_on_matching_records(&context.who, params);
    let head = html! {
        (select_header()) th { "Aggregate" } th { "Subscription" } th { "Event" } th { "Contract" } th { "Latest error" }
        th.number { "Waiting" } th { "Since (UTC)" }
    };

    html! {
        @if list.counts.total == 0 { p.empty { "No records are held" @if let Some(filters) = chosen(params) { " with " (filters) } "." } } @else {
            (HELD.counts(params, &list.counts))
            p.fine.runbooks { (runbooks::link(code::RECORDS_HELD)) }
            form.selectable action="/console/inbox" {
                (toolbar(&params.only(&RECORD_FILTER), ("/console/selected/records", &selected), ("/console/select-records", &all_matching)))
                (table("Held records", &head, &html! { @for held in &list.records { (row(held)) } }))
            }
        }
        (HELD.pagination(params, list.records.len(), list.counts.total, list.next_cursor.as_deref()))
    }
}

fn row(held: &HeldLine) -> Html {
    let details = held.details.as_ref();
    html! {
        tr {
            td.pick { (checkbox(&held.record, &held.row_version.to_string())) }
            (retries::identity(&held.record, held.event_id.as_deref(), details))
            td.detail { @if let Some(contract) = details.and_then(|details| details.contract.as_ref()) { (contract) } }
            td.line title=(held.failure) { @if held.released { (badge("RETRYING")) " " } (held.failure) }
            td.number data-label="waiting" { @if held.blocks > 0 { span.blocks { (count(held.blocks)) } } }
            td.when { (time(&held.since)) }
        }
    }
}

fn held_summary(held: &HeldLine) -> Html {
    let details = held.details.as_ref();
    html! {
        p.why { @if held.released { "Released and being retried. Previous failure: " } (held.failure) }
        p.fine { @if let Some(event) = &held.event_id { "event " (retries::event(event, details)) ", " } "held since " (timestamp(&held.since))
            " " (runbooks::link(code::RECORDS_HELD)) }
        @if held.blocks > 0 { p.blocks { strong { (quantity(&count(held.blocks), "later records")) } " with the same key waiting" } }
    }
}

/// A held or retrying record.
struct Failed {
    state: RecordState,
    row_version: i64,
    summary: Html,
    details: RecordDetails,
}

/// Looks for the record among the retrying ones, and then among the held ones.
async fn find(context: &Context, id: &str) -> Result<Failed, ErrorPage> {
    // `HeldRecord` is the id of any stored record, and the list of retries rejects a malformed one.
    if id.parse::<HeldRecord>().is_ok() {
        let mut list: RetryList = context.get(&url("/inbox/retries", &[("record", id)])).await?;
        if let Some(retry) = list.records.pop() {
            let summary = html! { p.why {
                (badge("RETRYING")) " "
                @if let Some(event) = &retry.event_id { "event " (retries::event(event, retry.details.as_ref())) ", " }
                "next attempt due " (retries::next_attempt(&retry.retry_at, timestamp))
            } };
            return Ok(Failed {
                state: RecordState::Retrying,
                row_version: retry.row_version.unwrap_or_default(),
                summary,
                details: retry.details.unwrap_or_default(),
            });
        }
    }

    let held: HeldLine = context.get(&format!("/inbox/{}", segment(id))).await?;
    Ok(Failed {
        state: if held.released { RecordState::Retrying } else { RecordState::Held },
        row_version: held.row_version,
        summary: held_summary(&held),
        details: held.details.unwrap_or_default(),
    })
}

/// A failed record's details; empty if they cannot be read.
pub(super) async fn details(context: &Context, id: &str) -> RecordDetails {
    find(context, id).await.map(|failed| failed.details).unwrap_or_default()
}

/// The page of one failed record, with its attempts and actions.
pub(crate) async fn record(
    context: Context,
    Path(id): Path<String>,
) -> Result<Response, ErrorPage> {
    let Failed { state, summary, details, .. } = match find(&context, &id).await {
        Err(error) if error.0.status == 404 && id.parse::<HeldRecord>().is_ok() => {
            return Ok(not_stored(&context, &id, &error));
        }
        found => found?,
    };
    let actions = record_buttons(&context.who, &id, state, Some(&details));

    let body = html! {
        (summary)
        dl.facts {
            @if details.aggregate.is_some() { dt { "Aggregate" } dd { (retries::aggregate(&details)) } }
            @if let Some(contract) = &details.contract { dt { "Contract" } dd { (contract) } }
            dt { "Record" } dd { code { (id) } }
        }
        @if !details.failures.is_empty() { section aria-labelledby="attempts" {
            h2 #attempts { "Failed attempts (UTC)" }
            (retries::attempts(&details.failures))
        } }
        section aria-labelledby="acts" {
            h2 #acts { "Actions" }
            (linked_buttons(&actions))
        }
        (command(&shell::command("inbox show", &id)))
    };

    let aggregate = details.aggregate_name();
    let title = aggregate.as_deref().unwrap_or(&id);
    Ok(page(&context, title, &body))
}

/// The page of a record that is neither held nor retrying, such as one that has been delivered.
fn not_stored(context: &Context, id: &str, error: &ErrorPage) -> Response {
    let event = error.0.current.as_ref().and_then(|current| current.event_id.as_ref());
    let body = html! {
        p.subject { "The record " code { (id) } " is neither held nor retrying. It may have been delivered or skipped." }
        @if let Some(event) = event { p { "Its event " (event_link(event)) " shows the outcome." } }
        p { a href="/console/inbox" { "Show the held and retrying records" } }
    };
    let status = if event.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    (status, page(context, "Record", &body)).into_response()
}

/// Shows or executes the form that retries or skips a record.
pub(crate) async fn decide(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let failed = match find(&context, &id).await {
        // The API recognizes a repeated submission, although the first one has removed the record.
        Err(error) if error.0.status == 404 && form.sent => Failed {
            state: RecordState::Held,
            row_version: 0,
            summary: html! {},
            details: RecordDetails::default(),
        },
        found => found?,
    };
    // `seen` is the row version that the operator saw when the form was opened.
    let seen = form.params.get("seen").and_then(|version| version.parse().ok());
    let actions =
        actions_on_record(&context.who, &id, failed.state, seen.unwrap_or(failed.row_version));

    let back = format!("/console/inbox/{}", segment(&id));
    let subject = html! { p.subject { a href=(back) { (id) } } (failed.summary) };
    let placement = Placement { subject: &subject, back: &back, done: None };
    serve_form(&context, actions, &word, form, placement).await
}
