//! The interfaces through which the executor reaches NATS, its store, schemas and evidence. Times
//! are milliseconds since 1970-01-01T00:00:00Z.

use super::definition::Consumer;
use application_core::Cause;
use application_core::store::StoreError;
use async_trait::async_trait;
use serde_json::Value;
use std::time::Duration;

/// A NATS connection. Every call except [`Subscription::next`] MUST return in bounded time.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Publishes the messages concurrently, and returns one outcome for each, in the same order.
    async fn publish(&self, messages: &[Outgoing]) -> Vec<Published>;

    /// Sends one Core request and waits for its first response.
    async fn request(&self, subject: &str, payload: &[u8], timeout: Duration) -> Response;

    /// Starts receiving. A Core subscription MUST be registered with the server before any later
    /// publication on this transport.
    async fn subscribe(&self, source: &Source) -> Result<Box<dyn Subscription>, Cause>;

    /// Whether every message of the consumer that the stream stored at or before `time_ms` is
    /// acknowledged. It MAY answer `false` when unsure.
    async fn is_drained(&self, consumer: &Consumer, time_ms: u64) -> Result<bool, Cause>;

    /// For each consumer, whether a client is pulling from it. A missing consumer is `false`; an
    /// unreachable server MUST be an error.
    async fn are_pulling(&self, consumers: &[Consumer]) -> Result<Vec<bool>, Cause>;

    /// Whether a message could be sent now. If not, unrepeatable steps are left to other executors.
    fn is_available(&self) -> bool {
        true
    }

    /// A number that changes with every reconnection, before the new connection answers a call.
    /// Peers then get a whole lease to reconnect too.
    fn connections(&self) -> u64 {
        0
    }

    /// Whether the stream refuses messages for lack of room. It MUST answer `false` when unsure.
    async fn is_full(&self, _stream: &str) -> bool {
        false
    }

    /// Checks a message against the server's size limit, if that is known.
    fn check_size(&self, _message: &Outgoing) -> Result<(), MessageTooLarge> {
        Ok(())
    }

    /// Access to stored messages. Without it, a result that its consumer loses does not count.
    fn history(&self) -> Option<&dyn History> {
        None
    }
}

/// Reads a stream without a consumer.
#[async_trait]
pub trait History: Send + Sync {
    /// Returns a page of the messages that match `filter` and were stored from the first to the
    /// last millisecond of `span`. `next` comes from the previous page. It MUST return in bounded
    /// time.
    async fn read(
        &self,
        stream: &str,
        filter: &str,
        span: (u64, u64),
        next: Option<u64>,
    ) -> Result<Page, Cause>;
}

/// The result of [`History::read`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The messages, oldest first.
    pub messages: Vec<Incoming>,
    /// The stream sequence at which the next page starts; `None` on the last page.
    pub next: Option<u64>,
}

/// A stream of received messages. After an error, the executor drops it and subscribes again.
#[async_trait]
pub trait Subscription: Send {
    /// Waits for a message, then returns it with those that have already arrived, up to `limit`.
    /// It MAY return an empty batch after waiting. It is cancelled only at shutdown.
    async fn next(&mut self, limit: usize) -> Result<Vec<Incoming>, Cause>;

    /// Settles the last batch, with one disposition for each message. Core NATS ignores this.
    async fn settle(&mut self, dispositions: &[Disposition]) -> Result<(), Cause>;
}

/// A message to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The subject.
    pub subject: String,
    /// JSON text.
    pub payload: String,
    /// The `Nats-Msg-Id`, for JetStream only.
    pub message_id: String,
    /// The stream that must store the message; `None` for Core NATS.
    pub stream: Option<String>,
}

/// A message exceeds the server's limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the message has {size} bytes with its headers, above the server's max_payload of {limit}; \
     pass a reference to the data, or raise max_payload"
)]
pub struct MessageTooLarge {
    /// The message's size in bytes, with its headers.
    pub size: usize,
    /// The server's `max_payload`.
    pub limit: usize,
}

/// The outcome of a publication. Reasons contain no payloads or secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Published {
    /// The stream has the message, possibly from an earlier call. For Core NATS: it was flushed.
    Acknowledged,
    /// This call certainly did not deliver or store the message.
    Refused(String),
    /// The message may or may not have been delivered or stored.
    Unknown(String),
}

/// The outcome of a request. Reasons contain no payloads or secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The payload of the first response.
    Received(Vec<u8>),
    /// No responder received the request, or the first one answered with an error.
    Refused(String),
    /// A responder may have received the request, and no response arrived in time.
    Unknown(String),
}

/// Where messages are received from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A Core subscription with this filter, outside any queue group.
    Core(String),
    /// An existing durable pull consumer, which several executors may share.
    Consumer(Consumer),
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incoming {
    /// The subject.
    pub subject: String,
    /// The payload, not yet validated.
    pub payload: Vec<u8>,
    /// When the stream stored it, by the server's clock; `None` for Core NATS.
    pub stored_ms: Option<u64>,
}

