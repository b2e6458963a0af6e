//! The form that downloads a bulk action's events.

use crate::console::action::{Action, missing};
use crate::console::context::{Context, Form, segment};
use crate::console::form::{form_page, label_errors, sheet};
use crate::console::page::{ErrorPage, command, page};
use application_core::operator::Principal;
use application_core::shell;
use axum::extract::Path;
use axum::http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use domain_core::permission::Permission;
use maud::html;
use serde_json::Value;

/// The file is built in memory, so that a failure never yields a truncated one.
const MAX_BYTES: usize = 8 * 1024 * 1024;

pub(crate) fn action(principal: &Principal, id: &str) -> Action {
    Action {
        word: "export",
        name: "Export events",
        effect:
            "Downloads the selected events with their payloads. Each is recorded in the audit log."
                .to_owned(),
        unavailable: missing(principal, &[Permission::Payload]),
        path: format!("/bulk/{}/export", segment(id)),
        command: shell::command("bulk export", id),
        ..Action::default()
    }
}

/// Shows the export form of the bulk action `id` or, if it was submitted, sends the file.
pub(crate) async fn form(
    context: Context,
    Path(id): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    // Fails if the bulk action does not exist, or the principal may not see it.
    context.get::<Value>(&format!("/bulk/{}", segment(&id))).await?;
    let action = action(&context.who, &id);
    let mut refused = None;
    if form.sent {
        match download(&context, &action, &form).await {
            Ok(response) => return Ok(response),
            Err(error) => refused = Some(label_errors(error, &action)),
        }
    }

    let back = format!("/console/bulk/{id}?{}", form.params.reasons());
    let body = sheet(&action, &form, refused.as_ref(), &back, &html! {});
    Ok(form_page(&context, &action, refused.as_ref(), &body))
}

/// Fetches every page, and responds with a file of JSON lines. If that would be too large, it shows
/// the CLI command instead.
async fn download(context: &Context, action: &Action, form: &Form) -> Result<Response, ErrorPage> {
    let mut request = action.request(&form.params);
    let mut lines = String::new();
    while lines.len() < MAX_BYTES {
        let mut batch = context.post(&action.path, &form.key, &request).await?;
        for event in batch["events"].as_array().into_iter().flatten() {
            lines += &format!("{event}\n");
        }

        request["cursor"] = batch["next_cursor"].take();
        if request["cursor"].is_null() {
            let headers = [
                (CONTENT_TYPE, "application/x-ndjson"),
                (CONTENT_DISPOSITION, "attachment; filename=\"events.jsonl\""),
                (CACHE_CONTROL, "no-store"),
            ];
            return Ok((headers, lines).into_response());
        }
    }

    let body = html! {
        p.notice role="alert" { "The events exceed the console's limit of 8 MiB, so nothing was downloaded. Export them with this command." }
        (command(&action.as_command(&form.params)))
    };
    Ok(page(context, action.name, &body))
}
