//! Appends events to `FakeStore`, the in-memory outbox that the real stores are compared with.
//!
//! As in PostgreSQL, an append takes its position and its unique keys at once, but the event
//! becomes visible only on commit. A rollback frees the keys, and leaves a gap in the positions.

use super::{Event, FakeStore};
use crate::fixture::{CONTRACTS, Contract, DESTINATIONS};
use crate::suite::{Append, AppendError, Writer};
use application_core::relay::ports::OutboxEvent;
use domain_core::authority::Authority;
use domain_core::delivery::State;
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::identity::{
    AggregateId, AggregateSequence, EventId, EventIndex, SYSTEM_SCOPE, TenantId, TenantMode,
    TenantScope,
};
use domain_core::lane::partition_of;
use std::sync::Arc;

/// A business transaction and its appended events. Dropping it rolls back.
pub struct FakeTransaction {
    store: Arc<FakeStore>,
    events: Vec<Event>,
    /// The entries that this transaction added to the store's `unique_keys`, which stands in for
    /// the unique indexes. A rollback removes them again.
    reserved_keys: Vec<String>,
    /// An append was refused: the transaction cannot commit any more.
    aborted: bool,
}

impl FakeStore {
    /// Opens a transaction.
    pub fn begin(self: &Arc<Self>) -> FakeTransaction {
        FakeTransaction {
            store: Arc::clone(self),
            events: Vec::new(),
            reserved_keys: Vec::new(),
            aborted: false,
        }
    }
}

impl FakeTransaction {
    /// Appends an event and returns its id.
    ///
    /// # Errors
    /// [`AppendError`]; the transaction cannot commit after one.
    pub fn append(&mut self, append: &Append) -> Result<String, AppendError> {
        let result = self.try_append(append);
        if result.is_err() {
            self.aborted = true;
        }
        result
    }

    /// Whether this transaction counts in the store's `appending`, the number of open transactions
    /// that have appended.
    fn has_uncommitted_appends(&self) -> bool {
        !self.reserved_keys.is_empty()
    }

    fn try_append(&mut self, append: &Append) -> Result<String, AppendError> {
        let now = self.store.now();
        let mut tables = self.store.tables();
        // The current epoch records which system publishes events, and whether appends are frozen.
        if tables.epoch().frozen {
            return Err(AppendError::Frozen);
        }

        let position = tables.position + 1;
        let event_id = append.event_id.clone().unwrap_or_else(|| format!("e-{position}"));
        let sequence = append.sequence.unwrap_or(position);
        let contract = validate_arguments(append, &event_id, sequence, tables.tenants)
            .map_err(AppendError::Refused)?;

        // An event without a tenant belongs to the system scope.
        let tenant_scope = append.tenant_id.as_deref().unwrap_or(SYSTEM_SCOPE);
        let partition_key = PartitionKey::derive(
            tenant_scope,
            contract.destination,
            contract.aggregate_type,
            &append.aggregate_id,
        );

        // No two events may share an id, or a sequence and an index within one aggregate.
        let unique_keys = [
            format!("event {event_id}"),
            format!("place {} {sequence} {}", partition_key.as_str(), append.event_index),
        ];
        if unique_keys.iter().any(|key| tables.unique_keys.contains(key)) {
            return Err(AppendError::Duplicate);
        }

        // The append can no longer fail, so reserve its position and keys.
        if !self.has_uncommitted_appends() {
            tables.appending += 1;
        }
        tables.position = position;
        tables.unique_keys.extend(unique_keys.clone());
        self.reserved_keys.extend(unique_keys);

        let envelope = write_envelope(append, contract, &event_id, sequence);
        self.events.push(Event {
            stored: OutboxEvent {
                position,
                event_id: event_id.clone(),
                key: partition_key.as_str().to_owned(),
                envelope_sha256: *envelope_sha256(&envelope).as_bytes(),
                envelope,
                traceparent: None,
                tracestate: None,
            },
            lane: lane_of(contract.destination, &partition_key),
            tenant: TenantScope::from_stored(tenant_scope).expect("checked"),
            contract,
            prevalidated: append.prevalidated,
            created_at: now,
        });
        Ok(event_id)
    }

