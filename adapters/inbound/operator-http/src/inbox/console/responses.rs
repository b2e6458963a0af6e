//! The form that shows a webhook's responses to a record's failed attempts.
//! They can quote payloads, so it is audited.

use crate::console::action::{Action, missing_or_limited, quoted};
use crate::console::context::{Context, Form, segment, url};
use crate::console::form::{Placement, serve_form};
use crate::console::page::ErrorPage;
use crate::console::reads::RESPONSES;
use application_core::operator::Principal;
use axum::extract::Path;
use axum::response::Response;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;
use maud::html;

/// Whether a receiver has answered one of the record's failed attempts.
pub(crate) fn exist(details: &RecordDetails) -> bool {
    details.failures.iter().any(|failure| failure.status.is_some())
}

pub(crate) fn action(who: &Principal, record: &str) -> Action {
    Action {
        word: RESPONSES,
        name: "Read responses",
        effect: "Shows the start of each failed attempt's response, which can quote the payload. \
                 The read is recorded in the audit log."
            .to_owned(),
        unavailable: missing_or_limited(who, &[Permission::Payload]),
        path: format!("/inbox/{}/attempts", segment(record)),
        command: format!("countersign inbox attempts {}", quoted(record)),
        ..Action::default()
    }
}

/// The form's URL. It returns to `event`'s page, or else to the record's.
pub(crate) fn form_url(record: &str, event: Option<&str>) -> String {
    let form = format!("/console/inbox/{}/{RESPONSES}", segment(record));
    event.map_or_else(|| form.clone(), |id| url(&form, &[("event", id)]))
}

pub(crate) async fn form(
    context: Context,
    Path(id): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let back = match form.params.get("event") {
        Some(event) => format!("/console/events/{}", segment(event)),
        None => format!("/console/inbox/{}", segment(&id)),
    };
    let subject = html! { p.subject { "Record " code { (id) } } };
    let actions = vec![action(&context.who, &id)];
    let placement = Placement { subject: &subject, back: &back, done: &back };
    serve_form(&context, actions, RESPONSES, form, placement).await
}
