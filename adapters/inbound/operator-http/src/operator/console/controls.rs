//! The Controls page: rarely needed actions on the whole outbox, followed by the recovery and
//! maintenance actions.

use super::described::buttons_of;
use super::outbox_actions::{controls, forms};
use crate::console::context::{Context, Form};
use crate::console::form::{Placement, buttons, serve_form};
use crate::console::page::{ErrorPage, page};
use application_core::operator::actions::ActionKind;
use axum::http::Uri;
use axum::response::Response;
use library_operator_api::view::OutboxStatus;
use maud::html;

pub(crate) const URL: &str = "/console/controls";

pub(crate) async fn list(context: Context) -> Result<Response, ErrorPage> {
    // `/standing` is the API's route for the status of the outbox.
    let status: OutboxStatus = context.get("/standing").await?;
    let body = html! {
        h2 { "Whole outbox" }
        (buttons("/console/outbox", &controls(&context.who, &status)))
        h2 { "Recovery and maintenance" }
        (buttons_of(&context.who, ActionKind::ALL))
    };
    Ok(page(&context, "Controls", &body))
}

/// The form of the control that the path's last segment names.
pub(crate) async fn form(context: Context, uri: Uri, form: Form) -> Result<Response, ErrorPage> {
    let status: OutboxStatus = context.get("/standing").await?;
    let actions = forms(&context.who, &status, &form.params);
    let word = uri.path().rsplit('/').next().unwrap_or_default();
    let placement = Placement { subject: &html! {}, back: URL, done: None };
    serve_form(&context, actions, word, form, placement).await
}
