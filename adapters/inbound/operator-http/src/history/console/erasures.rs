//! The console pages that list, preview and show erasures.

use super::erasure_actions::{offered_steps, undelivered_field};
use crate::console::action::{erasure_preview, erasure_steps};
use crate::console::context::{Context, Form, Params, segment, url};
use crate::console::form::{Placement, buttons, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, prose, quantity, timestamp};
use crate::console::table::{pagination, person, table, time};
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use library_operator_api::erasure::{Erasure, ErasureCounts, ErasureList, ErasureOffsets};
use maud::{Html, html};

const LIST_URL: &str = "/console/erasures";

pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    let list: ErasureList = context.get("/erasures").await?;
    let head = html! {
        th { "Erasure" } th { "State" } th.number { "Events" } th { "Ticket" } th { "Operators" } th { "Requested (UTC)" }
    };
    let body = html! {
        (buttons(LIST_URL, &[erasure_preview(&context.who)]))
        @if list.erasures.is_empty() { p.empty { "No erasures yet." } }
        @else { (table("Erasures", &head, &html! { @for item in &list.erasures { (row(item)) } })) }
        (command("countersign erasures list"))
    };
    Ok(page(&context, "Erasures", &body))
}

fn row(erasure: &Erasure) -> Html {
    let counts = counts(erasure);
    html! {
        tr {
            td.name { a href={ (LIST_URL) "/" (segment(&erasure.erasure_id)) } { (target(erasure)) } }
            td { (badge(&erasure.state)) }
            td.number data-prefix="events:" { (count(counts.events)) }
            td { (erasure.reference) }
            td.line.wrap { "requested by " (person(&erasure.requested_by))
                @if let Some(approver) = &erasure.approved_by { ", approved by " (person(approver)) } }
            td.when { (time(&erasure.requested_at)) }
        }
    }
}

/// What has been erased, or before the start what would be.
fn counts(erasure: &Erasure) -> &ErasureCounts {
    if has_started(erasure) { &erasure.erased } else { &erasure.preview }
}

fn has_started(erasure: &Erasure) -> bool {
    matches!(erasure.state.as_str(), "RUNNING" | "DONE")
}

/// The erasure's subject. Once the erasure has ended, only the hash of the aggregate's id is known.
fn target(erasure: &Erasure) -> String {
    let kind = erasure.aggregate_type.as_deref().unwrap_or("aggregate");
    let aggregate = match (&erasure.aggregate, &erasure.aggregate_sha256) {
        (Some(id), _) => Some(format!("{kind} {id}")),
        (None, Some(hash)) => {
            Some(format!("{kind} with SHA-256 {}…", hash.get(..12).unwrap_or(hash)))
        }
        (None, None) => None,
    };

    let tenant = erasure.tenant.iter().map(|name| format!("tenant {name}"));
    let parts: Vec<_> = aggregate.into_iter().chain(tenant).collect();
    parts.join(" of ")
}

/// Shows the form that requests an erasure or, if it was submitted, creates the preview.
pub(crate) async fn preview(context: Context, form: Form) -> Result<Response, ErrorPage> {
    let actions = vec![erasure_preview(&context.who)];
    // The form's idempotency key becomes the erasure's id.
    let done = format!("{LIST_URL}/{}?{}", segment(&form.key), form.params.reasons());
    let placement = Placement { subject: &html! {}, back: LIST_URL, done: Some(&done) };
    serve_form(&context, actions, "preview", form, placement).await
}

/// One erasure, with its next steps and the Kafka records that it cannot delete.
pub(crate) async fn show(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let path = format!("/erasures/{}", segment(&id));
    let erasure: Erasure = context.get(&path).await?;
    let cursor = params.only(&["cursor"]).query();
    let offsets: ErasureOffsets = context.get(&format!("{path}/offsets?{cursor}")).await?;

    let actions = offered_steps(&context.who, &erasure);
    let body = html! {
        (summary(&erasure))
        (prefilled_buttons(&format!("/console{path}"), &params.reasons(), &actions))
        @if !erasure.remaining.is_empty() {
            h2 { @if erasure.state == "DONE" { "Where the data may remain" } @else { "Subscriptions that have not finished" } }
            ul.bullets { @for place in &erasure.remaining { li { (prose(&undelivered_field().labelled_in(place))) } } }
        }
        @if !offsets.offsets.is_empty() {
            h2 { (quantity(&count(erasure.offsets), "records")) " that cannot be erased from Kafka" }
            (records(&offsets))
            (pagination(&params, offsets.offsets.len(), "records", offsets.next_cursor.as_deref()))
        }
        (command(&shell::command("erasures show", &id)))
    };
    Ok(page(&context, "Erasure", &body))
}

