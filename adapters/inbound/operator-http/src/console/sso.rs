//! Single sign-on: the redirect to the identity provider, and the callback from it.
//!
//! Invariant: a callback succeeds only in the browser that began the sign-in. That browser holds
//! the PKCE verifier in a cookie named after the `state` parameter, so several tabs can sign in at
//! once. The cookie is `SameSite=Lax`, because the callback is a cross-site navigation.

use super::auth::{sign_in_page, signed_in};
use super::context::Params;
use super::cookies;
use crate::guard::Guard;
use crate::identity::{Attempt, Reason, Rejection, describe_error};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use std::sync::Arc;

/// How long an operator may take at the identity provider.
const ATTEMPT_SECONDS: u32 = 900;
/// A longer return URL would not fit the cookie, so the sign-in returns to the overview instead.
const MAX_RETURN_URL_BYTES: usize = 2_400;

/// Redirects to the identity provider. A cookie keeps the verifier, and `to`, the URL to open
/// after signing in.
pub(crate) async fn begin(State(guard): State<Arc<Guard>>, params: Params) -> Response {
    let to = params.get("to").unwrap_or_default();
    let Some(sso) = guard.authenticator.sso() else {
        return sign_in_page(&guard, to, None);
    };

    let (url, attempt) = match sso.begin().await {
        Ok(begun) => begun,
        Err(error) => return failed(&guard, to, &Reason::SsoFailed.because(error)),
    };
    let saved =
        Some(params.only(&["to"])).filter(|saved| saved.query().len() <= MAX_RETURN_URL_BYTES);
    let value = saved.unwrap_or_default().with("verifier", Some(&attempt.verifier)).query();
    let cookie = cookie(&attempt.state, &value, ATTEMPT_SECONDS, sso.is_https());
    ([(SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response()
}

/// Exchanges the provider's code for a token, signs the browser in, and deletes the attempt's
/// cookie.
pub(crate) async fn callback(
    State(guard): State<Arc<Guard>>,
    headers: HeaderMap,
    params: Params,
) -> Response {
    let state = params.get("state").unwrap_or_default();
    let saved = cookies::find(&headers, &cookie_name(state)).unwrap_or_default();
    let saved = Params::read(saved.as_bytes());
    let to = saved.get("to").unwrap_or_default();
    let Some(verifier) = saved.get("verifier") else {
        let detail = "no cookie matches the callback's `state`; the sign-in took too long, was already finished, or began in another browser or at another host than operators.sso.redirect-url";
        return failed(&guard, to, &Reason::SsoStale.because(detail));
    };

    let attempt = Attempt { state: state.to_owned(), verifier: verifier.to_owned() };
    let token = match params.get("code") {
        Some(code) => guard.authenticator.finish_sso(code, &attempt).await,
        None => {
            let error = params.get("error").unwrap_or("no code");
            let error = describe_error(error, params.get("error_description"), &[]);
            Err(Reason::SsoFailed.because(format!("the identity provider answered {error}")))
        }
    };

    let response = match token {
        Ok(token) => signed_in(&guard, &token, to),
        Err(rejection) => failed(&guard, to, &rejection),
    };
    let secure = false;
    let expired_cookie = cookie(state, "", 0, secure);
    (AppendHeaders([(SET_COOKIE, expired_cookie)]), response).into_response()
}

/// Logs the rejection, and shows the sign-in page with its reason.
fn failed(guard: &Guard, to: &str, rejection: &Rejection) -> Response {
    sign_in_page(guard, to, Some(guard.rejections.record(rejection)))
}

fn cookie_name(state: &str) -> String {
    format!("countersign-sso.{state}")
}

fn cookie(state: &str, value: &str, seconds: u32, secure: bool) -> String {
    let secure = if secure { "; Secure" } else { "" };
    format!(
        "{}={value}; Path=/console/callback; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}",
        cookie_name(state)
    )
}
