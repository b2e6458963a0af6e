//! The fake store's append. A transaction reserves positions and unique keys at once, and adds its
//! events on commit.

use super::{Event, FakeStore};
use crate::fixture::{CONTRACTS, DESTINATIONS};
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
    unique_keys: Vec<String>,
    /// An append was refused: the transaction cannot commit any more.
    aborted: bool,
}

impl FakeStore {
    /// Opens a transaction.
    pub fn begin(self: &Arc<Self>) -> FakeTransaction {
        FakeTransaction {
            store: Arc::clone(self),
            events: Vec::new(),
            unique_keys: Vec::new(),
            aborted: false,
        }
    }
}

impl FakeTransaction {
    /// Appends an event and returns its identity.
    ///
    /// # Errors
    /// [`AppendError`]; the transaction cannot commit after one.
    pub fn append(&mut self, append: &Append) -> Result<String, AppendError> {
        let appended = self.try_append(append);
        self.aborted |= appended.is_err();
        appended
    }

    fn try_append(&mut self, append: &Append) -> Result<String, AppendError> {
        let now = self.store.now();
        let mut tables = self.store.tables();
        if tables.epoch().frozen {
            return Err(AppendError::Frozen);
        }

        let position = tables.position + 1;
        let event_id = append.event_id.clone().unwrap_or_else(|| format!("e-{position}"));
        let sequence = append.sequence.unwrap_or(position);
        let contract =
            check(append, &event_id, sequence, tables.tenants).map_err(AppendError::Refused)?;

        let tenant = append.tenant_id.as_deref();
        let key = PartitionKey::derive(
            tenant.unwrap_or(SYSTEM_SCOPE),
            contract.destination,
            contract.aggregate_type,
            &append.aggregate_id,
        );

        let unique_keys = [
            format!("event {event_id}"),
            format!("place {} {sequence} {}", key.as_str(), append.event_index),
        ];
        if unique_keys.iter().any(|unique_keys| tables.unique_keys.contains(unique_keys)) {
            return Err(AppendError::Duplicate);
        }

        tables.unique_keys.extend(unique_keys.clone());
        tables.position = position;
        tables.appending += usize::from(self.unique_keys.is_empty());
        self.unique_keys.extend(unique_keys);

        let document = Envelope {
            event_id: &event_id,
            contract_id: contract.id,
            payload_version: contract.version,
            destination: contract.destination,
            aggregate_type: contract.aggregate_type,
            aggregate_id: append.aggregate_id.as_str().into(),
            sequence,
            index: append.event_index,
            // No case reads this value.
            occurred_at: "1970-01-01T00:00:00.000Z",
            correlation_id: &event_id,
            causation_id: append.causation_id.as_deref(),
            tenant_id: tenant,
            payload: &append.payload,
        };
        let envelope = document.write().into_bytes();

        let lanes_before =
            DESTINATIONS.iter().take_while(|(name, _)| *name != contract.destination);
        let first_lane: i32 = lanes_before.map(|(_, partitions)| partitions).sum();

        let partitions = DESTINATIONS.iter().find(|(name, _)| *name == contract.destination);
        let partition = partition_of(key.as_bytes(), partitions.map_or(1, |(_, count)| *count));

        self.events.push(Event {
            stored: OutboxEvent {
                position,
                event_id: event_id.clone(),
                key: key.as_str().to_owned(),
                envelope_sha256: *envelope_sha256(&envelope).as_bytes(),
                envelope,
                traceparent: None,
                tracestate: None,
            },
            lane: first_lane + partition,
            tenant: TenantScope::from_stored(tenant.unwrap_or(SYSTEM_SCOPE)).expect("checked"),
            contract,
            prevalidated: append.prevalidated,
            created_at: now,
        });
        Ok(event_id)
    }

    /// Commits, which makes the events pending.
    ///
    /// # Errors
    /// If an append failed. Nothing is committed then.
    pub fn commit(mut self) -> Result<(), AppendError> {
        if self.aborted {
            return Err(AppendError::Spoilt);
        }

        let mut tables = self.store.tables();
        tables.appending -= usize::from(!self.unique_keys.is_empty());
        self.unique_keys.clear();

        for event in self.events.drain(..) {
            let position = event.stored.position;
            tables.by_id.insert(event.stored.event_id.clone(), position);
            if tables.epoch().authority == Authority::PollingV2 {
                tables.waiting.insert((event.lane, position), event.created_at);
            } else {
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
        tables.appending -= usize::from(!self.unique_keys.is_empty());
        for unique_keys in &self.unique_keys {
            tables.unique_keys.remove(unique_keys);
        }
    }
}

/// Returns the contract, or the names of all invalid arguments. The payload is only checked to look
/// like an object; the golden vectors test the real implementations against JSON's grammar.
fn check(
    append: &Append,
    event_id: &str,
    sequence: i64,
    tenants: Option<TenantMode>,
) -> Result<&'static crate::fixture::Contract, Vec<String>> {
    let versions = || CONTRACTS.iter().filter(|contract| contract.id == append.contract);
    let contract = versions().find(|contract| contract.version == append.version);
    let tenant = append.tenant_id.as_deref();
    let payload = append.payload.trim();
    let findings = [
        ("contract", versions().next().is_some()),
        ("version", contract.is_some() || versions().next().is_none()),
        ("aggregate_id", AggregateId::parse(append.aggregate_id.as_str()).is_ok()),
        ("payload", payload.starts_with('{') && payload.ends_with('}')),
        ("sequence", AggregateSequence::new(sequence).is_ok()),
        ("event_index", EventIndex::new(append.event_index.into()).is_ok()),
        ("event_id", EventId::parse(event_id).is_ok()),
        ("tenant_id", tenant.is_none_or(|tenant| TenantId::parse(tenant).is_ok())),
        ("tenant_id", tenants.and_then(|mode| mode.refusal(tenant.is_some())).is_none()),
    ];
    let refused = findings.iter().filter(|(_, is_valid)| !is_valid);
    let refused: Vec<_> = refused.map(|(field, _)| (*field).to_owned()).collect();

    match contract {
        Some(contract) if refused.is_empty() => Ok(contract),
        _ => Err(refused),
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

    async fn rollback(self: Box<Self>) {}
}
