//! The console's page of one event, with its details, timeline and actions, and the actions' forms.
//!
//! An event is *parked* while an earlier event of its aggregate has failed. In URLs, `fence` and
//! `lift` pause and unpause delivery, and `keep` and `release` place and remove a legal hold.

use super::aggregates::{aggregate_pause_url, pause_url};
use super::audit::approval;
use super::{consumers, development};
use crate::console::action::{Action, LinkedAction, actions_on_event, missing_or_limited};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, linked_buttons, serve_form};
use crate::console::page::{ErrorPage, at_least, badge, command, page, prose, quantity, timestamp};
use crate::console::runbooks;
use crate::console::table::{aggregate_link, event_link};
use crate::console::words;
use crate::history::console::erased_event;
use application_core::operator::Principal;
use application_core::shell;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use domain_core::delivery::State;
use domain_core::permission::Permission;
use library_operator_api::event_actions::EventActions;
use library_operator_api::history::{Replacement, TimelineEntry};
use library_operator_api::scheduled::ScheduledLine;
use library_operator_api::tenant;
use library_operator_api::view::EventDetails;
use maud::{Html, html};

/// The API stops counting parked events at this number.
const COUNT_LIMIT: u64 = 1_000;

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
    let actions = actions_checking_legal_hold(&context, &event, &form.params).await?;
    let back = format!("/console/events/{id}");
    // On the event's own page, the fragment highlights the newest history entry.
    let latest = (form.origin_or(&back) == back).then(|| format!("{back}#latest"));
    let placement = Placement { subject: &subject, back: &back, done: latest.as_deref() };
    serve_form(&context, actions, &word, form, placement).await
}

