//! The Consumers page, held records, and actions on those records.

use super::{responses, retries, subscriptions};
use crate::console::action::{about_all_records, about_record, about_selected_records};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{buttons, handle};
use crate::console::page::{ErrorPage, badge, command, count, page, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{MOST, checkbox, pagination, select_header, table, time, toolbar};
use crate::inbox::api::records::{HeldDetails, HeldList, HeldRecords};
use crate::inbox::api::subscriptions::SubscriptionList;
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};

pub(crate) async fn list(context: Context, params: Params) -> Result<Response, ErrorPage> {
    let held: HeldList = context.get("/inbox").await?;
    let list: SubscriptionList = context.get("/subscriptions").await?;
    let body = html! {
        (subscriptions::section(&context.who, &list.subscriptions))
        (retries::section(&context.who, &list.subscriptions))
        h2 #held { "Held records" }
        (held_records(&context, &params, &held.records))
        (command("countersign inbox list"))
        (subscriptions::receive_only(&list.receive_only))
    };
    Ok(page(&context, "Consumers", &body))
}

/// One page of the records. The API has neither a filter nor a cursor for them, so both are applied here.
fn held_records(context: &Context, params: &Params, all: &[HeldDetails]) -> Markup {
    let subscription = params.get("subscription");
    let matching = all.iter().filter(|held| {
        subscription.is_none_or(|name| {
            let rest = held.record.strip_prefix(name);
            rest.is_some_and(|rest| rest.starts_with([':', '@']))
        })
    });
    let start = params.get("cursor").and_then(|cursor| cursor.parse().ok());
    let start: usize = start.unwrap_or(0);
    let mut rest = matching.skip(start);
    let shown: Vec<_> = rest.by_ref().take(MOST).collect();
    let next = rest.next().map(|_| (start + MOST).to_string());
    let selected = about_selected_records(&context.who);
    let every = about_all_records(&context.who, params);
    let head = html! {
        (select_header()) th { "Record" } th { "Event, aggregate and contract" } th { "Failure" } th.number { "Waiting" } th { "Since (UTC)" }
    };
    html! {
        @if let Some(name) = subscription {
            p.subject { "Subscription " strong { (name) } " · " a href="/console/inbox" { "Show all" } }
        }
        @if all.len() >= HeldRecords::MOST as usize {
            p.fine { "Only the " (count(HeldRecords::MOST.into())) " oldest held records are listed. Retry all and Skip all include the others." }
        }
        @if shown.is_empty() { p.empty { "No records are held." } } @else {
            p.fine.runbooks { (runbooks::link("RECORDS_HELD")) }
            form.selectable action="/console/inbox" {
                (toolbar(&params.only(&["subscription"]), ("/console/selected/records", &selected), ("/console/select-records", &every)))
                (table("Held records", &head, &html! { @for held in &shown { (row(held)) } }))
            }
        }
        (pagination(params, shown.len(), "records", next.as_deref()))
    }
}

fn row(held: &HeldDetails) -> Markup {
    let details = held.extra.details.as_ref();
    html! {
        tr {
            td.pick { (checkbox(&held.record, &held.row_version.to_string())) }
            td.name { a.id href={ "/console/inbox/" (segment(&held.record)) } title=(held.record) { (held.record) } }
            td.event {
                @if let Some(event) = &held.event_id { p { (retries::event(event, details)) } }
                @if let Some(details) = details { (retries::origin(details)) }
            }
            td.line title=(held.trouble) { @if held.released { (badge("RETRYING")) " " } (held.trouble) }
            td.number data-label="waiting" { @if held.blocks > 0 { span.blocks { (count(held.blocks)) } } }
            td.when { (time(&held.since)) }
        }
    }
}

fn line(held: &HeldDetails) -> Markup {
    let details = held.extra.details.as_ref();
    html! {
        p.why { @if held.released { "Released and being retried. Previous failure: " } (held.trouble) }
        p.fine { @if let Some(event) = &held.event_id { "event " (retries::event(event, details)) ", " } "held since " (timestamp(&held.since))
            " " (runbooks::link("RECORDS_HELD")) }
        @if held.blocks > 0 { p.blocks { strong { (quantity(&count(held.blocks), "later records")) } " with the same key waiting" } }
    }
}

pub(crate) async fn record(
    context: Context,
    Path(id): Path<String>,
) -> Result<Response, ErrorPage> {
    let held: HeldDetails = context.get(&format!("/inbox/{}", segment(&id))).await?;
    let mut actions = about_record(&context.who, &held, &Params::default());
    let details = held.extra.details.clone().unwrap_or_default();
    if responses::exist(&details) {
        actions.push(responses::action(&context.who, &held.record));
    }
    let body = html! {
        (line(&held))
        @if details.aggregate.is_some() || details.contract.is_some() { dl.facts {
            @if details.aggregate.is_some() { dt { "Aggregate" } dd { (retries::aggregate(&details)) } }
            @if let Some(contract) = &details.contract { dt { "Contract" } dd { (contract) } }
        } }
        @if !details.failures.is_empty() { section aria-labelledby="attempts" {
            h2 #attempts { "Failed attempts (UTC)" }
            (retries::attempts(&details.failures))
        } }
        section aria-labelledby="acts" {
            h2 #acts { "Actions" }
            (buttons(&format!("/console/inbox/{}", segment(&id)), "", &actions))
        }
        (command(&format!("countersign inbox show {id}")))
    };
    Ok(page(&context, &held.record, &body))
}

pub(crate) async fn decide(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let held: HeldDetails = context.get(&format!("/inbox/{}", segment(&id))).await?;
    let actions = about_record(&context.who, &held, &form.params);
    let back = format!("/console/inbox/{}", segment(&id));
    let subject = html! { p.subject { a href=(back) { (held.record) } } (line(&held)) };
    handle(
        &context,
        actions,
        &word,
        form,
        &back,
        "/console/inbox",
        &subject,
    )
    .await
}
