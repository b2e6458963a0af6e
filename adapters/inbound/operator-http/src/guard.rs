//! Authentication, and limits on request rate, size and duration.
//!
//! Invariant: no request reaches an API route without a principal. Requests without a valid token are counted, not stored.

use crate::api::{ApiError, Code};
use crate::identity::Authenticator;
use crate::sessions::{MESSAGE_BYTES, SESSIONS};
use application_core::operator::Principal;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use domain_core::identity::OperatorId;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

/// The maximum size of a request body.
pub(crate) const BODY_BYTES: usize = 64 * 1024;
/// The time limit for receiving a body.
const BODY_TIME: Duration = Duration::from_secs(10);
/// The time limit for a handler. An action may wait for open transactions.
const ANSWER_TIME: Duration = Duration::from_secs(35);
/// Each principal's token bucket: its capacity, and its refill per second.
const RATE: (f64, f64) = (200.0, 50.0);

pub(crate) struct Guard {
    pub(crate) authenticator: Authenticator,
    /// Whether a token must grant a permission. Otherwise a principal without roles could fill the audit log with
    /// denials.
    needs_role: bool,
    unauthenticated: AtomicU64,
    /// Each principal's remaining requests, and when they were counted.
    spent: Mutex<HashMap<OperatorId, (f64, Instant)>>,
}

/// Gives the request an id that appears in the log and in the response.
pub(crate) async fn assign_request_id(request: Request, next: Next) -> Response {
    let id = uuid::Uuid::new_v4().simple().to_string();
    let span = tracing::info_span!("request", id);
    let mut answer = next.run(request).instrument(span).await;
    if let Some(mut error) = answer.extensions_mut().remove::<ApiError>() {
        error.problem.request_id.clone_from(&id);
        answer = error.render();
    }
    if let Ok(id) = HeaderValue::from_str(&id) {
        answer.headers_mut().insert("x-request-id", id);
    }
    answer
}

/// Authenticates the bearer token, and runs the request within the limits.
pub(crate) async fn admit(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let answer = match guard.recognize(bearer(request.headers())).await {
        Ok(who) => guard.pass(who, request, next).await,
        Err(error) => Err(error),
    };
    answer.unwrap_or_else(ApiError::into_response)
}

/// Reads a whole body, within the size and time limits.
pub(crate) async fn read_body(body: Body, most: usize) -> Result<Bytes, ApiError> {
    match timeout(BODY_TIME, to_bytes(body, most)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(_)) => Err(Code::TOO_LARGE.into()),
        Err(_) => Err(Code::TOO_SLOW.into()),
    }
}

impl Guard {
    pub(crate) fn new(authenticator: Authenticator, needs_role: bool) -> Arc<Self> {
        Arc::new(Self {
            authenticator,
            needs_role,
            unauthenticated: AtomicU64::new(0),
            spent: Mutex::default(),
        })
    }

    /// Authenticates a token.
    pub(crate) async fn recognize(&self, token: Option<&str>) -> Result<Principal, ApiError> {
        let who = match token {
            Some(token) => self.authenticator.recognize(token).await,
            None => None,
        };
        let who = who.filter(|who| !self.needs_role || !who.permissions.is_empty());
        who.ok_or_else(|| {
            self.count_unauthenticated();
            Code::NO_TOKEN.into()
        })
    }

    /// Runs a principal's request within the limits.
    pub(crate) async fn pass(
        &self,
        who: Principal,
        request: Request,
        next: Next,
    ) -> Result<Response, ApiError> {
        if !self.spend(&who.name) {
            return Err(Code::TOO_MANY.into());
        }
        let (mut head, body) = request.into_parts();
        let most = match head.uri.path() {
            SESSIONS => MESSAGE_BYTES,
            _ => BODY_BYTES,
        };
        let body = read_body(body, most).await?;
        head.extensions.insert(who);
        let request = Request::from_parts(head, Body::from(body));
        let answer = timeout(ANSWER_TIME, next.run(request)).await;
        answer.map_err(|_| Code::OUTCOME_UNKNOWN.into())
    }

    /// Logs at powers of two, so that a flood cannot fill the log.
    fn count_unauthenticated(&self) {
        let total = 1 + self.unauthenticated.fetch_add(1, Ordering::Relaxed);
        if total.is_power_of_two() {
            tracing::warn!(
                code = "NO_TOKEN",
                strangers = total,
                "rejected a request without a valid bearer token; logged each time the total doubles"
            );
        }
    }

    fn spend(&self, who: &OperatorId) -> bool {
        let (most, each_second) = RATE;
        let now = Instant::now();
        let mut spent = self.spent.lock().unwrap_or_else(PoisonError::into_inner);
        // A full bucket needs no entry.
        spent.retain(|_, (left, since)| *left + (now - *since).as_secs_f64() * each_second < most);
        let (left, since) = spent.entry(who.clone()).or_insert((most, now));
        *left += (now - *since).as_secs_f64() * each_second;
        *since = now;
        let enough = *left >= 1.0;
        if enough {
            *left -= 1.0;
        }
        enough
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut given = headers.get_all(AUTHORIZATION).iter();
    let (Some(given), None) = (given.next(), given.next()) else {
        return None;
    };
    let (scheme, token) = given.to_str().ok()?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some(token.trim())
}