    /// Commits, which makes the events visible in the store.
    ///
    /// # Errors
    /// [`AppendError::Spoilt`] if an earlier append failed. Nothing is committed then.
    pub fn commit(mut self) -> Result<(), AppendError> {
        if self.aborted {
            return Err(AppendError::Spoilt);
        }

        let mut tables = self.store.tables();
        if self.has_uncommitted_appends() {
            tables.appending -= 1;
        }
        // The keys now stay in the store, and `drop` finds nothing to roll back.
        self.reserved_keys.clear();

        let relay_publishes = tables.epoch().authority == Authority::PollingV2;
        for event in self.events.drain(..) {
            let position = event.stored.position;
            tables.by_id.insert(event.stored.event_id.clone(), position);
            if relay_publishes {
                // Queue the event for the relay.
                tables.waiting.insert((event.lane, position), event.created_at);
            } else {
                // Another system publishes the event, and the store has no proof that it did.
                let delivery = tables.delivery(position);
                delivery.state = State::LegacyRecordedUnverified;
                delivery.since = event.created_at;
            }
            tables.events.insert(position, event);
        }
        Ok(())
    }
}

impl Drop for FakeTransaction {
    fn drop(&mut self) {
        let mut tables = self.store.tables();
        if self.has_uncommitted_appends() {
            tables.appending -= 1;
        }
        for key in &self.reserved_keys {
            tables.unique_keys.remove(key);
        }
    }
}

/// Serializes the envelope, the JSON document that holds an event's payload and metadata.
fn write_envelope(append: &Append, contract: &Contract, event_id: &str, sequence: i64) -> Vec<u8> {
    let envelope = Envelope {
        event_id,
        contract_id: contract.id,
        payload_version: contract.version,
        destination: contract.destination,
        aggregate_type: contract.aggregate_type,
        aggregate_id: append.aggregate_id.as_str().into(),
        sequence,
        index: append.event_index,
        // No conformance test reads this value.
        occurred_at: "1970-01-01T00:00:00.000Z",
        correlation_id: event_id,
        causation_id: append.causation_id.as_deref(),
        tenant_id: append.tenant_id.as_deref(),
        payload: &append.payload,
    };
    envelope.write().into_bytes()
}

/// The number of a key's lane, the part of the outbox that goes to one partition. Lanes are
/// numbered consecutively across all destinations, in the order of `DESTINATIONS`.
fn lane_of(destination: &str, key: &PartitionKey) -> i32 {
    let earlier_destinations = DESTINATIONS.iter().take_while(|(name, _)| *name != destination);
    let first_lane: i32 = earlier_destinations.map(|(_, partitions)| partitions).sum();

    let entry = DESTINATIONS.iter().find(|(name, _)| *name == destination);
    let partition_count = entry.map_or(1, |(_, partitions)| *partitions);
    first_lane + partition_of(key.as_bytes(), partition_count)
}

/// Returns the event's contract (its versioned type), or the names of all invalid arguments.
/// The payload only has to look like an object here. Separate test vectors check the real stores
/// against JSON's grammar.
fn validate_arguments(
    append: &Append,
    event_id: &str,
    sequence: i64,
    tenant_mode: Option<TenantMode>,
) -> Result<&'static Contract, Vec<String>> {
    let versions = || CONTRACTS.iter().filter(|contract| contract.id == append.contract);
    let is_known_contract = versions().next().is_some();
    let contract = versions().find(|contract| contract.version == append.version);

    // The store's tenant mode can require or forbid a tenant.
    let tenant = append.tenant_id.as_deref();
    let tenant_refusal = tenant_mode.and_then(|mode| mode.refusal(tenant.is_some()));

    let payload = append.payload.trim();
    let validity_by_argument = [
        ("contract", is_known_contract),
        // An unknown contract is not also reported as an unknown version.
        ("version", contract.is_some() || !is_known_contract),
        ("aggregate_id", AggregateId::parse(append.aggregate_id.as_str()).is_ok()),
        ("payload", payload.starts_with('{') && payload.ends_with('}')),
        ("sequence", AggregateSequence::new(sequence).is_ok()),
        ("event_index", EventIndex::new(append.event_index.into()).is_ok()),
        ("event_id", EventId::parse(event_id).is_ok()),
        ("tenant_id", tenant.is_none_or(|tenant| TenantId::parse(tenant).is_ok())),
        ("tenant_id", tenant_refusal.is_none()),
    ];
    let invalid_arguments: Vec<_> = validity_by_argument
        .iter()
        .filter(|(_, is_valid)| !is_valid)
        .map(|(argument, _)| (*argument).to_owned())
        .collect();

    match contract {
        Some(contract) if invalid_arguments.is_empty() => Ok(contract),
        _ => Err(invalid_arguments),
    }
}

#[async_trait::async_trait]
impl Writer for FakeTransaction {
    async fn append(&mut self, append: &Append) -> Result<String, AppendError> {
        Self::append(self, append)
    }

    async fn commit(self: Box<Self>) -> Result<(), AppendError> {
        Self::commit(*self)
    }

    /// Dropping the transaction rolls it back.
    async fn rollback(self: Box<Self>) {}
}
