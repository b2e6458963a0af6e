//! Console sign-in. The browser keeps the API's bearer token in a cookie.
//!
//! Invariant: the token is verified on every request, so a session ends when it expires and the server stores nothing.
//! The cookie has no `__Host-` prefix, which would force `Path=/` and send the token to every service behind the same
//! proxy. `SameSite=Strict` does not separate ports or sibling hosts, so a state-changing request must also be
//! same-origin. The API accepts no cookies.

use super::context::Params;
use super::page::{self, ErrorPage};
use crate::guard::{BODY_BYTES, Guard, read_body};
use application_core::operator::Principal;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, HOST, ORIGIN, REFERRER_POLICY, SET_COOKIE,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use std::sync::Arc;

const NAME: &str = "countersign";
/// The longest cookie value that browsers keep.
const COOKIE_BYTES: usize = 4_000;
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Allows styles and scripts only from this origin, and forbids framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Rejects cross-origin form submissions, and adds security headers to every page.
pub(crate) async fn frame(request: Request, next: Next) -> Response {
    let mut answer = match request.method() == Method::GET || is_ours(request.headers()) {
        true => next.run(request).await,
        false => ErrorPage::new(403, "The form was submitted from another site, so it was rejected. Nothing was changed; open the form in the console and submit it there.")
        .into_response(),
    };
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // `no-referrer` would make the `Origin` of our own forms `null`.
        (REFERRER_POLICY, "same-origin"),
        (CACHE_CONTROL, "no-store"),
    ] {
        answer
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    answer
}

/// Whether the request is same-origin. Browsers omit `Sec-Fetch-Site` over plain HTTP to another host.
fn is_ours(headers: &HeaderMap) -> bool {
    match (headers.get(SITE), headers.get(ORIGIN), headers.get(HOST)) {
        (Some(site), ..) => site == "same-origin",
        (None, Some(origin), Some(host)) => {
            let origin = origin.to_str().unwrap_or_default();
            let origin = origin.split_once("://").map(|(_, origin)| origin);
            origin.is_some_and(|origin| *host == *origin)
        }
        _ => false,
    }
}

/// Authenticates the cookie. Without a valid one, shows the sign-in page, which returns to the requested URL.
pub(crate) async fn enter(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let Some(token) = cookie(request.headers()) else {
        return match request.headers().get(SITE) {
            // A link from a chat or an alert: `SameSite=Strict` withholds the cookie until the page reloads itself.
            Some(site) if site == "cross-site" => page::again(),
            _ => page::sign_in(&wanted(request).await, None),
        };
    };
    let answer = match guard.recognize(Some(&token)).await {
        Ok(who) => guard.pass(who, request, next).await,
        Err(_) => {
            return page::sign_in(
                &wanted(request).await,
                Some("Your token has expired or is no longer valid. Sign in with a new one."),
            );
        }
    };
    answer.unwrap_or_else(|no| ErrorPage::from(no).into_response())
}

/// The requested URL, with any submitted form fields in its query.
async fn wanted(request: Request) -> String {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return head.uri.to_string();
    }
    let typed = read_body(body, BODY_BYTES).await.unwrap_or_default();
    let params = Params::of_form(&head.uri, &typed);
    format!("{}?{}", head.uri.path(), params.query())
}

/// The signed-in principal, if any, for a page that does not need one.
pub(crate) async fn signed_in_user(guard: &Guard, headers: &HeaderMap) -> Option<Principal> {
    guard.authenticator.recognize(&cookie(headers)?).await
}

fn cookie(headers: &HeaderMap) -> Option<String> {
    let cookies = headers
        .get_all(COOKIE)
        .iter()
        .filter_map(|all| all.to_str().ok());
    let mut pairs = cookies
        .flat_map(|all| all.split("; "))
        .filter_map(|one| one.split_once('='));
    pairs
        .find(|(name, _)| *name == NAME)
        .map(|(_, token)| token.to_owned())
}

/// Verifies a submitted token and stores it in the cookie.
pub(crate) async fn sign_in(
    State(guard): State<Arc<Guard>>,
    body: Body,
) -> Result<Response, ErrorPage> {
    let form = Params::read(&read_body(body, BODY_BYTES).await?);
    let to = form.get("to").unwrap_or_default();
    let token = form.get("token").unwrap_or_default();
    let problem = if token.len() > COOKIE_BYTES {
        "The token exceeds the cookie limit of 4,000 characters. Configure your identity provider to include fewer claims."
    } else if guard.recognize(Some(token)).await.is_err() {
        "The token is invalid, has expired or grants none of the configured roles. Get a new one from your identity provider."
    } else {
        return Ok(signed_in(&guard, token, to));
    };
    Ok(page::sign_in(to, Some(problem)))
}

/// The sign-in link that a development process prints. In production, a token in the URL is ignored.
pub(crate) async fn link(State(guard): State<Arc<Guard>>, params: Params) -> Response {
    let token = params
        .get("token")
        .filter(|_| guard.authenticator.is_for_development());
    match token {
        Some(token) if guard.recognize(Some(token)).await.is_ok() => signed_in(&guard, token, ""),
        _ => page::sign_in("", None),
    }
}

fn signed_in(guard: &Guard, token: &str, to: &str) -> Response {
    // A development process uses plain HTTP, over which some browsers do not send a `Secure` cookie.
    let secure = if guard.authenticator.is_for_development() {
        ""
    } else {
        "; Secure"
    };
    let cookie = format!("{NAME}={token}; Path=/console; HttpOnly; SameSite=Strict{secure}");
    let to = to
        .parse::<Uri>()
        .ok()
        .filter(|to| to.path().starts_with("/console"));
    let to = to.as_ref().and_then(Uri::path_and_query);
    let to = to.map_or("/console", |to| to.as_str());
    ([(SET_COOKIE, cookie)], Redirect::to(to)).into_response()
}

/// Clears the cookie.
pub(crate) async fn sign_out() -> Response {
    let cookie = format!("{NAME}=; Path=/console; Max-Age=0; HttpOnly; SameSite=Strict");
    ([(SET_COOKIE, cookie)], Redirect::to("/console")).into_response()
}
