//! The Consumers page, held records, and actions on those records.

use super::filters::{HELD, RECORD_FILTER, RETRYING, chosen};
use super::record_actions::{RecordState, remedies};
use super::{retries, subscriptions};
use crate::console::action::{
    actions_on_matching_records, actions_on_record, actions_on_selected_records, options,
};
use crate::console::context::{Context, Form, Params, segment, url};
use crate::console::form::{Placement, linked_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{checkbox, select_header, table, time, toolbar};
use crate::inbox::api::records::{HeldLine, HeldRecords};
use crate::inbox::api::subscriptions::SubscriptionList;
use application_core::operator::ports::HeldRecord;
use axum::extract::Path;
use axum::response::Response;
use domain_core::severity::code;
use library_operator_api::attempts::{RecordDetails, RetryList};
use maud::{Markup, html};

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

fn held_records(context: &Context, params: &Params, list: &HeldRecords) -> Markup {
    let selected = actions_on_selected_records(&context.who);
    let every = actions_on_matching_records(&context.who, params);
    let head = html! {
        (select_header()) th { "Aggregate" } th { "Subscription" } th { "Event" } th { "Contract" } th { "Latest error" }
        th.number { "Waiting" } th { "Since (UTC)" }
    };

    html! {
        @if list.counts.total == 0 { p.empty { "No records are held" @if let Some(filters) = chosen(params) { " with " (filters) } "." } } @else {
            (HELD.counts(params, &list.counts))
            p.fine.runbooks { (runbooks::link(code::RECORDS_HELD)) }
            form.selectable action="/console/inbox" {
                (toolbar(&params.only(&RECORD_FILTER), ("/console/selected/records", &selected), ("/console/select-records", &every)))
                (table("Held records", &head, &html! { @for held in &list.records { (row(held)) } }))
            }
        }
        (HELD.pagination(params, list.records.len(), list.counts.total, list.next_cursor.as_deref()))
    }
}

fn row(held: &HeldLine) -> Markup {
    let details = held.details.as_ref();
    html! {
        tr {
            td.pick { (checkbox(&held.record, &held.row_version.to_string())) }
            (retries::identity(&held.record, held.event_id.as_deref(), details))
            td.detail { @if let Some(contract) = details.and_then(|one| one.contract.as_ref()) { (contract) } }
            td.line title=(held.failure) { @if held.released { (badge("RETRYING")) " " } (held.failure) }
            td.number data-label="waiting" { @if held.blocks > 0 { span.blocks { (count(held.blocks)) } } }
            td.when { (time(&held.since)) }
        }
    }
}

fn line(held: &HeldLine) -> Markup {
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
    summary: Markup,
    details: RecordDetails,
}

async fn find(context: &Context, id: &str) -> Result<Failed, ErrorPage> {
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
        summary: line(&held),
        details: held.details.unwrap_or_default(),
    })
}

pub(crate) async fn record(
    context: Context,
    Path(id): Path<String>,
) -> Result<Response, ErrorPage> {
    let Failed { state, summary, details, .. } = find(&context, &id).await?;
    let actions = remedies(&context.who, &id, state, Some(&details), None);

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
            (linked_buttons(actions.iter().map(|(form, action)| (form.clone(), action))))
        }
        (command(&format!("countersign inbox show {id}")))
    };

    let title = details.aggregate.as_deref().unwrap_or(&id);
    Ok(page(&context, title, &body))
}

pub(crate) async fn decide(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let failed = find(&context, &id).await?;
    let actions =
        actions_on_record(&context.who, &id, failed.state, failed.row_version, &form.params);
    let back = format!("/console/inbox/{}", segment(&id));
    let subject = html! { p.subject { a href=(back) { (id) } } (failed.summary) };
    let placement = Placement { subject: &subject, back: &back, done: "/console/inbox" };
    serve_form(&context, actions, &word, form, placement).await
}
