//! One scheduled event's details and actions.

use super::event_actions::payload;
use super::{described, scheduled};
use crate::console::action::Action;
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{buttons, handle};
use crate::console::page::{ErrorPage, badge, command, page, timestamp};
use crate::console::table::aggregate_link;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use library_operator_api::scheduled::ScheduledLine;
use maud::{Markup, html};
use serde::de::IgnoredAny;

pub(crate) async fn show(context: Context, Path(id): Path<String>) -> Result<Response, ErrorPage> {
    let Some(event) = find(&context, &id).await? else {
        // It has probably just entered the outbox, so redirect to its event page.
        let moved = context.find::<IgnoredAny>(&format!("/outbox/{}", segment(&id))).await?;
        let to = |_| Redirect::to(&format!("/console/events/{}", segment(&id))).into_response();
        return moved.map(to).ok_or_else(not_scheduled);
    };

    let body = html! {
        p.subject { (badge(&event.state)) " " (event.outlook()) }
        (facts(&event))
        section aria-labelledby="acts" {
            h2 #acts { "Actions" }
            (buttons(&url(&id), "", &actions(&context.who, &event)))
        }
        (command(&format!("countersign scheduled show {id}")))
    };

    let title = format!("{} · {}", event.contract, event.aggregate);
    Ok(page(&context, &title, &body))
}

/// The form of an action on the event.
pub(crate) async fn action_form(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let event = find(&context, &id).await?.ok_or_else(not_scheduled)?;
    let back = url(&id);
    let subject = html! {
        p.subject { a href=(back) { (id) } " " (badge(&event.state)) " " (event.contract) " of " (event.aggregate) ", due " (timestamp(&event.due_at)) }
    };
    let done = if word == "cancel" { scheduled::URL } else { &back };
    let actions = actions(&context.who, &event);
    handle(&context, actions, &word, form, &back, done, &subject).await
}

async fn find(context: &Context, id: &str) -> Result<Option<ScheduledLine>, ErrorPage> {
    context.find(&format!("/scheduled/{}", segment(id))).await
}

fn not_scheduled() -> ErrorPage {
    ErrorPage::new(
        404,
        "No scheduled event has this id, as far as your roles allow you to see. \
         It may have been sent, cancelled or replaced; search for its id or its schedule key.",
    )
}

fn url(id: &str) -> String {
    format!("{}/{}", scheduled::URL, segment(id))
}

fn actions(who: &Principal, event: &ScheduledLine) -> Vec<Action> {
    let subject = Params::default().with("eventId", Some(&event.event_id));
    // The page names the event, so the form has no field for it.
    let about = |kind: ActionKind, name| Action {
        word: kind.descriptor().command[1],
        name,
        fields: Vec::new(),
        ..described::action(kind.descriptor(), who, &subject)
    };

    let mut send = about(ActionKind::SendScheduledNow, "Send now");
    match event.state.as_str() {
        "SCHEDULED" => {}
        "SUSPENDED" => send.unavailable = Some("the event is suspended".to_owned()),
        _ => send.unavailable = Some("the event is already due".to_owned()),
    }

    let sensitivity = event.sensitivity.as_deref().unwrap_or("unknown");
    vec![
        send,
        about(ActionKind::CancelScheduled, "Cancel event"),
        payload(who, ("scheduled", "scheduled"), &event.event_id, sensitivity),
    ]
}

fn facts(event: &ScheduledLine) -> Markup {
    html! {
        dl.facts {
            dt { "Due" } dd { (timestamp(&event.due_at)) }
            @if let Some(failure) = &event.failure { dt { "Failure" } dd { (failure) } }
            @if let Some(key) = &event.schedule_key { dt { "Schedule key" } dd { code { (key) } } }
            dt { "Event id" } dd { code { (event.event_id) } }
            dt { "Contract" } dd { (event.contract) @if let Some(sensitivity) = &event.sensitivity { ", " (sensitivity) } }
            @if let Some(destination) = &event.destination { dt { "Destination" } dd { (destination) } }
            dt { "Aggregate" } dd { (aggregate_link(&event.aggregate)) }
            @if let Some(tenant) = &event.tenant { dt { "Tenant" } dd { (tenant) } }
            @if let Some(user) = &event.scheduled_by { dt { "Scheduled by" } dd { (user) } }
        }
    }
}
