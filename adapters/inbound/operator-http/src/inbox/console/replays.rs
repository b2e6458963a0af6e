//! The console's pages of replays. An operator first previews a replay, upon which the consumer
//! counts the matching events, and then starts it. The pages read and act through the operator API.

use super::replay_markup;
use crate::console::action::{replay_preview, replay_steps};
use crate::console::context::{Context, Form, Params, segment};
use crate::console::form::{Placement, buttons, prefilled_buttons, serve_form};
use crate::console::page::{ErrorPage, command, page};
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use library_operator_api::replay::{ReplayLine, Replays};
use maud::html;

const LIST_URL: &str = "/console/replays";

/// The latest replays.
pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    let Replays { replays } = context.get("/replays").await?;
    let new_replay = replay_preview(&context.who, &Params::default());
    let body = html! {
        (buttons(LIST_URL, &[new_replay]))
        @if replays.is_empty() {
            p.empty { "No replays yet. A replay makes a consumer read part of its topic again." }
        } @else {
            (replay_markup::list(&replays))
        }
        (command("countersign replay list"))
    };
    Ok(page(&context, "Replays", &body))
}

/// Shows the form that previews a new replay or, if it was submitted, creates the preview.
pub(crate) async fn preview_form(context: Context, form: Form) -> Result<Response, ErrorPage> {
    let preview = replay_preview(&context.who, &form.params);
    let action_name = preview.word;

    // The form's idempotency key becomes the replay's id.
    let replay_page = url_with_justification(&form.key, &form.params);
    let no_replay_yet = html! {};
    let placement = Placement { subject: &no_replay_yet, back: LIST_URL, done: Some(&replay_page) };
    serve_form(&context, vec![preview], action_name, form, placement).await
}

/// One replay, with the buttons of its next steps.
pub(crate) async fn show(
    context: Context,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, ErrorPage> {
    let replay = fetch_replay(&context, &id).await?;
    let next_steps = replay_steps(&replay).offered(&context.who);
    let justification = params.reasons();
    let body = html! {
        (replay_markup::summary(&replay))
        (prefilled_buttons(&url(&id), &justification, &next_steps))
        (command(&shell::command("replay show", &id)))
    };
    Ok(page(&context, "Replay", &body))
}

/// Shows the form of a step, such as `approve`, or takes the step if the form was submitted. Both
/// "Go back" and a success lead to the replay's page.
pub(crate) async fn step_form(
    context: Context,
    Path((id, step)): Path<(String, String)>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let replay = fetch_replay(&context, &id).await?;
    let steps = replay_steps(&replay).all(&context.who);
    let replay_page = url_with_justification(&id, &form.params);
    let placement = Placement {
        subject: &replay_markup::summary(&replay),
        back: &replay_page,
        done: Some(&replay_page),
    };
    serve_form(&context, steps, &step, form, placement).await
}

async fn fetch_replay(context: &Context, id: &str) -> Result<ReplayLine, ErrorPage> {
    context.get(&format!("/replays/{}", segment(id))).await
}

pub(super) fn url(id: &str) -> String {
    format!("{LIST_URL}/{}", segment(id))
}

/// A replay's URL with the justification (the ticket and reason) just entered, which prefills the
/// form of its next step.
fn url_with_justification(id: &str, entered: &Params) -> String {
    format!("{}?{}", url(id), entered.reasons())
}
