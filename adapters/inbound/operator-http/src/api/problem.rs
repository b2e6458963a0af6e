//! Error responses (RFC 9457), each with a stable code.
//!
//! Invariant: an error repeats no submitted value and reveals no internals of the store or its
//! driver. An object that the principal may not see is indistinguishable from one that does not
//! exist.

use application_core::history::ports::verification::VerificationRequest;
use application_core::operator::Denial;
use application_core::operator::ports::Refusal;
use application_core::store::{RECEIPTS_ONLY, StoreError};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use domain_core::bulk::BulkStep;
use domain_core::delivery::{Disposition, State};
use domain_core::identity::IdentityError;
use domain_core::severity::code;
use library_operator_api::timestamp;
use library_operator_api::wire::{Current, Problem};
use shared_contract::findings::Findings;

/// Declares the error codes, each with its HTTP status and default message.
macro_rules! codes {
    ($($name:ident = $status:ident, $about:literal;)+) => {
        /// A stable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "the code itself")]
        pub enum Code { $(#[doc = $about] $name,)+ }

        impl Code {
            /// Every code.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// The stable name.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }

            /// The HTTP status.
            pub fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)+ }
            }

            /// The default message: what went wrong and what to do.
            pub fn about(self) -> &'static str {
                match self { $(Self::$name => $about,)+ }
            }
        }
    };
}

codes! {
    INVALID_REQUEST = BAD_REQUEST, "The request is invalid. Correct the listed fields and send it again.";
    NO_TOKEN = UNAUTHORIZED, "The bearer token is missing, invalid or expired, or grants none of the roles in the profile. Get a new token from your identity provider.";
    MISSING_PERMISSION = FORBIDDEN, "Your roles lack a permission that this request needs. Ask for a role that grants it.";
    BEYOND_ROLE = FORBIDDEN, "The request affects destinations or tenants outside your roles. Narrow it, or ask an operator with unrestricted roles.";
    NOT_FOUND = NOT_FOUND, "The object does not exist, or your roles do not allow you to see it. Check its id and your roles.";
    NO_SUCH_METHOD = METHOD_NOT_ALLOWED, "This route does not support the HTTP method. Use GET to read and POST for actions.";
    TOO_SLOW = REQUEST_TIMEOUT, "The request body did not arrive within 10 seconds. Nothing was changed; send the request again.";
    NO_SUCH_STEP = CONFLICT, "The action is not allowed in the current state of the event, bulk action or replay. Check its state and choose another action.";
    IN_FLIGHT = CONFLICT, "A delivery attempt is in flight for the affected events. Nothing was changed; retry when it has finished.";
    HORIZON_PASSED = CONFLICT, "The event is past its contract's requeue horizon and cannot be sent again. Skip it, or compensate it with a new event.";
    UNCHANGED = CONFLICT, "Nothing was changed: the requested state is already in effect, or nothing is left to do.";
    NOT_DRAINED = CONFLICT, "The epoch can change only while the outbox is frozen and drained. Freeze it with `countersign outbox freeze`, resolve all failed events, and wait until no event is pending. An erasure is applied only once its events are delivered, or with `--discard-undelivered`.";
    CHANGED = PRECONDITION_FAILED, "The event, held record or epoch has changed since you read it. Nothing was changed by this request; review the current state before you retry.";
    TOO_LARGE = PAYLOAD_TOO_LARGE, "The request body exceeds the limit of 64 KiB (1 MiB for a session message). Send a smaller request.";
    NOT_JSON = UNSUPPORTED_MEDIA_TYPE, "The request body must be uncompressed JSON. Set `Content-Type: application/json` and omit `Content-Encoding`.";
    KEY_REUSED = UNPROCESSABLE_ENTITY, "The `Idempotency-Key` (`--key`) was already used for a different request. Use a new key.";
    NO_APPROVAL = UNPROCESSABLE_ENTITY, "A destructive action, or a requeue of an unverified event past its requeue horizon, needs an approval (`--approval`). A destructive bulk action, a republish past the requeue horizon, or a replay that reprocesses events, must first be approved by a second person.";
    NO_COMPENSATION = UNPROCESSABLE_ENTITY, "The replacement event does not exist in this outbox, is invalid or has failed, has another tenant, or its `causation_id` is not the failed event's id. Append a valid replacement with that tenant and `causation_id`, and pass its id. For many invalid payloads, use `countersign bulk compensate`.";
    KEY_MISSING = PRECONDITION_REQUIRED, "The `Idempotency-Key` header is missing, repeated or malformed. Send it once, with 1 to 128 characters from `[A-Za-z0-9._:-]`, such as a UUID.";
    TOO_MANY = TOO_MANY_REQUESTS, "The rate limit (50 requests per second per principal) or the limit of 64 session streams was exceeded. Retry after a second.";
    STORE_REFUSED = INTERNAL_SERVER_ERROR, "The database rejected the request, which indicates a bug or corrupt data. Search the server's log for STORE_REFUSED and the request id.";
    NOT_SET_UP = INTERNAL_SERVER_ERROR, "The database is not set up for operators. Run `countersign migrate` as its owner, and set `operators.database` in the profile to a user with the role `countersign_operator`.";
    STORE_AWAY = SERVICE_UNAVAILABLE, "The database is unavailable or rejected the login; the log has the cause. Nothing was changed. Check it with `countersign preflight`, then retry.";
    BUSY = SERVICE_UNAVAILABLE, "Timed out waiting for open transactions that have appended events. Nothing was changed; retry, or end the long-running transactions.";
    OUTCOME_UNKNOWN = GATEWAY_TIMEOUT, "The action may or may not have been applied. Repeat the request with the same `Idempotency-Key` (`--key`); it is applied at most once.";
}

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The response body.
    pub problem: Box<Problem>,
    /// The `Retry-After` header, in seconds.
    pub retry_after: Option<u64>,
}

