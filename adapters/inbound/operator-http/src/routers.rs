//! The routers that a process serves, each behind its guard.

use crate::api::router;
use crate::console;
use crate::ended_sessions::EndedSessions;
use crate::guard::{Guard, admit, assign_request_id};
use crate::identity::Authenticator;
use crate::limits::{REQUESTS_PER_SECOND, SessionLimits};
use crate::operator::api::findings::Findings;
use application_core::operator::{Operators, Principal};
use application_core::sessions::Host;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::{Extension, Router};
use std::sync::Arc;

/// The operator API, the console and the runbooks.
/// The API and the console need a valid token with a role.
///
/// `sessions` streams operator actions, and `findings` are added to the status of the outbox.
pub fn surface(
    operators: Operators,
    sessions: Host,
    authenticator: Authenticator,
    findings: Findings,
) -> Router {
    let ended = EndedSessions::new(Arc::clone(&operators.store));
    let guard = Guard::new(authenticator, Some(ended), true, REQUESTS_PER_SECOND);
    let view = Arc::clone(&operators.view);
    let api = router(operators).layer(Extension(findings));
    let console = console::router(api.clone().layer(from_fn(assign_request_id)), &guard, view);
    let paths = api.merge(crate::sessions::sessions(sessions, SessionLimits::default()));
    behind(guard, paths).merge(console).layer(from_fn(console::redirect_root))
}

/// A service's own sessions, open to any valid token.
pub fn sessions(host: Host, authenticator: Authenticator, limits: SessionLimits) -> Router {
    let guard = Guard::new(authenticator, None, false, limits.requests_per_second);
    behind(guard, crate::sessions::sessions(host, limits))
}

fn behind(guard: Arc<Guard>, paths: Router) -> Router {
    paths.layer(from_fn_with_state(guard, admit)).layer(from_fn(assign_request_id))
}

/// The operator API for one principal within this process, without authentication.
pub fn local(operators: Operators, principal: Principal) -> Router {
    router(operators).layer(Extension(principal)).layer(from_fn(assign_request_id))
}
