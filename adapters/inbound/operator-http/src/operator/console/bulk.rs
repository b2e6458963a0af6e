//! The console's pages that preview, list and show bulk actions.
//!
//! The idempotency key of the form that creates one becomes its id. `word`, the last segment of a
//! form's URL, names the action or step.

use crate::console::action::steps::request_facts;
use crate::console::action::{
    FILTER, actions_on_matching_events, actions_on_matching_records, bulk_steps,
};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, prose, quantity};
use crate::console::table::{event_link, person, table};
use crate::console::words;
use crate::inbox::api::records::HeldRecords;
use crate::inbox::console::filters::{HELD, RECORD_FILTER, chosen};
use application_core::operator::ports::development::DEFAULT_JUSTIFICATION;
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use domain_core::bulk::BulkStep;
use library_operator_api::bulk::BulkList;
use library_operator_api::bulk::BulkProgress;
use library_operator_api::view::OutboxStatus;
use maud::{Html, html};
use serde_json::json;

/// The form that previews a bulk action on events.
pub(crate) async fn select(
    context: Context,
    Path(word): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let offer_all = |_| true;
    let actions = actions_on_matching_events(&context.who, &form.params, offer_all);
    let set_filters = FILTER.iter().filter_map(|name| Some((name, form.params.get(name)?)));
    let subject = html! {
        p.subject { "All events that need an operator" @for (name, text) in set_filters { ", " (name) " " code { (text) } } }
    };
    let list = format!("/console/events?{}", form.params.only(&FILTER).query());
    let done = format!("/console/bulk/{}?{}", form.key, form.params.reasons());
    let placement = Placement { subject: &subject, back: &list, done: Some(&done) };
    serve_form(&context, actions, &word, form, placement).await
}

/// The form of a bulk retry or skip of held records. It is also the preview: records that are held
/// after it was shown are left out. A retry needs no second operator, so submitting it starts it.
pub(crate) async fn select_records(
    context: Context,
    Path(word): Path<String>,
    mut form: Form,
) -> Result<Response, ErrorPage> {
    // `seen` keeps the database's time at which the form was first shown.
    if !form.sent {
        let status: OutboxStatus = context.get("/standing").await?;
        form.params = form.params.with("seen", Some(&status.at));
    }

    let filter = form.params.only(&RECORD_FILTER);
    let HeldRecords { counts, .. } =
        context.get(&format!("/inbox?limit=1&{}", filter.query())).await?;
    // A skip leaves out the records that an operator has already released for a retry.
    let excluded = if word == "retry" { 0 } else { counts.released };
    let subject = html! {
        p.subject {
            strong { (quantity(&count(counts.total - excluded), "held records")) }
            @if let Some(filters) = chosen(&filter) { " with " (filters) }
            @if excluded > 0 { ", besides " (count(excluded)) " being retried already" }
        }
        (HELD.counts(&filter, &counts))
    };

    let actions = actions_on_matching_records(&context.who, &form.params);
    let id = form.key.clone();
    let params = form.params.clone();
    let list = format!("/console/inbox?{}", filter.query());

    let done = format!("/console/bulk/{id}?{}", params.reasons());
    let placement = Placement { subject: &subject, back: &list, done: Some(&done) };
    let response = serve_form(&context, actions, &word, form, placement).await?;
    // The form redirects only after it has created the bulk action.
    if word == "retry" && response.status().is_redirection() {
        start_retry(&context, &id, &params).await?;
    }
    Ok(response)
}

/// Starts the previewed retry `id`, with the reference and reason that were entered in its form.
/// That form accepts blank ones only on a development database.
async fn start_retry(context: &Context, id: &str, entered: &Params) -> Result<(), ErrorPage> {
    let start = json!({
        "step": BulkStep::Apply.as_str(),
        "reasonCode": "OPERATOR",
        "reference": entered.get("reference").unwrap_or(DEFAULT_JUSTIFICATION),
        "reason": entered.get("reason").unwrap_or(DEFAULT_JUSTIFICATION),
    });
    context.post(&format!("/bulk/{}/steps", segment(id)), &format!("{id}.start"), &start).await?;
    Ok(())
}

/// The latest bulk actions, including those awaiting approval.
pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    let BulkList { selections } = context.get("/bulk").await?;
    let head = html! { th { "Action" } th { "State" } th { "Filter" } th.number { "Changed" } th { "Requested" } th { "Approval" } };
    let body = html! {
        @if selections.is_empty() { p.empty { "No bulk actions yet. Start one from the Events or Consumers page." } }
        @else { (table("Bulk actions", &head, &html! { @for item in &selections { (row(item)) } })) }
        (command("countersign bulk list"))
    };
    Ok(page(&context, "Bulk actions", &body))
}

/// The action's name. The API reports a republish, and a retry of held records, as a requeue.
pub(super) fn verb(bulk: &BulkProgress) -> String {
    match bulk.republish {
        Some(_) => "Republish".to_owned(),
        None if bulk.retries_records() => "Retry".to_owned(),
        None => words::verb(&bulk.disposition),
    }
}