impl From<Code> for ApiError {
    fn from(code: Code) -> Self {
        let problem = Problem {
            title: code.status().canonical_reason().unwrap_or_default().to_owned(),
            status: code.status().as_u16(),
            code: code.as_str().to_owned(),
            detail: code.about().to_owned(),
            ..Problem::default()
        };

        let retry_after = match code {
            Code::TOO_MANY
            | Code::STORE_AWAY
            | Code::BUSY
            | Code::OUTCOME_UNKNOWN
            | Code::IN_FLIGHT => Some(1),
            _ => None,
        };
        Self { problem: Box::new(problem), retry_after }
    }
}

impl From<Findings> for ApiError {
    fn from(findings: Findings) -> Self {
        let mut error = Self::from(Code::INVALID_REQUEST);
        error.problem.errors = findings.0;
        error
    }
}

impl From<IdentityError> for ApiError {
    fn from(error: IdentityError) -> Self {
        Findings::from(error.to_string()).into()
    }
}

impl From<Denial> for ApiError {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Unknown => Code::NOT_FOUND.into(),
            Denial::Missing(permission) => {
                let mut error = Self::from(Code::MISSING_PERMISSION);
                error.problem.permission = Some(permission.as_str().to_owned());
                error
            }
            Denial::Beyond => Code::BEYOND_ROLE.into(),
            Denial::Refused(refusal) => refusal.into(),
            Denial::Store(error) => error.into(),
        }
    }
}

/// A *refusal* is the store's rejection of an operator action. Where it depends on the object's
/// state, the response includes that state.
impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let code = match &refusal {
            Refusal::Conflict => Code::KEY_REUSED,
            Refusal::NoEvent | Refusal::NoDestination | Refusal::NotHeld => Code::NOT_FOUND,
            Refusal::Changed(_) | Refusal::HeldAgain(_) | Refusal::Epoch(_) => Code::CHANGED,
            Refusal::State(_) | Refusal::Bulk(_) | Refusal::Uncounted => Code::NO_SUCH_STEP,
            Refusal::InFlight(_) => Code::IN_FLIGHT,
            Refusal::HorizonPassed => Code::HORIZON_PASSED,
            Refusal::NoCompensation => Code::NO_COMPENSATION,
            Refusal::NoApproval => Code::NO_APPROVAL,
            Refusal::Unchanged => Code::UNCHANGED,
            Refusal::NotDrained => Code::NOT_DRAINED,
            Refusal::Busy => Code::BUSY,
        };
        let mut error = Self::from(code);
        if let Some(detail) = detail(&refusal) {
            error.problem.detail = detail;
        }

        error.problem.current = match refusal {
            Refusal::Changed(status) => Some(status.into()),
            Refusal::HeldAgain(version) => {
                Some(Current { row_version: Some(version), ..Current::default() })
            }
            Refusal::State(state) => Some(Current::in_state(state.as_str())),
            Refusal::Bulk(Some(state)) => Some(Current::in_state(state.as_str())),
            Refusal::InFlight(until) => Some(Current {
                in_flight_until: Some(timestamp::format(until)),
                ..Current::default()
            }),
            Refusal::Epoch(epoch) => {
                Some(Current { epoch: Some(epoch.number), ..Current::default() })
            }
            _ => None,
        };
        error
    }
}

