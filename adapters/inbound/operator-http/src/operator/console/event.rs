//! One event's details and timeline.

use super::aggregates::{aggregate_pause_url, pause_target, pause_url};
use super::audit::approval;
use crate::api::view::EventDetails;
use crate::console::action::{Action, about_event};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{buttons, handle};
use crate::console::page::{ErrorPage, at_least, badge, command, page, prose, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{aggregate_link, table};
use crate::history::console::search::{consumer, outcome};
use crate::inbox::console::retries::{attempts, retry_link};
use axum::extract::Path;
use axum::response::Response;
use library_operator_api::event_actions::EventActions;
use library_operator_api::history::{EventTimeline, SubscriptionDelivery, TimelineEntry};
use maud::{Markup, html};

/// The form of an action on the event.
pub(crate) async fn action_form(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let event: EventDetails = context.get(&format!("/outbox/{}", segment(&id))).await?;
    let subject = html! {
        p.subject { a href={ "/console/events/" (id) } { (id) } " " (badge(&event.state))
            @if let Some(failure) = &event.failure { " " (failure) } }
    };
    let actions = actions(&context, &event, &form.params).await?;
    let back = format!("/console/events/{id}");
    // The fragment highlights the newest history entry.
    handle(
        &context,
        actions,
        &word,
        form,
        &back,
        &format!("{back}#latest"),
        &subject,
    )
    .await
}

pub(crate) async fn show(context: Context, Path(id): Path<String>) -> Result<Response, ErrorPage> {
    let event: EventTimeline = context.get(&format!("/outbox/{}", segment(&id))).await?;
    let actions = actions(&context, &event, &Params::default()).await?;
    let timeline = &event.extra.timeline;
    // A form returns to `#latest`. The relay may have added entries after the operator's by then.
    let latest = timeline.iter().rposition(|entry| entry.stage == "operator");
    let body = html! {
        p.subject { (badge(&event.state)) @if let Some(failure) = &event.failure { " " (failure) } }
        @if let Some(advice) = &event.advice { p.advice { (prose(advice)) } }
        p { (runbooks::link_for_event(&event.state, event.failure.as_deref())) }
        @if let Some(event) = &event.waits_for {
            p { "Parked behind " a href={ "/console/events/" (event) } { (event) } ", an earlier failed event of the same aggregate. Resolve that event first." }
        }
        @if let Some(fence) = &event.kept_back {
            p { "An operator has paused delivery for " (pause_target(fence)) ". " a href=(pause_url("lift", &fence.kind, &fence.name)) { "Unpause" } }
        }
        @if let Some(event) = &event.compensating_event_id {
            p { "Compensated by " a href={ "/console/events/" (event) } { (event) } "." }
        }
        @if !event.extra.subscriptions.is_empty() { (subscriptions(&event.extra.subscriptions)) }
        div.columns {
            div {
                (facts(&event))
                section aria-labelledby="acts" {
                    h2 #acts { "Actions" }
                    (buttons(&format!("/console/events/{id}"), "", &actions))
                }
            }
            section aria-labelledby="happened" {
                h2 #happened { "Timeline" }
                ol.story {
                    @for (place, entry) in timeline.iter().enumerate() { (timeline_entry(entry, Some(place) == latest)) }
                }
            }
        }
        (command(&format!("countersign events show {id}")))
    };
    Ok(page(&context, &event.event_id, &body))
}

/// The actions on an event. The API says whether a requeue can succeed.
pub(crate) async fn actions(
    context: &Context,
    event: &EventDetails,
    params: &Params,
) -> Result<Vec<Action>, ErrorPage> {
    let path = format!("/outbox/{}/actions", segment(&event.event_id));
    let possible: EventActions = context.get(&path).await?;
    let mut actions = about_event(&context.who, event, params);
    if let Some(why) = possible.requeue_unavailable
        && let Some(requeue) = actions.iter_mut().find(|action| action.word == "requeue")
    {
        requeue.unavailable = Some(why);
    }
    Ok(actions)
}

fn facts(event: &EventDetails) -> Markup {
    html! {
        dl.facts {
            @if event.blocks > 0 { dt { "Parked behind it" } dd { (quantity(&at_least(event.blocks, 1_000), "later events")) " of its aggregate" } }
            dt { "Contract" } dd { (event.contract) " v" (event.payload_version) ", " (event.sensitivity) }
            dt { "Destination" } dd { (event.destination)
                @if let Some(partition) = event.partition { ", partition " (partition) }
                @if let Some(offset) = event.offset { ", offset " (offset) } }
            dt { "Aggregate" } dd { (aggregate_link(&event.aggregate)) " · " a href=(aggregate_pause_url("fence", &event.record_key)) { "Pause aggregate" } }
            dt { "Ordering key" } dd { code { (event.record_key) } }
            dt { "Tenant" } dd { (event.tenant) }
            dt { "Delivery" } dd { "generation " (event.delivery_generation) ", version " (event.row_version) }
        }
    }
}

fn subscriptions(deliveries: &[SubscriptionDelivery]) -> Markup {
    let head = html! { th { "Subscription" } th { "State" } th { "Details" } };
    let rows = html! { @for one in deliveries { tr {
        td.name { (consumer(one)) }
        td { (outcome(one)) }
        td.line.wrap {
            @match one.state.as_str() {
                "BLOCKED" => "Waiting behind an earlier record of its aggregate. ",
                "NOT_RECORDED" => "Not consumed yet, filtered out, or no longer remembered by the inbox. ",
                _ => {}
            }
            @if let Some(reason) = &one.reason { p { (reason) } }
            @if let Some(at) = &one.retry_at {
                (quantity(&one.attempts.to_string(), "failed attempts")) "; the next is at " (timestamp(at))
                @if let Some(record) = &one.record { " " (retry_link(&one.consumer, record)) }
            } @else if let Some(at) = &one.at { (timestamp(at)) }
            @if let Some(record) = one.record.as_ref().filter(|_| one.state == "HELD") {
                " " a href={ "/console/inbox/" (segment(record)) } { "Retry or skip the record" }
            }
            @if let Some(details) = one.details.as_ref().filter(|details| !details.failures.is_empty()) {
                p.fine { "Failed attempts (UTC)" }
                (attempts(&details.failures))
            }
        }
    } } };
    table("Subscriptions", &head, &rows)
}

fn timeline_entry(entry: &TimelineEntry, latest: bool) -> Markup {
    html! {
        li id=[latest.then_some("latest")] {
            (timestamp(&entry.at))
            p { @match (entry.stage.as_str(), &entry.by) {
                ("subscription", Some(consumer)) => { strong { (consumer) } ": " (entry.what) }
                (_, Some(by)) => { (entry.what) " by " strong { (by) } }
                (_, None) => (entry.what),
            } }
            @if let Some(why) = &entry.why { p.fine { (why) } }
            @if let Some(approved) = &entry.approval { p { (approval(approved)) } }
        }
    }
}
