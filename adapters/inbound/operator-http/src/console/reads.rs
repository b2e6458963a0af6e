//! Renders a payload, a webhook's responses or a worker's errors. Reading them is an audited
//! action, so each page answers a form's POST and has no URL of its own.
//!
//! Invariant: a payload or a response body is shown as text, whatever its content type.

use super::context::Context;
use super::page::{badge, page, timestamp};
use super::words::indented;
use axum::response::Response;
use library_operator_api::attempts::FailedAttempts;
use library_operator_api::payload::Payload;
use maud::{Html, html};
use serde_json::Value;

/// The last segments of the forms' URLs.
pub(crate) const PAYLOAD: &str = "payload";
pub(crate) const RESPONSES: &str = "responses";

/// The page for an action's result, if the action is a read.
pub(super) fn result(
    context: &Context,
    word: &str,
    result: Value,
    back: &str,
    subject: &Html,
) -> Option<Response> {
    let (title, body) = match word {
        PAYLOAD => ("Payload", payload(&serde_json::from_value(result).ok()?, back)),
        RESPONSES => {
            let failed = serde_json::from_value(result).ok()?;
            (heading(&failed), responses(&failed, back, subject))
        }
        _ => return None,
    };
    Some(page(context, title, &body))
}

fn payload(payload: &Payload, back: &str) -> Html {
    html! {
        p.subject { a href=(back) { (payload.event_id) } " " (badge(&payload.sensitivity)) }
        pre { (indented(&payload.payload)) }
        details.filter { summary { "Exact stored text" } pre { (payload.payload) } }
    }
}

fn responses(failed: &FailedAttempts, back: &str, subject: &Html) -> Html {
    html! { div data-no-refresh {
        (subject)
        @if failed.attempts.is_empty() { p.empty { "No attempt of this record has failed." } } @else {
            (attempts(failed))
        }
        p.row { a href=(back) { "Go back" } }
    } }
}

/// What the excerpts of these attempts are.
pub(crate) fn heading(failed: &FailedAttempts) -> &'static str {
    if failed.are_from_worker() { "Errors" } else { "Responses" }
}

/// A record's failed attempts with their responses or errors.
pub(crate) fn attempts(failed: &FailedAttempts) -> Html {
    let (excerpt, absent, empty) = if failed.are_from_worker() {
        ("the worker's error", "The worker reported no error.", "The error had no message.")
    } else {
        ("the webhook's response", "There was no response.", "The response had no body.")
    };

    html! {
        p.fine { "Failed attempts, newest first, each with the start of " (excerpt) "." }
        ol.story { @for attempt in failed.attempts.iter().rev() { li {
            (timestamp(&attempt.at))
            p { (attempt.reason) }
            @match attempt.excerpt.as_deref() {
                None => p.fine { (absent) },
                Some("") => p.fine { (empty) },
                Some(excerpt) => pre { (excerpt) },
            }
        } } }
    }
}
