//! The form that shows a webhook's responses to a record's failed attempts.
//! They can quote payloads, so it is audited.

use crate::console::action::{Action, missing_or_limited};
use crate::console::context::{Context, Form, segment};
use crate::console::form::{Placement, serve_form};
use crate::console::page::ErrorPage;
use crate::console::reads::RESPONSES;
use application_core::operator::Principal;
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;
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

/// The action that reads a record's failed attempts, if a webhook or a worker has answered one.
pub(super) fn offered_action(
    who: &Principal,
    record: &str,
    details: &RecordDetails,
) -> Option<Action> {
    let answered = details.failures.iter().rfind(|failure| failure.status.is_some())?;
    let mut action = read_responses(who, record);
    if answered.is_from_worker() {
        action.name = "Read errors";
        action.effect = "Shows the error of the worker's handler in each failed attempt, which can quote the payload. \
                         The read is recorded in the audit log."
            .to_owned();
    }
    Some(action)
}

fn read_responses(who: &Principal, record: &str) -> Action {
    Action {
        word: RESPONSES,
        name: "Read responses",
        effect: "Shows the start of each failed attempt's response, which can quote the payload. \
                 The read is recorded in the audit log."
            .to_owned(),
        unavailable: missing_or_limited(who, &[Permission::Payload]),
        path: format!("/inbox/{}/attempts", segment(record)),
        command: shell::command("inbox attempts", record),
        ..Action::default()
    }
}
