//! The port through which a program calls the operator API.
//!
//! Invariant: an action whose outcome is unknown is retried with the same idempotency key.

use crate::wire::Problem;
use application_core::Cause;
use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Attempts for an action whose outcome stays unknown.
const MAX_ATTEMPTS: u32 = 3;

/// Sends requests to the operator API, over HTTP or within this process.
///
/// Callers use `get` and `post` on `dyn Client`.
#[async_trait]
pub trait Client: Send + Sync {
    /// Sends one request, without retrying, and returns the body of a successful response.
    ///
    /// # Errors
    /// MUST return [`CallError::Refused`] for a problem response, and an error for which
    /// [`CallError::is_unknown`] holds if the request may have been executed.
    async fn send(&self, request: Request<'_>) -> Result<Value, CallError>;

    /// Whether both the profile and the database are for development, so that a command may omit
    /// its reference, reason and approval.
    async fn is_development(&self) -> bool {
        false
    }
}

/// A request. Its path starts with [`crate::BASE`] and may have a query string.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    /// A read.
    Get {
        /// The path.
        path: &'a str,
    },
    /// An action.
    Post {
        /// The path.
        path: &'a str,
        /// The `Idempotency-Key` header.
        key: &'a str,
        /// The JSON body.
        body: &'a [u8],
    },
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The server rejected the request.
    #[error("{0}")]
    Refused(Box<Problem>),
    /// The server sent no response.
    #[error("no response from {server}; check the URL and that `countersign serve` is running")]
    Away {
        /// The server's URL.
        server: String,
        /// The transport error.
        #[source]
        source: Cause,
    },
    /// The response, with this status, did not come from the operator API.
    #[error(
        "unexpected response with HTTP status {0}; check that the URL points to a Countersign operator endpoint and that any proxy can reach it"
    )]
    NotUnderstood(u16),
    /// The URL would send the token to another host unencrypted.
    #[error(
        "refusing to send the token to {0} unencrypted; use https (http is allowed only for loopback addresses)"
    )]
    Open(String),
    /// The URL or a header is malformed.
    #[error(
        "cannot build a request for {0}; check that the URL looks like https://HOST:PORT and that the token and idempotency key are printable ASCII"
    )]
    Address(String),
}

impl CallError {
    /// Whether the action may have been executed despite the error, as after a timeout or a
    /// proxy's 502.
    pub fn is_unknown(&self) -> bool {
        match self {
            Self::Refused(problem) => problem.code == "OUTCOME_UNKNOWN",
            Self::Away { .. } => true,
            Self::NotUnderstood(status) => *status >= 500,
            Self::Open(_) | Self::Address(_) => false,
        }
    }
}

impl dyn Client + '_ {
    /// Reads a resource.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        let body = self.send(Request::Get { path }).await?;
        serde_json::from_value(body).map_err(|_| CallError::NotUnderstood(200))
    }

    /// Executes an action at most once per `key`, making up to three attempts while its outcome is
    /// unknown.
    pub async fn post(
        &self,
        path: &str,
        key: &str,
        request: &impl Serialize,
    ) -> Result<Value, CallError> {
        let body = &serde_json::to_vec(request).expect("a request serializes to JSON");
        let mut attempt = 1;
        loop {
            let result = self.send(Request::Post { path, key, body }).await;
            if attempt == MAX_ATTEMPTS || !result.as_ref().is_err_and(CallError::is_unknown) {
                return result;
            }
            attempt += 1;
        }
    }
}
