//! The console's pages of *replays*. A replay makes a consumer read part of its topic again. An
//! operator first previews it, upon which the consumer counts the matching events, and then starts
//! it. The pages read and act through the operator API.

use crate::console::action::steps::request_facts;
use crate::console::action::{replay_preview, replay_steps};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, buttons, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, prose, quantity};
use crate::console::table::{person, table};
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use library_operator_api::replay::{ReplayLine, Replays};
use maud::{Markup, html};

const LIST_URL: &str = "/console/replays";

/// The latest replays.
pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    let Replays { replays } = context.get("/replays").await?;
    let head =
        html! { th { "Replay" } th { "State" } th { "Selection and progress" } th { "Requested" } };
    let body = html! {
        (buttons(LIST_URL, &[replay_preview(&context.who, &Params::default())]))
        @if replays.is_empty() {
            p.empty { "No replays yet. A replay makes a consumer read part of its topic again." }
        } @else {
            (table("Replays", &head, &html! { @for replay in &replays { (row(replay)) } }))
        }
        (command("countersign replay list"))
    };
    Ok(page(&context, "Replays", &body))
}

/// The form that previews a new replay.
pub(crate) async fn preview_form(context: Context, form: Form) -> Result<Response, ErrorPage> {
    let action = replay_preview(&context.who, &form.params);
    // The form's idempotency key becomes the replay's id.
    let new_replay = url_with_reasons(&form.key, &form.params);
    let placement = Placement { subject: &html! {}, back: LIST_URL, done: Some(&new_replay) };
    let word = action.word;
    serve_form(&context, vec![action], word, form, placement).await
}

/// One replay, with the buttons of its next steps.
pub(crate) async fn show(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let replay = read(&context, &id).await?;
    let steps = replay_steps(&replay).offered(&context.who);
    let body = html! {
        (summary(&replay))
        (prefilled_buttons(&url(&id), &params.reasons(), &steps))
        (command(&shell::command("replay show", &id)))
    };
    Ok(page(&context, "Replay", &body))
}

/// The form of a step, such as `approve`.
pub(crate) async fn step_form(
    context: Context,
    Path((id, step)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let replay = read(&context, &id).await?;
    let steps = replay_steps(&replay).all(&context.who);
    let own_page = url_with_reasons(&id, &form.params);
    let placement =
        Placement { subject: &summary(&replay), back: &own_page, done: Some(&own_page) };
    serve_form(&context, steps, &step, form, placement).await
}

async fn read(context: &Context, id: &str) -> Result<ReplayLine, ErrorPage> {
    context.get(&format!("/replays/{}", segment(id))).await
}

fn url(id: &str) -> String {
    format!("{LIST_URL}/{}", segment(id))
}

/// A replay's URL with the ticket and reason just entered, which prefill the form of its next step.
fn url_with_reasons(id: &str, entered: &Params) -> String {
    format!("{}?{}", url(id), entered.reasons())
}

fn row(replay: &ReplayLine) -> Markup {
    html! {
        tr {
            td.name { a href=(url(&replay.id)) { (replay.consumer) " replays " (replay.topic) } }
            td { (badge(&replay.state)) }
            td.line.wrap {
                @if let Some(selection) = &replay.selection { p { (selection) } }
                (progress(replay))
            }
            td.people {
                @if let Some(request) = &replay.requested {
                    "by " (person(&request.by)) " for " (request.reference) ": " (request.reason)
                }
                @if let Some(approver) = &replay.approver { p { "approved by " (person(approver)) } }
            }
        }
    }
}

/// Everything that an operator needs to approve or start a replay.
fn summary(replay: &ReplayLine) -> Markup {
    html! {
        p.subject { (replay.consumer) " replays " (replay.topic) " " (badge(&replay.state)) }
        (progress(replay))
        dl.facts {
            @if let Some(selection) = &replay.selection { dt { "Selected" } dd { (selection) } }
            dt { "Applied events" } dd { @if replay.reprocesses() { "are applied again" } @else { "are ignored" } }
            (request_facts(replay.requested.as_ref(), &replay.approvals))
            @if let Some(sha256) = &replay.sha256 { dt { "SHA-256 of the events" } dd { code { (sha256) } } }
        }
    }
}

fn progress(replay: &ReplayLine) -> Markup {
    html! {
        @if let Some(problem) = &replay.problem { p.why { (prose(problem)) } }
        @if let Some(awaited) = &replay.waits_for { p { "Waiting for " (prose(awaited)) "." } }
        p.fine {
            @match replay.matched {
                Some(matched) => (quantity(&count(matched), "events")),
                None => "not counted",
            }
            @if let Some(left) = replay.remaining() { ", " (quantity(&count(left), "records")) " left" }
        }
        @for outcome in replay.outcome() { p.fine { (outcome) } }
    }
}
