//! The form that shows a webhook's responses to a record's failed attempts.
//! They can quote payloads, so it is audited.

use super::response_action::{offered_action, read_responses};
use crate::console::context::{Context, Form, segment};
use crate::console::form::{Placement, serve_form};
use crate::console::page::ErrorPage;
use crate::console::reads::RESPONSES;
use axum::extract::Path;
use axum::response::Response;
use maud::html;

pub(crate) async fn form(
    context: Context,
    Path(id): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let back = format!("/console/inbox/{}", segment(&id));
    let subject = html! { p.subject { "Record " code { (id) } } };
    let details = super::records::details(&context, &id).await;
    let action = offered_action(&context.who, &id, &details)
        .unwrap_or_else(|| read_responses(&context.who, &id));
    let actions = vec![action];
    let placement = Placement { subject: &subject, back: &back, done: None };
    serve_form(&context, actions, RESPONSES, form, placement).await
}
