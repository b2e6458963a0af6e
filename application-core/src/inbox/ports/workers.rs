//! The ports through which events reach *workers*: processes of a service that run a subscription's
//! handlers with only a database connection.
//!
//! Each attempt is *offered* as a *request*, which a worker claims.
//!
//! Invariant: only a worker records an event as applied, in its handler's transaction. A request
//! that is gone proves nothing without that record.

use super::handler::{ApplyError, AttemptInfo};
use super::record::Received;
use crate::store::StoreError;
use domain_core::inbox::Answer;
use std::sync::Arc;
use std::time::Duration;

/// The start of the reason why a contract's events wait. The contract follows it.
pub const NO_WORKER: &str = "no running worker has a handler for";

/// A subscription's workers.
pub trait Workers: Send + Sync {
    /// The contracts that they must handle. `*` stands for all.
    fn contracts(&self) -> &[String];

    /// The event as a worker gets it.
    fn request(&self, event: &Received, info: AttemptInfo) -> WorkerRequest;

    /// Reports that a worker has applied an event.
    fn applied(&self, event: &Received);
}

/// What a webhook request for an event would have, without the signature.
pub struct WorkerRequest {
    /// The headers, as a JSON object.
    pub headers: String,
    /// The envelope.
    pub body: Vec<u8>,
}

/// One consumer's requests. Every call MAY be repeated after an error.
#[async_trait::async_trait]
pub trait RequestStore: Send + Sync {
    /// Offers the events that are neither duplicates, erased nor blocked behind a stored record, and
    /// returns a result for each. An event that has a request already MUST keep it.
    async fn offer(
        &self,
        requests: &[(Arc<Received>, WorkerRequest)],
    ) -> Result<Vec<Offer>, StoreError>;

    /// Returns how each request has ended, or `None` if it is still open. A request that has ended
    /// is deleted, and its worker MUST be unable to commit. An offer expires unless this is called
    /// every second.
    async fn collect(
        &self,
        requests: &[(Arc<Received>, OpenRequest)],
    ) -> Result<Vec<Option<EndedRequest>>, StoreError>;

    /// Whether a worker has claimed the request.
    async fn is_claimed(&self, request: &OpenRequest) -> Result<bool, StoreError>;
}

/// A request that awaits a worker, or that a worker is handling.
#[derive(Debug, Clone)]
pub struct OpenRequest {
    /// Its identity.
    pub token: String,
    /// Whether the event is stored for a retry. Only another offer deletes that record.
    pub is_stored: bool,
}

/// The result of offering an event.
#[derive(Debug)]
pub enum Offer {
    /// The event has a request.
    Open(OpenRequest),
    /// No running worker has a handler for its contract, so it has none.
    NoWorker,
    /// The event needs no worker, or cannot be given to one.
    Ended(Result<Answer, ApplyError>),
    /// The event must be offered again.
    Again,
}

/// A request that is no longer open.
pub struct EndedRequest {
    /// How it has ended.
    pub end: RequestEnd,
    /// The time from its claim to its result, if it had both.
    pub handler_time: Option<Duration>,
}

/// How a request has ended.
#[derive(Clone, PartialEq, Eq)]
pub enum RequestEnd {
    /// A worker has applied the event.
    Applied,
    /// The request no longer exists, and another offer must tell whether the event was applied.
    Gone,
    /// The handler has failed.
    Failed {
        /// Whether a retry is pointless.
        is_permanent: bool,
        /// The handler's error. It may quote the payload, so it MUST NOT be logged.
        error: String,
    },
    /// The handler has given the event up. Its reason may quote the payload, so it MUST NOT be
    /// logged.
    Rejected(String),
    /// The handler has asked for the event again after so long.
    Postponed(Duration),
    /// The handler has exceeded its time limit.
    TimedOut,
    /// The worker has shown no sign of life, and is taken to be dead.
    Lapsed,
    /// No worker had claimed it, and none is running any more.
    NoWorker,
}
