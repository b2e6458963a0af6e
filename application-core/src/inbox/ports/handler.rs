//! The application's side of the inbox: the code that receives events, and the ways in which it can
//! fail.

use super::record::Received;
use crate::Cause;
use crate::store::StoreError;
use domain_core::identity::ConsumerId;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::FailureKind;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

/// The identity under which the inbox deduplicates: each event is applied once per `Consumer`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Consumer {
    /// The subscription's name. It is independent of the Kafka consumer group.
    pub id: ConsumerId,
    /// 0 for live consumption. A replay that reprocesses applied events runs under a new, higher
    /// generation.
    pub effect_generation: i64,
}

impl fmt::Display for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.effect_generation {
            0 => write!(f, "{}", self.id),
            generation => write!(f, "{}@{generation}", self.id),
        }
    }
}

/// Applies one event. A handler receives the open transaction that contains the event's inbox row,
/// and returns it to be committed. An error rolls the transaction back, and so does a failed
/// statement that the handler ignored. If the handler rolls the transaction back and still
/// succeeds, its event is held.
pub type Handler<Tx> =
    Arc<dyn Fn(Tx, Arc<Received>) -> BoxFuture<'static, Result<Tx, Cause>> + Send + Sync>;

/// Calls a handler and converts a panic into an error.
///
/// # Errors
/// The handler's error or panic.
pub async fn call_handler<Tx>(
    handler: &Handler<Tx>,
    tx: Tx,
    event: &Arc<Received>,
) -> Result<Tx, Cause> {
    let handled = async { handler(tx, Arc::clone(event)).await };
    let handled = AssertUnwindSafe(handled).catch_unwind().await;
    handled.unwrap_or_else(|_| Err("the handler panicked".into()))
}

/// A handler's "retry later" error: the event is valid, but a dependency is unavailable. The event
/// is retried with backoff, and later events of its key wait for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Later(pub String);

/// The source of every [`Later`].
/// A boxed `anyhow` error hides the type of the error inside it, but not its source.
#[derive(Debug, thiserror::Error)]
#[error("temporary failure")]
struct LaterMarker;

impl Later {
    /// Finds a `Later` in an error or among its causes.
    #[doc(hidden)]
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        let mut causes = crate::causes(error);
        let later = causes.find(|cause| cause.source().is_some_and(|it| it.is::<LaterMarker>()));
        later.map(|later| Self(later.to_string()))
    }
}

impl fmt::Display for Later {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Later {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&LaterMarker)
    }
}

/// What a receiver is told about one attempt, besides its event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptInfo {
    /// One more than the failures that count against the event.
    pub number: u32,
    /// The record's timestamp in milliseconds since the Unix epoch, by which the receiver's inbox
    /// refuses an event that is older than its receipts. `None` after an operator's retry of a held
    /// record.
    pub record_time: Option<i64>,
}

impl AttemptInfo {
    /// The first attempt of a fetched event.
    pub fn first(event: &Received) -> Self {
        Self { number: 1, record_time: event.record.timestamp }
    }
}

/// A receiver of events whose effects are outside the inbox's transaction.
#[async_trait::async_trait]
pub trait Webhook: Send + Sync {
    /// Delivers one event within a bounded time.
    ///
    /// # Errors
    /// [`ApplyError::Failed`] if the event was rejected, otherwise [`ApplyError::Later`].
    /// It MAY have been processed.
    async fn send(&self, event: &Received, info: AttemptInfo) -> Result<(), FailedAttempt>;
}

/// Why a batch was not applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The database is unavailable, appends are frozen, or the commit's outcome is unknown.
    /// A retry is safe.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A handler's dependency is unavailable.
    #[error(transparent)]
    Later(Later),
    /// A record must be stored behind a held record, but its partition has reached the limit of
    /// stored records.
    #[error(
        "the limit of stored records is reached; retry or skip held records (`countersign inbox list`)"
    )]
    Full,
    /// The batch contains a poison message. Applying the events one at a time identifies it.
    #[error(transparent)]
    Failed(Trouble),
}

/// Why one event was not applied.
#[derive(Debug)]
pub struct FailedAttempt {
    /// The cause, free of payloads.
    pub error: ApplyError,
    /// The receiver's response, if there was one.
    pub response: Option<Response>,
}

/// An unsuccessful response.
#[derive(Clone)]
pub struct Response {
    /// The HTTP status, or [`Self::WORKER`].
    pub status: u16,
    /// How the retry scheduler treats this response.
    pub kind: FailureKind,
    /// The start of the body, without NUL. It may quote the payload, so it MUST NOT be logged.
    pub excerpt: String,
}

impl<E: Into<ApplyError>> From<E> for FailedAttempt {
    fn from(error: E) -> Self {
        Self { error: error.into(), response: None }
    }
}

impl FailedAttempt {
    /// Why the event was not attempted, if nobody was there to receive it.
    pub(crate) fn unattended(&self) -> Option<&str> {
        match (&self.error, &self.response) {
            (ApplyError::Later(Later(cause)), Some(response)) => {
                (response.kind == FailureKind::Unattended).then_some(cause)
            }
            _ => None,
        }
    }
}

impl Response {
    /// The status of a failure that a worker has reported. Its excerpt is the handler's error.
    pub const WORKER: u16 = 0;
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Response").field("status", &self.status).finish_non_exhaustive()
    }
}