/// A message that is more specific than the code's default.
fn detail(refusal: &Refusal) -> Option<String> {
    Some(match refusal {
        Refusal::NoDestination => "The destination does not exist. \
             Check its name, and that `countersign contracts publish` has run."
            .to_owned(),
        Refusal::Changed(_) => changed("event"),
        Refusal::HeldAgain(_) => changed("held record"),
        Refusal::Epoch(_) => changed("epoch"),
        Refusal::State(State::LegacyRecordedUnverified) => {
            "The action is not allowed for an event in LEGACY_RECORDED_UNVERIFIED; \
             accept it, or requeue it once the publication authority is POLLING_V2."
                .to_owned()
        }
        Refusal::State(state) => {
            let allowed = Disposition::ALL.iter().filter(|action| state.after(**action).is_some());
            format!("The action is not allowed for an event in {state}. {}", alternatives(allowed))
        }
        Refusal::Bulk(Some(state)) => {
            let allowed = BulkStep::ALL.iter().filter(|step| state.after(**step).is_some());
            format!(
                "The step is not allowed for a bulk action or replay that is {state}. {}",
                alternatives(allowed)
            )
        }
        Refusal::Bulk(None) => "No bulk action or replay has this id. \
             Find it with `countersign bulk list` or `countersign replay list`."
            .to_owned(),
        Refusal::Uncounted => "The consumer has not counted the replay's records yet. \
                               Check that it is running, then retry."
            .to_owned(),
        _ => return None,
    })
}

fn changed(object: &str) -> String {
    format!(
        "The action was not applied, because the {object} has changed since you read it. Review its current state before you retry."
    )
}

fn alternatives(allowed: impl Iterator<Item = impl ToString>) -> String {
    let allowed: Vec<_> = allowed.map(|action| action.to_string()).collect();
    if allowed.is_empty() {
        "No action is possible in this state.".to_owned()
    } else {
        format!("This state allows: {}.", allowed.join(", "))
    }
}

/// Makes a generic `NOT_FOUND` name the kind of object that the route addresses.
pub(crate) async fn name_missing_object(request: Request, next: Next) -> Response {
    let objects = [
        ("/outbox/", "event"),
        ("/scheduled/", "scheduled event"),
        ("/bulk/", "bulk action"),
        ("/inbox/", "held record"),
        ("/replays/", "replay"),
        ("/erasures/", "erasure"),
        ("/verifications/", "verification"),
        ("/subscriptions/", "subscription"),
        ("/handovers/", "destination"),
    ];

    let path = request.uri().path().strip_prefix(super::BASE).unwrap_or_default();
    let object = objects.iter().find(|(prefix, _)| path.starts_with(prefix));
    let mut response = next.run(request).await;
    if let Some(error) = response.extensions_mut().get_mut::<ApiError>()
        && error.problem.detail == Code::NOT_FOUND.about()
        && let Some((_, object)) = object
    {
        error.problem.detail = error.problem.detail.replacen("object", object, 1);
    }
    response
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(cause)
                if cause.is::<application_core::debezium::cutover::Conflict>() =>
            {
                Self::detailed(Code::NO_SUCH_STEP, format!("Nothing was changed: {cause}."))
            }
            StoreError::Unavailable(cause) if cause.is::<application_core::store::LockWait>() => {
                Self::detailed(Code::STORE_AWAY, format!("Nothing was changed: {cause}."))
            }
            StoreError::Unavailable(cause) => {
                // The response hides the cause, such as a rejected password, so the log must show
                // it.
                tracing::warn!(
                    code = code::STORE_AWAY,
                    error = application_core::error_chain(&*cause),
                    "an operator request could not use the database"
                );
                Code::STORE_AWAY.into()
            }
            StoreError::OutcomeUnknown(_) => Code::OUTCOME_UNKNOWN.into(),
            StoreError::Refused { what, .. } if what == RECEIPTS_ONLY => {
                Self::detailed(Code::NOT_SET_UP, what)
            }
            StoreError::Refused { what, .. } if what == VerificationRequest::NO_TOPIC => {
                Self::detailed(Code::INVALID_REQUEST, what)
            }
            StoreError::Refused { what, unready } => {
                tracing::error!(
                    code = code::STORE_REFUSED,
                    error = what,
                    "the database rejected an operator request"
                );
                if unready { Code::NOT_SET_UP.into() } else { Code::STORE_REFUSED.into() }
            }
        }
    }
}

impl ApiError {
    /// An `INVALID_REQUEST` with one validation error, which starts with the offending field.
    pub(crate) fn invalid(error: impl Into<String>) -> Self {
        Findings::from(error.into()).into()
    }

    /// An error with a more specific message than its code's default.
    pub(crate) fn detailed(code: Code, detail: String) -> Self {
        let mut error = Self::from(code);
        error.problem.detail = detail;
        error
    }

    /// Builds the HTTP response.
    pub(crate) fn render(self) -> Response {
        let status = StatusCode::from_u16(self.problem.status).unwrap_or_default();
        let content_type = [(CONTENT_TYPE, "application/problem+json")];
        let retry_after = self.retry_after.map(|seconds| [(RETRY_AFTER, seconds.to_string())]);
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        (status, retry_after, challenge, content_type, Json(self.problem)).into_response()
    }
}

impl IntoResponse for ApiError {
    /// Defers rendering to the middleware that knows the request id.
    fn into_response(self) -> Response {
        Extension(self).into_response()
    }
}
