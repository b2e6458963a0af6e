//! The audited read of a stored record's response excerpts.

use crate::console::action::{Action, missing_or_limited, quoted};
use crate::console::context::{Context, Form, segment, url};
use crate::console::form::handle;
use crate::console::page::ErrorPage;
use crate::console::reads::RESPONSES;
use application_core::operator::Principal;
use axum::extract::Path;
use axum::response::Response;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;
use library_operator_api::inbox::HeldLine;
use maud::{Markup, html};
use serde_json::json;

/// Whether a receiver has answered one of the record's failed attempts.
pub(crate) fn exist(details: &RecordDetails) -> bool {
    details.failures.iter().any(|one| one.status.is_some())
}

pub(crate) fn action(who: &Principal, record: &str) -> Action {
    Action {
        word: RESPONSES,
        name: "Read responses",
        effect: "Shows the start of each failed attempt's response, which can quote the payload. \
                 The read is recorded in the audit log."
            .to_owned(),
        unavailable: missing_or_limited(who, &[Permission::Payload]),
        destructive: false,
        approval: false,
        seen: String::new(),
        path: format!("/inbox/{}/attempts", segment(record)),
        body: json!({}),
        fields: Vec::new(),
        command: format!("countersign inbox attempts {}", quoted(record)),
    }
}

/// A link to the form, if there are responses and the principal may read them. The form returns to `event`'s page.
pub(crate) fn link(
    who: &Principal,
    record: &str,
    details: &RecordDetails,
    event: Option<&str>,
) -> Markup {
    let action = action(who, record);
    let form = format!("/console/inbox/{}/{RESPONSES}", segment(record));
    let form = event.map_or_else(|| form.clone(), |id| url(&form, &[("event", id)]));
    html! { @if exist(details) && action.unavailable.is_none() { a href=(form) { (action.name) } } }
}

pub(crate) async fn form(
    context: Context,
    Path(id): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let record = format!("/inbox/{}", segment(&id));
    let back = match form.params.get("event") {
        Some(event) => format!("/console/events/{}", segment(event)),
        // A record in backoff has no page of its own.
        None => match context.find::<HeldLine>(&record).await? {
            Some(_) => format!("/console{record}"),
            None => "/console/inbox".to_owned(),
        },
    };
    let subject = html! { p.subject { "Record " code { (id) } } };
    let actions = vec![action(&context.who, &id)];
    handle(&context, actions, RESPONSES, form, &back, &back, &subject).await
}