/// The event's page.
pub(crate) async fn show(context: Context, Path(id): Path<String>) -> Result<Response, ErrorPage> {
    let event: EventDetails = match context.get(&format!("/outbox/{}", segment(&id))).await {
        Err(error) if error.0.status == 404 => return elsewhere(&context, &id).await?.ok_or(error),
        found => found?,
    };
    let mut actions = actions_checking_legal_hold(&context, &event, &Params::default()).await?;
    // Accepting applies only to unverified events.
    actions.retain(|action| {
        action.word != "accept" || event.state == State::LegacyRecordedUnverified.as_str()
    });

    let development_sections = development::sections(&event).await?;
    let timeline = group_repeated_entries(&event.timeline);

    // A form returns to `#latest`. The relay may have added entries after the operator's by then.
    let latest = timeline.iter().rposition(|group| group[0].stage == "operator");

    let body = html! {
        p.subject { (badge(&event.state)) (consumers::summary(&event)) @if let Some(failure) = &event.failure { " " (failure) } }
        @if let Some(advice) = &event.advice { p.advice { (prose(advice)) } }
        p { (runbooks::link_for_event(&event.state, event.failure.as_deref())) }
        (related_notices(&context.who, &event))
        (consumers::section(&event))
        (action_sections(&context.who, &event, actions))
        (development_sections)
        div.columns {
            section aria-labelledby="details" { h2 #details { "Details" } (facts(&context.who, &event)) }
            section aria-labelledby="happened" {
                h2 #happened { "Timeline" }
                ol.story {
                    @for (place, group) in timeline.iter().enumerate() { (timeline_entry(group, Some(place) == latest)) }
                }
            }
        }
        (command(&shell::command("events show", &id)))
    };

    let title =
        format!("{} · {}", event.contract, tenant::qualify(&event.aggregate, Some(&event.tenant)));
    Ok(page(&context, &title, &body))
}

/// The page of an event that is not in the outbox, because it is still scheduled or was erased.
async fn elsewhere(context: &Context, id: &str) -> Result<Option<Response>, ErrorPage> {
    let path = format!("/scheduled/{}", segment(id));
    if context.find::<ScheduledLine>(&path).await?.is_some() {
        return Ok(Some(Redirect::to(&format!("/console{path}")).into_response()));
    }

    let erasure = erased_event::erasure_of(context, id).await?;
    Ok(erasure.map(|erasure| erased_event::show(context, id, &erasure)))
}

/// What holds the event back, and the events that it replaces or that replace it.
fn related_notices(principal: &Principal, event: &EventDetails) -> Html {
    html! {
        @if let Some(failed) = &event.waits_for {
            p { "Parked behind " a href={ "/console/events/" (failed) } { (failed) } ", an earlier failed event of the same aggregate. Resolve that event first." }
        }
        @if let Some(pause) = &event.paused_by {
            p {
                "An operator has paused delivery for " (pause) ". "
                @if principal.may(Permission::Control) { a href=(pause_url("lift", &pause.kind, &pause.name)) { "Unpause" } }
            }
        }
        @if let Some(original) = &event.replaces { p { "Replaces " (replacement(original)) "." } }
        @if let Some(successor) = &event.replaced_by {
            p { "Compensated with " (replacement(successor)) "." }
        } @else if let Some(id) = &event.compensating_event_id {
            p { "Compensated with " (event_link(id)) "." }
        }
    }
}

/// The other event of a compensation, with the operator and the time.
pub(crate) fn replacement(other: &Replacement) -> Html {
    html! {
        (event_link(&other.event_id)) ", by " strong { (other.by) }
        @if let Some(bulk) = &other.bulk_id { " in a " a href={ "/console/bulk/" (segment(bulk)) } { "bulk action" } }
        " on " (timestamp(&other.at))
    }
}

/// The actions that can help now, those at a failing subscription first. Legal holds and
/// unavailable actions are folded away.
fn action_sections(principal: &Principal, event: &EventDetails, on_event: Vec<Action>) -> Html {
    let id = &event.event_id;
    let subscriptions = event.subscriptions.iter();
    let mut groups = Vec::from_iter(subscriptions.map(|subscription| {
        (
            format!("Actions at {}", words::consumer(&subscription.name())),
            consumers::actions(principal, id, subscription),
        )
    }));
    let on_event = on_event.into_iter().map(|action| LinkedAction {
        form_url: format!("/console/events/{id}/{}", action.word),
        action,
    });
    groups.push(("Actions on the event".to_owned(), on_event.collect()));

    let helps = |LinkedAction { action, .. }: &&LinkedAction| {
        action.unavailable.is_none() && !matches!(action.word, "keep" | "release")
    };

    html! { @for (title, actions) in &groups { @if !actions.is_empty() {
        @let (helpful, others): (Vec<_>, Vec<_>) = actions.iter().partition(helps);
        section.remedies aria-label=(title) {
            h2 { (title) }
            (linked_buttons(helpful))
            @if !others.is_empty() {
                details.filter { summary { "Other actions" } (linked_buttons(others)) }
            }
        }
    } } }
}

/// Groups the repeated steps of the relay or of one subscription, also where those of several
/// alternate. An operator action ends every group. An entry's source is its `stage`, such as
/// `operator` or `subscription`, together with the name in `by`, and its step is `what`.
fn group_repeated_entries(timeline: &[TimelineEntry]) -> Vec<Vec<&TimelineEntry>> {
    let mut groups: Vec<Vec<&TimelineEntry>> = Vec::new();
    for entry in timeline {
        // The entry joins the latest group of its source, if that is about the same step.
        let mut open = groups.iter_mut().rev().take_while(|group| group[0].stage != "operator");
        match open.find(|group| (&group[0].stage, &group[0].by) == (&entry.stage, &entry.by)) {
            Some(group) if group[0].what == entry.what => group.push(entry),
            _ => groups.push(vec![entry]),
        }
    }
    groups
}

/// The actions on an event. The API says whether a requeue can succeed.
pub(crate) async fn actions(
    context: &Context,
    event: &EventDetails,
    params: &Params,
) -> Result<Vec<Action>, ErrorPage> {
    let path = format!("/outbox/{}/actions", segment(&event.event_id));
    let possible: EventActions = context.get(&path).await?;
    let mut actions = actions_on_event(&context.who, event, params);
    if let Some(why) = possible.requeue_unavailable
        && let Some(requeue) = actions.iter_mut().find(|action| action.word == "requeue")
    {
        requeue.unavailable = Some(why);
    }
    Ok(actions)
}

/// Like [`actions`], but a change of the legal hold that would have no effect is unavailable.
async fn actions_checking_legal_hold(
    context: &Context,
    event: &EventDetails,
    params: &Params,
) -> Result<Vec<Action>, ErrorPage> {
    let mut actions = actions(context, event, params).await?;
    for action in &mut actions {
        let obstacle = match (action.word, event.legal_hold) {
            ("keep", Some(true)) => "the event already has a legal hold",
            ("release", Some(false)) => "the event has no legal hold",
            _ => continue,
        };
        action.unavailable = Some(obstacle.to_owned());
    }
    Ok(actions)
}

fn facts(principal: &Principal, event: &EventDetails) -> Html {
    // `SCOPE` is the API's name for an aggregate.
    let is_paused = event.paused_by.as_ref().is_some_and(|pause| pause.kind == "SCOPE");
    let can_pause = !is_paused && missing_or_limited(principal, &[Permission::Control]).is_none();

    html! {
        dl.facts {
            @if event.blocks > 0 { dt { "Parked behind it" } dd { (quantity(&at_least(event.blocks, COUNT_LIMIT), "later events")) " of its aggregate" } }
            dt { "Event id" } dd { code { (event.event_id) } }
            dt { "Contract" } dd { (event.contract) " v" (event.payload_version) ", " (event.sensitivity) }
            dt { "Destination" } dd { (event.destination)
                @if let Some(partition) = event.partition { ", partition " (partition) }
                @if let Some(offset) = event.offset { ", offset " (offset) } }
            dt { "Aggregate" } dd { (aggregate_link(&event.aggregate, Some(&event.tenant)))
                @if can_pause { " · " a href=(aggregate_pause_url("fence", &event.record_key)) { "Pause aggregate" } } }
            @if let Some(id) = &event.correlation_id { dt { "Correlation id" } dd { code { (id) } } }
            @if event.legal_hold == Some(true) { dt { "Legal hold" } dd { "Retention does not delete this event." } }
        }
        details.filter { summary { "Internals" } dl.facts {
            dt { "Ordering key" } dd { code { (event.record_key) } }
            dt { "Tenant" } dd { (event.tenant) }
            dt { "Delivery" } dd { "generation " (event.delivery_generation) ", version " (event.row_version) }
        } }
    }
}

/// One line of the timeline for a group of repeated entries. The `latest` one gets the anchor to
/// which forms return.
fn timeline_entry(group: &[&TimelineEntry], latest: bool) -> Html {
    let entry = group[0];
    html! {
        li id=[latest.then_some("latest")] {
            (timestamp(&entry.at))
            p { @match (entry.stage.as_str(), &entry.by) {
                ("subscription", Some(consumer)) => { strong { (words::consumer(consumer)) } ": " (entry.what) }
                (_, Some(by)) => { span title=(entry.what) { (entry.title()) } " by " strong { (by) } }
                (_, None) => (entry.what),
            } }
            @if let [_, .., last] = group { p.fine { strong { (group.len()) " times" } ", last at " (timestamp(&last.at)) } }
            @if let Some(why) = &entry.why { p.fine { (why) } }
            @if let Some(approved) = &entry.approval { p { (approval(approved)) } }
        }
    }
}
