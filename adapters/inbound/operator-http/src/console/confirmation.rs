//! The message that confirms an action on the page that follows it.
//!
//! It travels in a short-lived cookie. In the URL, it would survive a reload, and a link could make
//! the console confirm anything.

use super::cookies;
use super::page::prose;
use axum::extract::Request;
use axum::http::header::SET_COOKIE;
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use maud::{Html, html};
use url::form_urlencoded::{byte_serialize, parse};

/// A longer message might not fit a cookie once it is encoded.
pub(crate) const MAX_BYTES: usize = 600;

const COOKIE: &str = "confirmation";
/// How long a message waits for the browser to follow the redirect.
const COOKIE_SECONDS: u32 = 30;

tokio::task_local! {
    static MESSAGE: Option<String>;
}

/// Redirects to a page, which shows `message` once.
pub(crate) fn redirect(to: &str, message: &str) -> Response {
    let encoded: String = byte_serialize(message.as_bytes()).collect();
    (set_cookie(&encoded, COOKIE_SECONDS), Redirect::to(to)).into_response()
}

/// Provides the message to the page of a request, and deletes its cookie.
pub(super) async fn provide(request: Request, next: Next) -> Response {
    let headers = request.headers();
    // Another tab's automatic refresh must not take the message.
    let is_refresh = headers.get("sec-fetch-dest").is_some_and(|kind| kind == "empty");
    let cookie = cookies::find(headers, COOKIE).filter(|_| !is_refresh);
    // The cookie is form-encoded, so it parses as one name without a value.
    let message = cookie.and_then(|text| {
        let (decoded, _) = parse(text.as_bytes()).next()?;
        Some(decoded.into_owned())
    });

    let has_message = message.is_some();
    let response = MESSAGE.scope(message, next.run(request)).await;
    if has_message && !response.status().is_redirection() {
        return (set_cookie("", 0), response).into_response();
    }
    response
}

/// The message of the previous action; nothing if there is none.
pub(super) fn markup() -> Html {
    let message = MESSAGE.try_with(Clone::clone).ok().flatten();
    html! {
        @if let Some(message) = message {
            aside.confirmation aria-label="Result of the action" {
                @for line in message.lines() { p role="status" { (prose(line)) } }
            }
        }
    }
}

fn set_cookie(value: &str, seconds: u32) -> AppendHeaders<[(axum::http::HeaderName, String); 1]> {
    let attributes = "Path=/console; HttpOnly; SameSite=Strict";
    AppendHeaders([(SET_COOKIE, format!("{COOKIE}={value}; Max-Age={seconds}; {attributes}"))])
}