fn row(bulk: &BulkProgress) -> Html {
    let filter_in_words = bulk.filter();
    html! {
        tr {
            td.name { a href={ "/console/bulk/" (segment(&bulk.bulk_id)) } { (verb(bulk)) " " (quantity(&count(bulk.matched), bulk.noun())) } }
            td { (badge(&bulk.state)) }
            td.line title=(filter_in_words) { (filter_in_words) }
            td.number data-label=(bulk.result()) { (count(bulk.applied)) }
            td.people { @if let Some(request) = &bulk.requested { "by " (person(&request.by)) " for " (request.reference) } }
            td.people { @if let Some(approver) = &bulk.approver { "approved by " (person(approver)) } }
        }
    }
}

/// The page of one bulk action, with its next steps and the items that it could not change.
pub(crate) async fn progress(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let progress: BulkProgress = context.get(&format!("/bulk/{}", segment(&id))).await?;
    let export = progress.offers_export().then(|| super::export::action(&context.who, &id));
    let actions =
        Vec::from_iter(export.into_iter().chain(bulk_steps(&progress).offered(&context.who)));
    let body = html! {
        (summary(&progress))
        (prefilled_buttons(&format!("/console/bulk/{id}"), &params.reasons(), &actions))
        @if !progress.refusals.is_empty() {
            h2 { "Not applied" }
            (table("Not applied", &html! { th { "Item" } th { "Cause" } }, &html! { @for item in &progress.refusals {
                tr { td { (event_link(&item.event_id)) } td.line.wrap { (item.why) } }
            } }))
        }
        (command(&shell::command("bulk show", &id)))
    };
    Ok(page(&context, "Bulk action", &body))
}

/// Shows the form of a step, such as `approve`, or takes the step if the form was submitted.
pub(crate) async fn step(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let progress: BulkProgress = context.get(&format!("/bulk/{}", segment(&id))).await?;
    let actions = bulk_steps(&progress).all(&context.who);
    let back = format!("/console/bulk/{id}?{}", form.params.reasons());
    let subject = summary(&progress);
    let placement = Placement { subject: &subject, back: &back, done: Some(&back) };
    serve_form(&context, actions, &word, form, placement).await
}

/// A bulk action's state, selection and counts. `listed` is set if the operator picked its items
/// one by one instead of by a filter.
fn summary(bulk: &BulkProgress) -> Html {
    let republish = bulk.republish.as_ref();
    let processed = bulk.applied + bulk.conflicted + bulk.failed;
    let filter_in_words = bulk.filter();

    html! {
        p.subject { strong { (verb(bulk)) } " " (badge(&bulk.state))
            @if let Some(approver) = &bulk.approver { " approved by " strong { (approver) } } }
        @if let Some(why) = republish.and_then(|republish| republish.blocked_by.as_ref()) { p.notice { "Blocked: " (prose(why)) } }
        @for warning in bulk.warnings() { p.notice { strong { "Warning: " } (warning) "." } }
        progress max=(bulk.matched.max(1)) value=(processed) aria-label="Progress" {}
        dl.facts {
            (request_facts(bulk.requested.as_ref(), &bulk.approvals))
            dt { "Selected" } dd { (quantity(&count(bulk.matched), bulk.noun())) " of " (quantity(&count(bulk.aggregates), "aggregates")) ": "
                @if bulk.listed.is_some() { "those listed below" }
                @else if filter_in_words.is_empty() { "all that needed an operator" } @else { (filter_in_words) } }
            @if let Some(republish) = republish {
                dt { "Matching the filter" } dd { (count(republish.selected))
                    @if bulk.matched > republish.selected { "; later events of their aggregates follow" } }
                dt { "Past the requeue horizon" } dd { (count(republish.past_horizon))
                    @if republish.needs_approval && !bulk.has_ended() { "; inboxes may have forgotten these events, so it needs an approval" } }
                dt { "Queued for the relay" } dd { (count(bulk.applied)) }
            } @else {
                @if let Some(filter) = bulk.list_filter() {
                    @let query = filter.iter().fold(Params::default(), |all, (name, value)| all.with(name, Some(value))).query();
                    dt { "Review" } dd { a href={ "/console/events?" (query) } { "List the matching events" } }
                }
                dt { "Parked behind them" } dd { (count(bulk.waiting)) }
                dt { (words::sentence_case(bulk.result())) } dd { (count(bulk.applied)) }
            }
            dt { "Changed since the preview" } dd { (count(bulk.conflicted)) }
            dt { "Rejected" } dd { (count(bulk.failed)) }
        }
        @if bulk.listed.is_some() {
            (table("Selection", &html! { th { "Selected " (bulk.noun()) } }, &html! { @for id in bulk.listed_ids() {
                tr { td.line.wrap { @if bulk.records.is_some() {
                    a href={ "/console/inbox/" (segment(id)) } { (id) }
                } @else { (event_link(id)) } } }
            } }))
        }
    }
}
