//! Ends a console session. The cookie holds a bearer token, which the API accepts too, so signing
//! out revokes that token.

use super::cookies;
use super::page::ErrorPage;
use crate::guard::Guard;
use crate::identity::Roles;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Redirect, Response};
use std::sync::Arc;

/// Ends the cookie's session, and clears the cookie.
pub(super) async fn sign_out(State(guard): State<Arc<Guard>>, headers: HeaderMap) -> Response {
    // Only a valid token is stored, so that a stranger cannot fill the table.
    let mut ended = Ok(());
    if let (Some(token), Some(sessions)) = (cookies::token(&headers), &guard.ended)
        && guard.authenticator.verify(&token, Roles::Required).await.is_ok()
    {
        ended = sessions.end(guard.authenticator.session(&token)).await;
    }

    let response = match ended {
        Ok(()) => Redirect::to("/console").into_response(),
        Err(_) => ErrorPage::new(
            503,
            "You are signed out in this browser. The database is unavailable, so other replicas \
             accept a copy of your token until it expires.",
        )
        .into_response(),
    };
    (cookies::delete_token(), response).into_response()
}
