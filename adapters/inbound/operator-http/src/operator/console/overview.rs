//! The console's start page: current problems, key figures and the status of the outbox, which the
//! API serves under `/standing`.

use super::aggregates::pause_url;
use super::chart::{deliveries, last_hour};
use crate::advice;
use crate::console::action::actions_on_outbox;
use crate::console::context::{Context, Form};
use crate::console::form::{Placement, buttons, serve_form};
use crate::console::page::{ErrorPage, at_least, badge, command, page, prose, quantity, timestamp};
use crate::console::page::{duration, seconds_between};
use crate::console::runbooks;
use crate::operator::api::causes::{Cause, Causes};
use crate::operator::api::throughput::{SubscriptionThroughput, Throughput};
use axum::extract::Path;
use axum::response::Response;
use domain_core::failure::FailureClass;
use domain_core::severity::code;
use library_operator_api::status::DeploymentStatus;
use library_operator_api::view::OutboxStatus;
use maud::{Html, html};
use url::form_urlencoded::Serializer;

/// The API stops counting blocked aggregates, and the events of a cause, at this number.
const COUNT_LIMIT: u64 = 1_000;
/// The age from which the oldest undelivered event is highlighted. An event in flight is only
/// seconds old, which is no reason for alarm.
const ALARMING_AGE_SECONDS: u64 = 60;

pub(crate) async fn overview(context: Context) -> Result<Response, ErrorPage> {
    let deployment: DeploymentStatus = context.get("/status").await?;
    // If only the problems could be read, there are no figures to show.
    if deployment.is_unknown() {
        let problems = crate::status::problems::section(&context.who, &deployment);
        return Ok(page(&context, "Overview", &problems));
    }

    let status: OutboxStatus = context.get("/standing").await?;
    let Causes { causes, more } = context.get("/causes").await?;
    let throughput: Option<Throughput> =
        if context.who.is_limited() { None } else { Some(context.get("/throughput").await?) };

    // A limited principal sees no subscriptions, and may not read their counts.
    let delivered = if deployment.subscriptions.is_empty() {
        SubscriptionThroughput::default()
    } else {
        context.get("/throughput/subscriptions").await?
    };

    let awaiting = super::awaiting::section(&context).await?;
    let body = html! {
        (crate::status::problems::section(&context.who, &deployment))
        (awaiting)
        (crate::inbox::console::subscriptions::overview(&context.who, &deployment))
        (deliveries(&deployment.subscriptions, &delivered))
        h2 { "Outbox" }
        (figures(&status))
        @if let Some(Throughput { minutes }) = &throughput { (last_hour(minutes)) }
        @if !causes.is_empty() {
            section aria-labelledby="causes" {
                h2 #causes { "Failed events by cause" }
                ol.events { @for group in &causes { li { (cause(group)) } } }
                @if more { p.fine { "The scan reached its limit, so there may be more causes and more events than shown." } }
            }
        }
        h2 { "Outbox status" }
        (facts(&status))
        section aria-labelledby="acts" {
            h2 #acts { "Outbox actions" }
            (buttons("/console/outbox", &actions_on_outbox(&context.who, &status)))
            p { a href=(super::described::URL) { "More actions" } }
            (command("countersign outbox status"))
        }
    };
    Ok(page(&context, "Overview", &body))
}

/// The form of an action on the outbox.
pub(crate) async fn action_form(
    context: Context,
    Path(word): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let status: OutboxStatus = context.get("/standing").await?;
    let actions = super::outbox_actions::forms(&context.who, &status, &form.params);
    let placement = Placement { subject: &html! {}, back: "/console", done: None };
    serve_form(&context, actions, &word, form, placement).await
}

fn figures(status: &OutboxStatus) -> Html {
    let seconds = status.oldest.as_ref().and_then(|oldest| seconds_between(oldest, &status.at));
    let oldest = seconds.map(duration);
    let is_old = seconds.is_some_and(|seconds| seconds >= ALARMING_AGE_SECONDS);

    let undelivered_url = match status.exhausted + status.held {
        0 => "/console/history?state=READY&first=oldest",
        _ => "/console/events",
    };
    html! {
        ul.figures {
            (figure("Oldest undelivered", undelivered_url, is_old, &html! { (oldest.as_deref().unwrap_or("none")) }))
            (figure("Blocked aggregates", "/console/scopes", status.aggregates > 0, &html! { (at_least(status.aggregates, COUNT_LIMIT)) }))
            (figure("Exhausted events", "/console/events?state=EXHAUSTED", status.exhausted > 0, &html! { (at_least(status.exhausted, OutboxStatus::COUNTED)) }))
            (figure("Events on hold", "/console/events?state=HOLD", status.held > 0, &html! { (at_least(status.held, OutboxStatus::COUNTED)) }))
        }
        @if status.aggregates > 0 {
            p.fine.note { "An aggregate is blocked while its later events are parked behind a failed event (exhausted or on hold). Operator pauses are listed separately below." }
        }
    }
}

/// A group of failed events, linked to their list.
fn cause(cause: &Cause) -> Html {
    let class = cause.failure.as_deref().and_then(FailureClass::from_name);
    let advised = class.map(advice);
    // A group without a failure class has the events that an operator has put on hold.
    let failure_filter = match &cause.failure {
        Some(failure) => ("failure", failure.as_str()),
        None => ("state", "HOLD"),
    };
    let filters =
        [failure_filter, ("destination", &cause.destination), ("contract", &cause.contract)];
    let query = Serializer::new(String::new()).extend_pairs(filters).finish();

    html! {
        div.first {
            a href={ "/console/events?" (query) } { (cause.failure.as_deref().unwrap_or("Held by an operator")) }
            strong { (quantity(&at_least(cause.events, COUNT_LIMIT), "events")) }
            @if cause.blocks > 0 { span.blocks { (at_least(cause.blocks, cause.blocks_counted_to())) " more parked behind them" } }
        }
        p.fine { (cause.contract) " to " (cause.destination) ", first failure " (timestamp(&cause.first)) }
        @if let Some(advice) = advised { p { (prose(advice)) } }
        p.fine { (runbooks::link_for_failure(cause.failure.as_deref())) }
    }
}

/// A key figure that links to the page at `to`. With `alarm`, it is highlighted.
fn figure(name: &str, to: &str, alarm: bool, value: &Html) -> Html {
    html! { li data-still[alarm] { a href=(to) { span.name { (name) } strong { (value) } } } }
}

fn facts(status: &OutboxStatus) -> Html {
    html! {
        dl.facts {
            dt { "Authority" } dd { (badge(&status.authority)) " epoch " (status.epoch) }
            dt { "Appends" } dd { @if status.frozen { (badge("FROZEN")) " appends fail " (runbooks::link(code::FROZEN)) } @else { "allowed" } }
            dt { "Backlog" } dd { (quantity(&at_least(status.unresolved, OutboxStatus::COUNTED), "events"))
                @if let Some(oldest) = &status.oldest { ", oldest appended " (timestamp(oldest)) } }
            dt { "Operator pauses" } dd {
                @if status.pauses.is_empty() { "none" }
                @for pause in &status.pauses { div { (badge("PAUSED")) " " (pause) " " a href=(pause_url("lift", &pause.kind, &pause.name)) { "Unpause" } } }
            }
        }
    }
}