/// Shows the form of the step named `word`, such as `approve`, or takes the step if it was
/// submitted. The ticket and reason stay in the URL, to prefill the next step's form.
pub(crate) async fn step(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let erasure: Erasure = context.get(&format!("/erasures/{}", segment(&id))).await?;
    let actions = erasure_steps(&context.who, &erasure);
    let back = format!("{LIST_URL}/{}?{}", segment(&id), form.params.reasons());
    let subject = summary(&erasure);
    let placement = Placement { subject: &subject, back: &back, done: Some(&back) };
    serve_form(&context, actions, &word, form, placement).await
}

fn summary(erasure: &Erasure) -> Html {
    let started = has_started(erasure);
    let counts = counts(erasure);

    html! {
        p.subject { strong { (target(erasure)) } " " (badge(&erasure.state)) }
        @if let Some(warning) = &erasure.warning { p.notice role="alert" { strong { (warning) } } }
        @if let Some(cause) = &erasure.waiting_for { p.notice { "Waiting for " (prose(cause)) ". The erasure continues automatically." } }
        @if counts.legal_holds > 0 {
            p.notice { "Kept because of a legal hold: " (quantity(&count(counts.legal_holds), "events")) "." }
        }
        dl.facts {
            @if erasure.state != "COUNTING" {
                dt { @if started { "Erased" } @else { "Preview" } } dd { (counts_in_words(counts)) }
            }
            @if !erasure.matches.is_empty() {
                dt { "Matches" } dd { @for item in &erasure.matches {
                    div { (quantity(&count(item.events), "events")) " of type " (item.aggregate_type) ", tenant " (item.tenant) }
                } }
            }
            dt { "Requested" } dd { "by " strong { (erasure.requested_by) } " under " (erasure.reference) ", " (timestamp(&erasure.requested_at)) }
            @if let Some(reason) = &erasure.reason { dt { "Reason" } dd { (reason) } }
            @if let Some(approver) = &erasure.approved_by { dt { "Approved" } dd { "by " strong { (approver) } } }
            @if let Some(operator) = &erasure.applied_by { dt { "Started" } dd { "by " strong { (operator) } } }
            @if let Some(at) = &erasure.finished_at { dt { "Finished" } dd { (timestamp(at)) } }
            dt { "Audit log" } dd { a.id href=(url("/console/audit", &[("subject", &erasure.erasure_id)])) { (erasure.erasure_id) } }
        }
    }
}

fn counts_in_words(counts: &ErasureCounts) -> Html {
    html! {
        (quantity(&count(counts.events), "events")) " (" (count(counts.undelivered)) " undelivered), "
        (quantity(&count(counts.held_records), "stored consumer records"))
        @if counts.source_rows > 0 { ", " (quantity(&count(counts.source_rows), "rows")) " of adopted tables" }
    }
}

fn records(offsets: &ErasureOffsets) -> Html {
    let head =
        html! { th { "Topic" } th.number { "Partition" } th.number { "Offset" } th { "Event" } };
    let rows = html! { @for item in &offsets.offsets { tr {
        td.name title=[&item.topic_id] { (item.topic) }
        td.number data-prefix="partition" { @match item.partition { Some(partition) => (partition), None => "unknown" } }
        td.number data-prefix="offset" { @match item.offset { Some(offset) => (offset), None => "unknown" } }
        td.line { @if let Some(event) = &item.event_id { span.id { (event) } } }
    } } };
    table("Records in Kafka", &head, &rows)
}
