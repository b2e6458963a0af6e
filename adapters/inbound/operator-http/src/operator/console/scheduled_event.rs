//! The console's page of one scheduled event, and the forms of its actions. A scheduled event waits
//! outside the outbox until it is due. The pages read and change it through the operator API.

use super::event_actions::{Stage, read_payload};
use super::{described, scheduled};
use crate::console::action::Action;
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, page, timestamp};
use crate::console::table::aggregate_link;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use application_core::shell;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use library_operator_api::scheduled::ScheduledLine;
use library_operator_api::tenant;
use maud::{Html, html};
use serde::de::IgnoredAny;

/// The last segment of the URL of each action's form, which is also its CLI subcommand.
const SEND_NOW: &str = "send-now";
const CANCEL: &str = "cancel";

pub(crate) async fn show(context: Context, Path(id): Path<String>) -> Result<Response, ErrorPage> {
    let Some(event) = find(&context, &id).await? else {
        return redirect_to_outbox(&context, &id).await;
    };

    let body = html! {
        p.subject { (badge(&event.state)) " " (event.outlook()) }
        (facts(&event))
        section aria-labelledby="acts" {
            h2 #acts { "Actions" }
            (buttons(&url(&id), &actions(&context.who, &event)))
        }
        (command(&shell::command("scheduled show", &id)))
    };

    let title = format!(
        "{} · {}",
        event.contract,
        tenant::qualify(&event.aggregate, event.tenant.as_deref())
    );
    Ok(page(&context, &title, &body))
}

/// An event that is no longer scheduled has probably just entered the outbox.
async fn redirect_to_outbox(context: &Context, id: &str) -> Result<Response, ErrorPage> {
    let id = segment(id);
    match context.find::<IgnoredAny>(&format!("/outbox/{id}")).await? {
        Some(_) => Ok(Redirect::to(&format!("/console/events/{id}")).into_response()),
        None => Err(not_scheduled()),
    }
}

/// Shows or executes the form of an action on the event.
pub(crate) async fn action_form(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let event_url = url(&id);
    let (actions, subject) = match find(&context, &id).await? {
        Some(event) => (actions(&context.who, &event), subject(&event)),
        // The API recognizes a repeated submission, although the first one has removed the event.
        None if form.sent => {
            (vec![send_now(&context.who, &id), cancel(&context.who, &id)], html! {})
        }
        None => return Err(not_scheduled()),
    };

    // A cancelled event has no page to return to.
    let would_return_to_cancelled = word == CANCEL && form.origin_or(&event_url) == event_url;
    let done = would_return_to_cancelled.then_some(scheduled::URL);
    let placement = Placement { subject: &subject, back: &event_url, done };
    serve_form(&context, actions, &word, form, placement).await
}

fn subject(event: &ScheduledLine) -> Html {
    html! {
        p.subject {
            a href=(url(&event.event_id)) { (event.event_id) } " " (badge(&event.state)) " " (event.contract)
            " of " (tenant::qualify(&event.aggregate, event.tenant.as_deref())) ", due " (timestamp(&event.due_at))
        }
    }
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

fn actions(principal: &Principal, event: &ScheduledLine) -> Vec<Action> {
    let id = &event.event_id;
    let mut send_now = send_now(principal, id);
    if let Some(reason) = why_not_sendable(event) {
        send_now.unavailable = Some(reason.to_owned());
    }
    let sensitivity = event.sensitivity.as_deref().unwrap_or("unknown");
    vec![
        send_now,
        cancel(principal, id),
        read_payload(principal, Stage::Scheduled, id, sensitivity),
    ]
}

fn send_now(principal: &Principal, id: &str) -> Action {
    let confirmation = "The event is due now. A running relay moves it to the outbox.";
    Action {
        word: SEND_NOW,
        name: "Send now",
        confirmation,
        ..action(principal, id, ActionKind::SendScheduledNow)
    }
}

fn cancel(principal: &Principal, id: &str) -> Action {
    let confirmation = "Cancelled the scheduled event.";
    Action {
        word: CANCEL,
        name: "Cancel event",
        confirmation,
        ..action(principal, id, ActionKind::CancelScheduled)
    }
}

/// The page names the event, so the form has no field for it.
fn action(principal: &Principal, id: &str, kind: ActionKind) -> Action {
    let target = Params::default().with("eventId", Some(id));
    Action { fields: Vec::new(), ..described::action(kind.descriptor(), principal, &target) }
}

fn why_not_sendable(event: &ScheduledLine) -> Option<&'static str> {
    match event.state.as_str() {
        "SCHEDULED" => None,
        "SUSPENDED" => Some("the event is suspended"),
        _ => Some("the event is already due"),
    }
}

fn facts(event: &ScheduledLine) -> Html {
    html! {
        dl.facts {
            dt { "Due" } dd { (timestamp(&event.due_at)) }
            @if let Some(failure) = &event.failure { dt { "Failure" } dd { (failure) } }
            @if let Some(key) = &event.schedule_key { dt { "Schedule key" } dd { code { (key) } } }
            dt { "Event id" } dd { code { (event.event_id) } }
            dt { "Contract" }
            dd {
                (event.contract)
                @if let Some(sensitivity) = &event.sensitivity { ", " (sensitivity) }
            }
            @if let Some(destination) = &event.destination {
                dt { "Destination" } dd { (destination) }
            }
            dt { "Aggregate" } dd { (aggregate_link(&event.aggregate, event.tenant.as_deref())) }
            @if let Some(tenant) = &event.tenant { dt { "Tenant" } dd { (tenant) } }
            @if let Some(user) = &event.scheduled_by { dt { "Scheduled by" } dd { (user) } }
        }
    }
}
