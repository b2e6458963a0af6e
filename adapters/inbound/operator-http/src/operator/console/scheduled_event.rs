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
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use library_operator_api::scheduled::ScheduledLine;
use maud::{Markup, html};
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
        (command(&format!("countersign scheduled show {id}")))
    };

    let title = format!("{} · {}", event.contract, event.aggregate);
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
    let event = find(&context, &id).await?.ok_or_else(not_scheduled)?;
    let actions = actions(&context.who, &event);

    let event_url = url(&id);
    let subject = html! {
        p.subject {
            a href=(event_url) { (id) } " " (badge(&event.state))
            " " (event.contract) " of " (event.aggregate)
            ", due " (timestamp(&event.due_at))
        }
    };

    // A cancelled event has no page, so that action returns to the list.
    let done = if word == CANCEL { scheduled::URL } else { &event_url };
    let placement = Placement { subject: &subject, back: &event_url, done };
    serve_form(&context, actions, &word, form, placement).await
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
    let target = Params::default().with("eventId", Some(&event.event_id));
    // The page names the event, so the form has no field for it.
    let action = |kind: ActionKind| Action {
        fields: Vec::new(),
        ..described::action(kind.descriptor(), who, &target)
    };

    let mut send_now =
        Action { word: SEND_NOW, name: "Send now", ..action(ActionKind::SendScheduledNow) };
    if let Some(reason) = why_not_sendable(event) {
        send_now.unavailable = Some(reason.to_owned());
    }
    let cancel =
        Action { word: CANCEL, name: "Cancel event", ..action(ActionKind::CancelScheduled) };

    let sensitivity = event.sensitivity.as_deref().unwrap_or("unknown");
    vec![send_now, cancel, read_payload(who, Stage::Scheduled, &event.event_id, sensitivity)]
}

fn why_not_sendable(event: &ScheduledLine) -> Option<&'static str> {
    match event.state.as_str() {
        "SCHEDULED" => None,
        "SUSPENDED" => Some("the event is suspended"),
        _ => Some("the event is already due"),
    }
}

fn facts(event: &ScheduledLine) -> Markup {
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
            dt { "Aggregate" } dd { (aggregate_link(&event.aggregate)) }
            @if let Some(tenant) = &event.tenant { dt { "Tenant" } dd { (tenant) } }
            @if let Some(user) = &event.scheduled_by { dt { "Scheduled by" } dd { (user) } }
        }
    }
}