/// How a received message is settled with the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    /// Acknowledge it.
    Acknowledge,
    /// Have it delivered again after this delay.
    Redeliver(Duration),
}

/// The schemas of a contract.
pub trait Schemas: Send + Sync {
    /// Validates a value.
    fn validate(&self, schema: &str, value: &Value) -> Result<(), Violation>;
}

/// Why a value does not match a schema. It does not contain the value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{rule}", if pointer.is_empty() { String::new() } else { format!("at {pointer}: ") })]
pub struct Violation {
    /// The location as a JSON Pointer, which is empty for the whole value.
    pub pointer: String,
    /// The rule that the value breaks.
    pub rule: String,
}

impl Violation {
    /// A violation by the value as a whole.
    pub fn at_root(rule: String) -> Self {
        Self { pointer: String::new(), rule }
    }
}

/// Verified evidence of the deployment's NATS permissions. Both methods are called for every
/// message, so they MUST be fast.
pub trait Evidence: Send + Sync {
    /// Checks that only `peer` can publish to its subjects of the channel.
    fn publisher_identity(&self, channel: &str, peer: &str, now_ms: u64) -> Result<(), NoEvidence>;

    /// Checks that only permitted responders can answer the `requestReply` operation.
    fn request_reply(&self, operation: &str, now_ms: u64) -> Result<(), NoEvidence>;
}

/// Why no evidence is in force.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoEvidence {
    /// None is configured.
    #[error(
        "there is no evidence of the NATS account's permissions; \
         set nats.evidence and nats.evidence-keys"
    )]
    Missing,
    /// It expired at this time, as its document writes it.
    #[error("the NATS evidence expired at {0}; sign a new document")]
    Expired(String),
    /// It cannot be read or verified, for this reason.
    #[error("{0}")]
    Invalid(String),
}

/// Stores each operation as one row and a log of entries, one for each revision. All methods are
/// linearizable. A commit writes only what changed, so its cost does not grow with the audience.
#[async_trait]
pub trait InteractionStore: Send + Sync {
    /// Reads the operation's revision and its entries after revision `after`, from one snapshot.
    async fn load(&self, id: &str, after: u64) -> Result<Loaded, StoreError>;

    /// Updates the row and appends the entry in one transaction, if the revision is as expected.
    async fn commit(&self, commit: &Commit) -> Result<Committed, StoreError>;

    /// Returns up to `limit` operations of this contract that are due, earliest first, and
    /// postpones each by `postpone_ms` from now without changing its revision.
    async fn take_due(
        &self,
        closure_digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>, StoreError>;

    /// Lists operations, newest first and then by descending id, except those with an empty name.
    async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, StoreError>;

    /// Deletes up to `limit` operations that have nothing due and were last changed at least
    /// `age_ms` ago. Returns their number.
    async fn purge(&self, age_ms: u64, limit: u32) -> Result<u64, StoreError>;
}

/// The result of [`InteractionStore::load`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The store's clock.
    pub now_ms: u64,
    /// The current revision; 0 if the operation does not exist.
    pub revision: u64,
    /// The requested entries, oldest first.
    pub entries: Vec<String>,
}

/// One change to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The new row.
    pub summary: Summary,
    /// The revision that the change is based on; 0 creates the operation.
    pub expected: u64,
    /// The id derived from the idempotency key. No two operations have the same one.
    pub invocation: String,
    /// The entry of revision `expected + 1`: JSON text that the store does not interpret.
    pub entry: String,
    /// Whether the entry holds the whole state, so that the earlier ones are deleted.
    pub snapshot: bool,
}

/// The outcome of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// The change is stored.
    Saved,
    /// Nothing changed: the revision differs, or another operation has the same invocation.
    Conflict,
}

/// An operation's row.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The operation id.
    pub id: String,
    /// The interaction, pipeline or sending operation. Empty while the row only holds results that
    /// arrived before their operation started.
    pub name: String,
    /// See [`Contract::closure_digest`](super::definition::Contract::closure_digest).
    pub closure_digest: String,
    /// `RUNNING`, or the outcome.
    pub state: String,
    /// The time of admission.
    pub created_ms: u64,
    /// The time of the last change.
    pub updated_ms: u64,
    /// When an executor next has work to do; `None` once the operation is settled.
    pub due_ms: Option<u64>,
}

/// Selects a page of operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// Only operations in this state.
    pub state: Option<String>,
    /// Only operations that are not settled.
    pub unsettled: bool,
    /// Only operations after the one with this `created_ms` and id.
    pub after: Option<(u64, String)>,
    /// The page size.
    pub limit: u32,
}
