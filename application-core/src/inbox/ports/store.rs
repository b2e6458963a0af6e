//! Applying events once: the consumer's side of a database.
//!
//! Invariant: an effect, its inbox row and what the handler appends are one transaction. A key is held while
//! its first stored record is in trouble; later records of that key are stored behind it, and no other waits.

use super::{FailedAttempt, Replay, ReplayReport};
use crate::Cause;
use crate::store::StoreError;
use crate::wire::{Captured, Content};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{
    AggregateIdentity, AggregateOrder, CausationId, CommandId, ConsumerId, ContractId,
    CorrelationId, EventId, PayloadVersion, SYSTEM_SCOPE, TenantId,
};
use domain_core::inbox::{Answer, Trouble};
use domain_core::instant::OccurredAt;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use std::fmt;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

/// A record as it lies in a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// Its place there.
    pub offset: i64,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// Its exact value if that is an envelope. A record in another wire format is packed: see [`Record::captured`].
    pub value: Vec<u8>,
    /// The headers that are looked at. All others are left behind.
    pub headers: Headers,
    /// When it was written, in milliseconds since 1970; not known of one that was stored under a hold.
    pub timestamp: Option<i64>,
}

/// The headers that a record may have, as text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers {
    /// The event's identity.
    pub id: Option<String>,
    /// The contract's name.
    pub contract_id: Option<String>,
    /// The version of the payload, in decimal.
    pub payload_version: Option<String>,
    /// The trace context of the append.
    pub traceparent: Option<String>,
    /// The vendors' part of it.
    pub tracestate: Option<String>,
}

impl Record {
    /// What is held together: the key, or the hash of one that no index would take. A record without a key stands for
    /// itself.
    pub fn scope(&self) -> Vec<u8> {
        match &self.key {
            None => format!("{}/{}", self.partition, self.offset).into_bytes(),
            Some(key) if key.len() > 256 => Sha256Digest::of(key).as_bytes().to_vec(),
            Some(key) => key.clone(),
        }
    }

    /// The tenant that a record's value names, or `system`. The value may be anything.
    pub fn tenant_of(value: &[u8]) -> String {
        let value = match Captured::unpack(value).map(|captured| captured.content) {
            None => value,
            Some(Content::Envelope(envelope)) => envelope,
            Some(_) => &[],
        };
        let document: Option<serde_json::Value> = serde_json::from_slice(value).ok();
        let tenant = document
            .as_ref()
            .and_then(|document| document.get("tenantId")?.as_str());
        let tenant = tenant.and_then(|tenant| TenantId::parse(tenant).ok());
        tenant.map_or_else(|| SYSTEM_SCOPE.to_owned(), |tenant| tenant.to_string())
    }
}

/// An event on its way to a handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The record that it came in.
    pub record: Record,
    /// The hash of its exact document.
    pub envelope_sha256: [u8; 32],
    /// Its identity.
    pub event_id: EventId,
    /// The contract's name.
    pub contract_id: ContractId,
    /// The version of its payload.
    pub payload_version: PayloadVersion,
    /// What it is about.
    pub aggregate: AggregateIdentity,
    /// Its place among the events of that aggregate.
    pub order: AggregateOrder,
    /// When it happened.
    pub occurred_at: OccurredAt,
    /// Groups the events of one workflow.
    pub correlation_id: CorrelationId,
    /// What caused it.
    pub causation_id: Option<CausationId>,
    /// Its tenant, where there are tenants.
    pub tenant_id: Option<TenantId>,
    /// Where the payload stands in the record's value, which is UTF-8.
    pub payload: Range<usize>,
}

impl Received {
    /// The payload, as its writer wrote it.
    pub fn payload(&self) -> &str {
        if self.payload.is_empty() && self.is_tombstone() {
            return "{}";
        }
        let payload = self.record.value.get(self.payload.clone());
        payload
            .and_then(|payload| std::str::from_utf8(payload).ok())
            .unwrap_or_default()
    }

    /// The event's tenant, or `system`.
    pub fn tenant_scope(&self) -> &str {
        self.tenant_id
            .as_ref()
            .map_or(SYSTEM_SCOPE, TenantId::as_str)
    }
}

