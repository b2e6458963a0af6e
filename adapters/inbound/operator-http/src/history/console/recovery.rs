//! The console's pages for recovery after a topic has lost records.

use crate::console::action::{republish_preview, verification_action};
use crate::console::banner;
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, buttons, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, prose, quantity, timestamp};
use crate::console::table::{event_link, pagination, table, time};
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use domain_core::topic::LogTopic;
use library_operator_api::status::DeploymentStatus;
use library_operator_api::verification::{Verification, VerificationItems, VerificationList};
use maud::{Html, html};

/// The Recovery page: its actions, the findings of the background check, and the verifications.
pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let reconciliation = super::reconciliation::section(&context, &params).await?;
    let list: VerificationList = context.get("/verifications").await?;
    let verify = has_topic(&context).await?.then(|| verification_action(&context.who));
    let actions = Vec::from_iter(verify.into_iter().chain([republish_preview(&context.who)]));
    let head = html! {
        th { "Destination" } th { "State" } th.number { "Events" } th.number { "Missing" } th.number { "Different" }
        th { "Requested by" } th { "Requested (UTC)" }
    };

    let body = html! {
        (buttons("/console/recovery", &actions))
        p.fine { "Republishes are listed with the " a href="/console/bulk" { "bulk actions" } "." }
        (reconciliation)
        h2 { "Verifications" }
        @if list.verifications.is_empty() { p.empty { "No verifications yet." } }
        @else { (table("Verifications", &head, &html! { @for item in &list.verifications { (row(item)) } })) }
    };
    Ok(page(&context, "Recovery", &body))
}

/// Whether a destination has a topic to verify. A destination that keeps its events in a log in
/// PostgreSQL has none, and the console of `countersign dev` offers no verification.
async fn has_topic(context: &Context) -> Result<bool, ErrorPage> {
    let DeploymentStatus { destinations, .. } = context.get("/status").await?;
    let are_logs = !destinations.is_empty()
        && destinations.iter().all(|item| LogTopic::parse(&item.topic).is_some());
    Ok(!are_logs && banner::development().is_none())
}

fn row(report: &Verification) -> Html {
    // Until it is done, a zero would read as a result.
    let result = |events: u64| html! { @if report.state == "DONE" { span.blocks[events > 0] { (count(events)) } } };
    html! {
        tr {
            td.name { a href={ "/console/verifications/" (segment(&report.report_id)) } { (report.destination) } }
            td { (badge(&report.state)) }
            td.number data-prefix="events:" { (count(report.events)) }
            td.number data-label="missing" { (result(report.missing)) }
            td.number data-label="different" { (result(report.different)) }
            td.line { (report.requested_by) }
            td.detail { (time(&report.requested_at)) }
        }
    }
}

/// Shows or submits the form of the action named `word`, which is `verify` or `republish`.
pub(crate) async fn start(
    context: Context,
    Path(word): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let actions = vec![verification_action(&context.who), republish_preview(&context.who)];
    let list = match word.as_str() {
        "verify" => "/console/verifications",
        _ => "/console/bulk",
    };
    // The form's idempotency key becomes the id of the verification or bulk action.
    let done = format!("{list}/{}?{}", segment(&form.key), form.params.reasons());
    let back = "/console/recovery";
    let placement = Placement { subject: &html! {}, back, done: Some(&done) };
    serve_form(&context, actions, &word, form, placement).await
}

/// One verification's result, with the missing and different events and a button to republish them.
pub(crate) async fn report(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let path = format!("/verifications/{}", segment(&id));
    let report: Verification = context.get(&path).await?;
    let damaged = report.missing + report.different;
    let mut items = None;
    if report.state == "DONE" && damaged > 0 {
        let cursor = params.only(&["cursor"]).query();
        let path = format!("{path}/events?{cursor}");
        items = Some(context.get::<VerificationItems>(&path).await?);
    }

    let republish_params = params.only(&["reference", "reason"]).with("report", Some(&id));
    let body = html! {
        (summary(&report))
        @if let Some(items) = &items {
            (prefilled_buttons("/console/recovery", &republish_params.query(), &[republish_preview(&context.who)]))
            h2 { (quantity(&count(damaged), "missing or different events")) }
            (events(items))
            (pagination(&params, items.events.len(), "events", items.next_cursor.as_deref()))
        }
        (command(&format!("countersign outbox verify {}", shell::option("--report", &id))))
    };
    Ok(page(&context, "Verification", &body))
}

fn summary(report: &Verification) -> Html {
    let done = report.state == "DONE";
    // Each has a label, a count and whether it is alarming, which `data-still` highlights.
    let figures = [
        ("Found", report.found, false),
        ("Missing", report.missing, report.missing > 0),
        ("Different", report.different, report.different > 0),
    ];
    let other_outcomes = [
        ("Deleted by the topic's retention", report.expired),
        ("Deleted by the topic's compaction", report.compacted),
        ("Delivered to an earlier topic", report.other_topic),
        ("Unknown: lost, or deleted by a tombstone or a former setting", report.unknown),
    ];

    html! {
        p.subject { "Topic " strong { (report.topic) } " of destination " (report.destination) " " (badge(&report.state)) }
        @if let Some(error) = report.error.as_ref().filter(|_| !done) {
            p.refused { (prose(error)) @if report.state != "FAILED" { " The verification retries automatically." } }
        }
        @if report.state == "PENDING" { p.notice { "Waiting for a " code { "countersign serve" } " process to start it." } }
        @if done && !report.topic_exists { p.refused { "The topic does not exist. Create it again before you republish." } }
        @if done {
            ul.figures {
                @for (name, events, is_alarming) in figures {
                    li data-still[is_alarming] { div { span.name { (name) } strong { (count(events)) } } }
                }
            }
        }
        dl.facts {
            dt { "Recorded as delivered" } dd { (quantity(&count(report.events), "events"))
                @if let Some(since) = &report.since { ", appended at or after " (timestamp(since)) } }
            dt { "Read from the topic" } dd { (quantity(&count(report.records), "records")) }
            @for (name, events) in other_outcomes { @if events > 0 { dt { (name) } dd { (count(events)) } } }
            dt { "Requested" } dd { "by " strong { (report.requested_by) } ", " (timestamp(&report.requested_at)) }
            @if let Some(at) = &report.finished_at { dt { "Finished" } dd { (timestamp(at)) } }
        }
    }
}

fn events(items: &VerificationItems) -> Html {
    let head = html! { th { "Event" } th { "Problem" } th { "Acknowledged at" } };
    let rows = html! { @for item in &items.events { tr {
        td { (event_link(&item.event_id)) }
        td { (badge(&item.problem)) }
        td.line { @if let Some((partition, offset)) = item.partition.zip(item.offset) { "partition " (partition) ", offset " (offset) } }
    } } };
    table("Missing and different events", &head, &rows)
}
