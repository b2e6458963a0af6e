//! A consumed record, and the event that is decoded from it.

use crate::wire::{Captured, Content};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{
    AggregateIdentity, AggregateOrder, CausationId, ContractId, CorrelationId, EventId,
    PayloadVersion, SYSTEM_SCOPE, TenantId,
};
use domain_core::instant::OccurredAt;
use std::ops::Range;
use std::sync::Arc;

/// The longest record key that the inbox indexes as it is.
const MAX_INDEXED_KEY_BYTES: usize = 256;

/// A record that was fetched from a topic, or read back from the inbox's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The offset. It is negative for a stored record whose topic has been replaced.
    pub offset: i64,
    /// The record key.
    pub key: Option<Vec<u8>>,
    /// The exact record value if it is an envelope.
    /// A record in another wire format is packed: see [`Record::captured`].
    pub value: Vec<u8>,
    /// The headers that the inbox uses. Other headers are dropped.
    pub headers: Headers,
    /// The record timestamp in milliseconds since the Unix epoch; `None` for a stored record.
    pub timestamp: Option<i64>,
}

/// The record headers that identify and trace an event, as text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers {
    /// The event id.
    pub id: Option<String>,
    /// The contract id.
    pub contract_id: Option<String>,
    /// The payload version, in decimal.
    pub payload_version: Option<String>,
    /// The W3C `traceparent` of the transaction that appended the event.
    pub traceparent: Option<String>,
    /// The W3C `tracestate` of that transaction.
    pub tracestate: Option<String>,
}

impl Record {
    /// The ordering key: records that share it are applied in order. It is the record key, or its
    /// SHA-256 if the key is too long to index. A record without a key gets `PARTITION/OFFSET`, so
    /// it blocks no other record.
    pub fn scope(&self) -> Vec<u8> {
        match &self.key {
            None => format!("{}/{}", self.partition, self.offset).into_bytes(),
            Some(key) if key.len() > MAX_INDEXED_KEY_BYTES => {
                Sha256Digest::of(key).as_bytes().to_vec()
            }
            Some(key) => key.clone(),
        }
    }

    /// About how many bytes the record takes in memory, with the event that is decoded from it.
    #[doc(hidden)]
    pub fn memory(&self) -> usize {
        /// The structs, the event's identifiers and the entries in queues.
        const OVERHEAD: usize = 768;
        let Headers { id, contract_id, payload_version, traceparent, tracestate } = &self.headers;
        let headers =
            [id, contract_id, payload_version, traceparent, tracestate].into_iter().flatten();
        OVERHEAD
            + self.key.as_ref().map_or(0, Vec::len)
            + self.value.capacity()
            + headers.map(String::len).sum::<usize>()
    }

    /// The tenant id in a record value, or `system` if the value has none or is malformed.
    pub fn tenant_of(value: &[u8]) -> String {
        let value = match Captured::unpack(value).map(|captured| captured.content) {
            None => value,
            Some(Content::Envelope(envelope)) => envelope,
            Some(_) => &[],
        };
        let document: Option<serde_json::Value> = serde_json::from_slice(value).ok();
        let tenant = document.as_ref().and_then(|document| document.get("tenantId")?.as_str());
        let tenant = tenant.and_then(|tenant| TenantId::parse(tenant).ok());
        tenant.map_or_else(|| SYSTEM_SCOPE.to_owned(), |tenant| tenant.to_string())
    }
}

/// A decoded and validated event, as a handler receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The record that carried the event.
    pub record: Record,
    /// The SHA-256 of the envelope. It tells a duplicate from another event with the same id.
    pub envelope_sha256: [u8; 32],
    /// The event id, by which the inbox deduplicates.
    pub event_id: EventId,
    /// The contract id.
    pub contract_id: ContractId,
    /// The version of the payload schema.
    pub payload_version: PayloadVersion,
    /// The type and id of the aggregate that emitted the event.
    pub aggregate: AggregateIdentity,
    /// The event's position among the events of its aggregate.
    pub order: AggregateOrder,
    /// When the event occurred, according to its producer.
    pub occurred_at: OccurredAt,
    /// Groups the events of one workflow.
    pub correlation_id: CorrelationId,
    /// The id of the event or command that caused this event.
    pub causation_id: Option<CausationId>,
    /// The tenant, in a multi-tenant deployment.
    pub tenant_id: Option<TenantId>,
    /// The byte range of the UTF-8 payload within the record value.
    pub payload: Range<usize>,
}

impl Received {
    /// The JSON payload, exactly as it was appended.
    pub fn payload(&self) -> &str {
        if self.payload.is_empty() && self.is_tombstone() {
            return "{}";
        }
        let payload = self.record.value.get(self.payload.clone());
        payload.and_then(|payload| std::str::from_utf8(payload).ok()).unwrap_or_default()
    }

    /// The event's tenant, or `system`.
    pub fn tenant_scope(&self) -> &str {
        self.tenant_id.as_ref().map_or(SYSTEM_SCOPE, TenantId::as_str)
    }
}
