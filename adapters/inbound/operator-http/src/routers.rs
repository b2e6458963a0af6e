//! Assembles the routers that a process serves. A [`Guard`] authenticates their requests and limits
//! their rate.
//!
//! A *session* is a stream of commands and their outcomes that clients can follow, and a [`Host`]
//! serves some. They are unrelated to the console's sign-ins, whose ends [`EndedSessions`] records.

use crate::api::Api;
use crate::api::router;
use crate::console;
use crate::ended_sessions::EndedSessions;
use crate::guard::{Guard, admit, assign_request_id};
use crate::identity::{Authenticator, Roles};
use crate::limits::{REQUESTS_PER_SECOND, SessionLimits};
use crate::operator::api::findings::Findings;
use application_core::operator::Principal;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::{Extension, Router};
use sessions_core::Host;
use std::sync::Arc;

/// The operator API, the console and the runbooks.
/// The API and the console need a valid token with a role.
///
/// `sessions` streams operator actions. `findings` returns the problems that this process has
/// detected, which are added to the status of the outbox.
pub fn surface(
    api: Api,
    sessions: Host,
    authenticator: Authenticator,
    findings: Findings,
) -> Router {
    let ended = EndedSessions::new(Arc::clone(&api.store));
    let guard = Guard::new(authenticator, Some(ended), Roles::Required, REQUESTS_PER_SECOND);
    let view = Arc::clone(&api.view);
    let api = router(api).layer(Extension(findings));
    // The console authenticates its own requests, and then calls the API's routes in this process.
    let console = console::router(api.clone().layer(from_fn(assign_request_id)), &guard, view);
    let routes = api.merge(crate::sessions::sessions(sessions, SessionLimits::default()));
    behind_guard(guard, routes).merge(console).layer(from_fn(console::redirect_root))
}

/// A service's own sessions, open to any valid token.
pub fn sessions(host: Host, authenticator: Authenticator, limits: SessionLimits) -> Router {
    let no_sign_outs = None;
    let guard =
        Guard::new(authenticator, no_sign_outs, Roles::Optional, limits.requests_per_second);
    behind_guard(guard, crate::sessions::sessions(host, limits))
}

fn behind_guard(guard: Arc<Guard>, routes: Router) -> Router {
    routes.layer(from_fn_with_state(guard, admit)).layer(from_fn(assign_request_id))
}

/// The operator API for one principal within this process, without authentication.
pub fn local(api: Api, principal: Principal) -> Router {
    router(api).layer(Extension(principal)).layer(from_fn(assign_request_id))
}