/// What a consumer does with one event. It gets the open transaction that has the inbox row, and gives it
/// back to have it committed. An error, or a statement that failed on the way, undoes everything.
pub type Handler<Tx> =
    Arc<dyn Fn(Tx, Arc<Received>) -> BoxFuture<'static, Result<Tx, Cause>> + Send + Sync>;

/// Calls a handler. One that panics has failed.
///
/// # Errors
/// What the handler says.
pub async fn call_handler<Tx>(
    handler: &Handler<Tx>,
    tx: Tx,
    event: &Arc<Received>,
) -> Result<Tx, Cause> {
    let handled = async { handler(tx, Arc::clone(event)).await };
    let handled = AssertUnwindSafe(handled).catch_unwind().await;
    handled.unwrap_or_else(|_| Err("the handler panicked".into()))
}

/// What a handler says when nothing is wrong with the event, and what it needs is away. The event is tried until it
/// is back, and so are those behind it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Later(pub String);

/// Who consumes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Consumer {
    /// The name of the effect: its handler and what it is for, never a broker's group.
    pub id: ConsumerId,
    /// Counts the times that everything was to be applied anew; 0 is the first.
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

/// Why nothing was applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The store is not there, is frozen, or did not say whether it committed. Calling again tells.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The handler asks to be called again.
    #[error(transparent)]
    Later(Later),
    /// A record has to be stored behind a held one, and there is no room.
    #[error(
        "the limit of stored records is reached; retry or skip held records (`countersign inbox list`)"
    )]
    Full,
    /// One of the events cannot be applied. Which one shows when they are applied one by one.
    #[error(transparent)]
    Failed(Trouble),
}

/// What became of a record in trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Held {
    /// It is stored, and its key is held.
    Stored,
    /// There is no room; nothing changed.
    Full,
}

/// The database as one consumer sees it.
#[async_trait::async_trait]
pub trait Inbox: Send + Sync {
    /// Applies the beginning of these events, one at least, in their order and in one transaction; one answer
    /// each. Behind a held record of its key an event is stored instead. Calling again changes nothing.
    ///
    /// # Errors
    /// [`ApplyError`]; nothing was applied, unless the store's outcome is unknown.
    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError>;

    /// Applies one event. Unlike [`apply`](Self::apply), a failure carries the response of an external receiver.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    async fn attempt(&self, event: &Arc<Received>) -> Result<Answer, FailedAttempt> {
        Ok(self.apply(std::slice::from_ref(event)).await?[0])
    }

    /// Stores a record in trouble and so holds its key. One that is stored already gets the new reason.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn hold(&self, record: &Record, trouble: &Trouble) -> Result<Held, StoreError>;

    /// Stored records of a partition that may go on, some of them, in order.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError>;

    /// Forgets events that were applied longer ago than this, so many at most; returns how many. A record that was
    /// written before then is in trouble from now on, since nobody knows whether it was applied.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn forget(&self, older_than: Duration, most: u32) -> Result<u64, StoreError>;

    /// Notes, for the event's timeline, that a record is in the dead-letter topic. A wrapper MUST forward it.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn dead_lettered(&self, _record: &Record, _trouble: &Trouble) -> Result<(), StoreError> {
        Ok(())
    }

    /// The record of topic incarnations, if this store keeps one. A wrapper MUST forward it.
    fn topics(&self) -> Option<&dyn super::TopicStore> {
        None
    }

    /// What operators want to be counted of these topics.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn uncounted(&self, _topics: &[&str]) -> Result<Option<Replay>, StoreError> {
        Ok(None)
    }

    /// What operators want to be taken once more of these topics, and the inbox for its effects.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn replay(
        &self,
        _topics: &[&str],
    ) -> Result<Option<(Replay, Arc<dyn Inbox>)>, StoreError> {
        Ok(None)
    }

    /// Takes what the consumer says of a replay. The same again changes nothing.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn report(&self, _replay: &CommandId, _report: &ReplayReport) -> Result<(), StoreError> {
        Ok(())
    }
}
