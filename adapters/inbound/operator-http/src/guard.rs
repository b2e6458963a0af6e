//! Authentication, and limits on request rate, size and duration.
//!
//! Invariant: no request reaches an API route without a principal.
//! Requests without a valid token are counted, not stored.

use crate::api::{ApiError, Code};
use crate::ended_sessions::EndedSessions;
use crate::identity::{Authenticator, Reason, Rejection, RejectionLog, Roles, VerifiedToken};
use crate::sessions::{MESSAGE_BYTES, SESSIONS};
use application_core::operator::Principal;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use domain_core::identity::OperatorId;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

/// The maximum size of a request body.
pub(crate) const BODY_BYTES: usize = 64 * 1024;
/// The time limit for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for a handler. An action may wait for open transactions.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(35);
/// A principal's token bucket holds the requests of this many seconds.
const BURST_SECONDS: f64 = 4.0;
/// The header in which a browser says whether a request comes from the same origin.
pub(crate) const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

pub(crate) struct Guard {
    pub(crate) authenticator: Authenticator,
    /// The console sessions whose operators have signed out. `None` without a console.
    pub(crate) ended: Option<EndedSessions>,
    /// Whether a token must grant a permission.
    /// Otherwise a principal without roles could fill the audit log with denials.
    roles: Roles,
    requests_per_second: u32,
    pub(crate) rejections: RejectionLog,
    buckets: Mutex<HashMap<OperatorId, TokenBucket>>,
}

/// The state of one principal's rate limit.
struct TokenBucket {
    requests_left: f64,
    counted_at: Instant,
}

/// Gives the request an id that appears in the log and in the response.
pub(crate) async fn assign_request_id(request: Request, next: Next) -> Response {
    let id = uuid::Uuid::new_v4().simple().to_string();
    let span = tracing::info_span!("request", id);
    let mut response = next.run(request).instrument(span).await;
    // An error response carries its `ApiError`, so that it can be rendered again with the id.
    if let Some(mut error) = response.extensions_mut().remove::<ApiError>() {
        error.problem.request_id.clone_from(&id);
        response = error.render();
    }
    if let Ok(id) = HeaderValue::from_str(&id) {
        response.headers_mut().insert("x-request-id", id);
    }
    response
}

/// Authenticates the bearer token, and runs the request within the limits.
pub(crate) async fn admit(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let response = match guard.api_principal(request.headers()).await {
        Ok((principal, token)) => guard.pass(principal, token, request, next).await,
        Err(_) => Err(Code::NO_TOKEN.into()),
    };
    response.unwrap_or_else(ApiError::into_response)
}

/// Reads a whole body, within the size and time limits.
pub(crate) async fn read_body(body: Body, max_bytes: usize) -> Result<Bytes, ApiError> {
    match timeout(BODY_TIMEOUT, to_bytes(body, max_bytes)).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(_)) => Err(Code::TOO_LARGE.into()),
        Err(_) => Err(Code::TOO_SLOW.into()),
    }
}

impl Guard {
    pub(crate) fn new(
        authenticator: Authenticator,
        ended: Option<EndedSessions>,
        roles: Roles,
        requests_per_second: u32,
    ) -> Arc<Self> {
        Arc::new(Self {
            authenticator,
            ended,
            roles,
            requests_per_second,
            rejections: RejectionLog::default(),
            buckets: Mutex::default(),
        })
    }

    /// Authenticates a token, and logs why it is rejected.
    pub(crate) async fn recognize(&self, token: &str) -> Result<Principal, Reason> {
        let verified = self.verify(token, self.roles).await;
        verified.map_err(|rejection| self.rejections.record(&rejection))
    }

    /// The principal of a valid token with which nobody has signed out.
    pub(crate) async fn verify(&self, token: &str, roles: Roles) -> Result<Principal, Rejection> {
        let principal = self.authenticator.verify(token, roles).await?;
        match &self.ended {
            Some(ended) if ended.contains(&self.authenticator.session(token)).await => {
                Err(Reason::SignedOut.because("its operator has signed out of the console"))
            }
            _ => Ok(principal),
        }
    }

    /// The token that an SSO proxy forwarded, with or without the `Bearer` scheme.
    pub(crate) fn forwarded<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        let value = single_header(headers, self.authenticator.token_header()?)?;
        bearer(value).or((!value.is_empty() && !value.contains(' ')).then_some(value))
    }

    /// Authenticates an API request, and returns its principal and its token.
    async fn api_principal(&self, headers: &HeaderMap) -> Result<(Principal, Arc<str>), Reason> {
        let reject = |rejection: Rejection| Err(self.rejections.record(&rejection));
        // A proxy adds the token to every request of a signed-in browser, including another site's
        // WebSocket.
        if self.authenticator.token_header().is_some()
            && headers.contains_key(ORIGIN)
            && !is_same_origin(headers)
        {
            return reject(
                Reason::CrossOrigin.because("the request's `Origin` is not the console's"),
            );
        }

        let given = single_header(headers, &AUTHORIZATION).and_then(bearer);
        match given.or_else(|| self.forwarded(headers)) {
            Some(token) => Ok((self.recognize(token).await?, token.into())),
            None => reject(Reason::MissingToken.because("the request has no bearer token")),
        }
    }

    /// Runs a principal's request within the limits.
    pub(crate) async fn pass(
        self: &Arc<Self>,
        principal: Principal,
        token: Arc<str>,
        request: Request,
        next: Next,
    ) -> Result<Response, ApiError> {
        if !self.take_from_bucket(&principal.name) {
            let detail = format!(
                "The rate limit ({} requests per second per principal) was exceeded. \
                 Retry after a second.",
                self.requests_per_second
            );
            return Err(ApiError::detailed(Code::TOO_MANY, detail));
        }

        let (mut head, body) = request.into_parts();
        // The session endpoint has its own limit for a message.
        let max_bytes = match head.uri.path() {
            SESSIONS => MESSAGE_BYTES,
            _ => BODY_BYTES,
        };
        let body = read_body(body, max_bytes).await?;
        head.extensions.insert(principal);
        head.extensions.insert(VerifiedToken { guard: self.clone(), token });

        let request = Request::from_parts(head, Body::from(body));
        let response = timeout(HANDLER_TIMEOUT, next.run(request)).await;
        response.map_err(|_| Code::OUTCOME_UNKNOWN.into())
    }

    /// Counts a request, and returns whether it is within the principal's rate limit.
    fn take_from_bucket(&self, operator: &OperatorId) -> bool {
        let each_second = f64::from(self.requests_per_second);
        let burst = BURST_SECONDS * each_second;
        let now = Instant::now();
        let refilled = |bucket: &TokenBucket| {
            bucket.requests_left + (now - bucket.counted_at).as_secs_f64() * each_second
        };
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);

        // A full bucket needs no entry.
        buckets.retain(|_, bucket| refilled(bucket) < burst);
        let full = TokenBucket { requests_left: burst, counted_at: now };
        let bucket = buckets.entry(operator.clone()).or_insert(full);
        bucket.requests_left = refilled(bucket);
        bucket.counted_at = now;

        let is_allowed = bucket.requests_left >= 1.0;
        if is_allowed {
            bucket.requests_left -= 1.0;
        }
        is_allowed
    }
}

/// Whether the request is same-origin.
/// Browsers omit `Sec-Fetch-Site` over plain HTTP to another host.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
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

/// A header's value, unless it is missing or repeated.
fn single_header<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (Some(value), None) => value.to_str().ok(),
        _ => None,
    }
}

fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}
