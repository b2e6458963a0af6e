//! Console sign-in. The browser keeps the API's bearer token in a cookie, or an SSO proxy adds it
//! to each request. `to` is the URL to open after signing in, and is empty for the overview.
//!
//! Invariant: the token is verified on every request, so a session ends when it expires or the
//! operator signs out. The cookie has no `__Host-` prefix, which would force `Path=/` and send
//! the token to every service behind the same proxy. `SameSite=Strict` does not separate ports or
//! sibling hosts, so a state-changing request must also be same-origin. The API accepts no cookies.

use super::context::{Forwarded, Params};
use super::page::{self, ErrorPage};
use super::{banner, cookies};
use crate::guard::{BODY_BYTES, Guard, SITE, is_same_origin, read_body};
use crate::identity::{Reason, Roles, Sso};
use application_core::operator::Principal;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use std::sync::Arc;

/// Allows styles and scripts only from this origin, and forbids framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Rejects cross-origin form submissions, and adds security headers to every page.
pub(crate) async fn frame(request: Request, next: Next) -> Response {
    let mut response = if request.method() == Method::GET || is_same_origin(request.headers()) {
        next.run(request).await
    } else {
        ErrorPage::new(
            403,
            "The form was submitted from another site, so it was rejected. \
             Nothing was changed; open the form in the console and submit it there.",
        )
        .into_response()
    };

    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // `no-referrer` would make the `Origin` of our own forms `null`.
        (REFERRER_POLICY, "same-origin"),
        (CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Authenticates the forwarded token or the cookie.
/// Without either, shows the sign-in page, which returns to the requested URL.
pub(crate) async fn enter(
    State(guard): State<Arc<Guard>>,
    mut request: Request,
    next: Next,
) -> Response {
    let forwarded = guard.forwarded(request.headers()).map(str::to_owned);
    let is_forwarded = forwarded.is_some();
    let Some(token) = forwarded.or_else(|| cookies::token(request.headers())) else {
        return match request.headers().get(SITE) {
            // A link from a chat or an alert: `SameSite=Strict` withholds the cookie until the page
            // reloads itself.
            Some(site) if site == "cross-site" => {
                let same_page = "";
                page::redirect(same_page)
            }
            _ => sign_in_page(&guard, &return_url(request).await, None),
        };
    };

    match guard.recognize(&token).await {
        Ok(principal) => {
            // Only a signed-in operator's pages name the database.
            banner::reveal_database();
            if is_forwarded {
                request.extensions_mut().insert(Forwarded);
            }
            let response = guard.pass(principal, token.into(), request, next).await;
            response.unwrap_or_else(|error| ErrorPage::from(error).into_response())
        }
        // The forwarded token would override any other, so signing in here cannot help.
        Err(reason) if is_forwarded => {
            let detail =
                format!("The token that the SSO proxy forwarded was rejected. {}", reason.advice());
            ErrorPage::new(403, &detail).into_response()
        }
        // The provider usually still has a session, so this needs no click. A submitted form gets
        // the sign-in page, which shows that it was not applied.
        Err(Reason::Expired)
            if request.method() == Method::GET && guard.authenticator.sso().is_some() =>
        {
            let renew = page::redirect(&page::sso_url(&request.uri().to_string()));
            (StatusCode::UNAUTHORIZED, renew).into_response()
        }
        Err(reason) => sign_in_page(&guard, &return_url(request).await, Some(reason)),
    }
}

/// The sign-in page, which returns to the URL `to` and says why a token was `rejected`.
pub(super) fn sign_in_page(guard: &Guard, to: &str, rejected: Option<Reason>) -> Response {
    let sso = guard.authenticator.sso().is_some();
    page::sign_in(to, rejected.map(Reason::advice), sso)
}

/// The requested URL, with any submitted form fields in its query.
async fn return_url(request: Request) -> String {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return head.uri.to_string();
    }
    let form = read_body(body, BODY_BYTES).await.unwrap_or_default();
    let params = Params::of_form(&head.uri, &form);
    format!("{}?{}", head.uri.path(), params.query())
}

/// The signed-in principal, if any, for a page that does not need one.
pub(crate) async fn signed_in_user(guard: &Guard, headers: &HeaderMap) -> Option<Principal> {
    let forwarded = guard.forwarded(headers).map(str::to_owned);
    let token = forwarded.or_else(|| cookies::token(headers))?;
    let principal = guard.verify(&token, Roles::Optional).await.ok();
    principal.inspect(|_| banner::reveal_database())
}

/// Verifies a submitted token and stores it in the cookie. A long token is split into several
/// cookies, one per response, and the query's `part` says which one is next.
pub(crate) async fn sign_in(
    State(guard): State<Arc<Guard>>,
    query: Params,
    body: Body,
) -> Result<Response, ErrorPage> {
    let form = Params::read(&read_body(body, BODY_BYTES).await?);
    let to = form.get("to").unwrap_or_default();
    let token = form.get("token").unwrap_or_default();
    let part = query.get("part").and_then(|part| part.parse().ok());
    Ok(match guard.recognize(token).await {
        Ok(_) => store_token(&guard, token, to, part.unwrap_or(0)),
        Err(reason) => sign_in_page(&guard, to, Some(reason)),
    })
}

/// The sign-in link that a development process prints.
/// In production, a token in the URL is ignored.
pub(crate) async fn link(State(guard): State<Arc<Guard>>, params: Params) -> Response {
    let token = params.get("token").filter(|_| guard.authenticator.is_for_development());
    match token {
        Some(token) if guard.recognize(token).await.is_ok() => signed_in(&guard, token, ""),
        _ => sign_in_page(&guard, "", None),
    }
}

/// Answers a GET that has produced a verified token.
/// A long one needs several responses, so the browser posts it back.
pub(super) fn signed_in(guard: &Guard, token: &str, to: &str) -> Response {
    if cookies::is_last_part(token, 0, to) {
        store_token(guard, token, to, 0)
    } else {
        page::post_token(token, to)
    }
}

/// Stores one part of a verified token.
/// Redirects to the next part, and after the last to `to` if that is a console page.
fn store_token(guard: &Guard, token: &str, to: &str, part: usize) -> Response {
    // A development process uses plain HTTP, over which some browsers do not send a `Secure`
    // cookie.
    let secure = !guard.authenticator.is_for_development()
        && guard.authenticator.sso().is_none_or(Sso::is_https);
    let cookies = cookies::store_part(&guard.authenticator.session_token(token), part, secure);
    if !cookies::is_last_part(token, part, to) {
        // A 307 makes the browser repeat the POST with its body.
        let next = format!("/console/sign-in?part={}", part + 1);
        return (cookies, Redirect::temporary(&next)).into_response();
    }

    let to = to.parse::<Uri>().ok().filter(|to| to.path().starts_with("/console"));
    let to = to.as_ref().and_then(Uri::path_and_query);
    let to = to.map_or("/console", |to| to.as_str());
    (cookies, Redirect::to(to)).into_response()
}
