//! Replays: their list, preview and progress.

use crate::console::action::{replay_preview, replay_steps};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, buttons, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, badge, command, count, page, quantity};
use crate::console::table::table;
use crate::inbox::api::replay::{ReplayLine, Replays};
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};

const LIST: &str = "/console/replays";

pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    let Replays { replays } = context.get("/replays").await?;
    let new = replay_preview(&context.who, &Params::default());
    let body = html! {
        (buttons(LIST, &[new]))
        @if replays.is_empty() { p.empty { "No replays yet. A replay makes a consumer read part of its topic again." } }
        @else {
            (table("Replays", &html! { th { "Replay" } th { "State" } th { "Progress" } }, &html! { @for one in &replays {
                tr {
                    td.name { a href={ (LIST) "/" (segment(&one.id)) } { (one.consumer) " replays " (one.topic) } }
                    td { (badge(&one.state)) }
                    td.line.wrap { (line(one)) }
                }
            } }))
        }
        (command("countersign replay list"))
    };
    Ok(page(&context, "Replays", &body))
}

/// A replay's progress.
fn line(replay: &ReplayLine) -> Markup {
    html! {
        @if let Some(problem) = &replay.problem { p.why { (problem) } }
        @if let Some(waits_for) = &replay.waits_for { p { "Waiting for " (waits_for) "." } }
        p.fine {
            @match replay.matched { Some(matched) => { (quantity(&count(matched), "events")) }, None => "not counted yet" }
            @if let Some(left) = replay.left { ", " (quantity(&count(left), "records")) " left" }
            @if let Some(approver) = &replay.approver { ", approved by " (approver) }
        }
        @for outcome in replay.outcome() { p.fine { (outcome) } }
    }
}

/// The form that previews a new replay.
pub(crate) async fn preview(context: Context, form: Form) -> Result<Response, ErrorPage> {
    let actions = vec![replay_preview(&context.who, &form.params)];
    let done = format!("{LIST}/{}?{}", segment(&form.key), form.params.reasons());
    let placement = Placement { subject: &html! {}, back: LIST, done: &done };
    serve_form(&context, actions, "count", form, placement).await
}

pub(crate) async fn progress(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let replay: ReplayLine = context.get(&format!("/replays/{}", segment(&id))).await?;
    let actions = replay_steps(&context.who, &replay);
    let body = html! {
        (summary(&replay))
        (prefilled_buttons(&format!("{LIST}/{}", segment(&id)), &params.reasons(), &actions))
        (command(&format!("countersign replay show {id}")))
    };
    Ok(page(&context, "Replay", &body))
}

pub(crate) async fn step(
    context: Context,
    Path((id, word)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let replay: ReplayLine = context.get(&format!("/replays/{}", segment(&id))).await?;
    let actions = replay_steps(&context.who, &replay);
    let back = format!("{LIST}/{}?{}", segment(&id), form.params.reasons());
    let subject = summary(&replay);
    let placement = Placement { subject: &subject, back: &back, done: &back };
    serve_form(&context, actions, &word, form, placement).await
}

fn summary(replay: &ReplayLine) -> Markup {
    html! {
        p.subject { (replay.consumer) " replays " (replay.topic) " " (badge(&replay.state)) }
        (line(replay))
        @if let Some(sha256) = &replay.sha256 { p.fine { "SHA-256 of the matching events: " code { (sha256) } } }
    }
}
