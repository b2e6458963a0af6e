//! Reads records that name no contract, such as those of Debezium's outbox event router.
//!
//! Invariant: such a record is skipped only if its type is known and not mapped. Otherwise it is applied or held.

use crate::contract::parse_stem;
use crate::external::{CloudEvent, IdRule, cloud_event_id, header_id, missing_id};
use crate::{Event, Findings};
use application_core::inbox::ports::Record;
use application_core::wire::Captured;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, ContractId,
    CorrelationId, EventId, EventIndex, IdentityError, LogicalDestinationId, PayloadVersion,
};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::instant::OccurredAt;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The headers that hold the event type unless a mapping names another.
pub(crate) const TYPE_HEADERS: [&str; 2] = ["type", "eventType"];
/// Stands for the aggregate type and destination, which such a record does not name.
const EXTERNAL: &str = "external";
/// The last millisecond of the year 9999.
const LATEST_TIMESTAMP: i64 = 253_402_300_799_999;

type Target = (ContractId, PayloadVersion);

/// Says which contract a record without one has. A contract is written `NAME.vN`, or `NAME` for version 1.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mapping {
    type_header: Option<String>,
    types: BTreeMap<String, Target>,
    tombstones: Option<Target>,
    default: Option<Target>,
    aggregates: BTreeMap<String, AggregateType>,
    pub(crate) id_rule: Option<IdRule>,
    findings: Vec<String>,
}

impl Mapping {
    /// Reads the event type from this header instead of `type` or `eventType`.
    #[must_use]
    pub fn type_header(mut self, name: &str) -> Self {
        self.type_header = Some(name.to_owned());
        self
    }

    /// Gives the records of one event type a contract.
    #[must_use]
    pub fn event_type(mut self, event_type: &str, contract: &str) -> Self {
        if let Some(target) = self.target(contract)
            && self.types.insert(event_type.to_owned(), target).is_some()
        {
            self.findings.push(format!(
                "event type {event_type} is mapped twice; keep one mapping"
            ));
        }
        self
    }

    /// Gives records with a null value a contract, whatever their type.
    #[must_use]
    pub fn tombstones(mut self, contract: &str) -> Self {
        self.tombstones = self.target(contract);
        self
    }

    /// Gives all other records a contract. Without it, records of an unmapped type are skipped.
    #[must_use]
    pub fn default_contract(mut self, contract: &str) -> Self {
        self.default = self.target(contract);
        self
    }

    /// Identifies the records that have no `id` header and are not `CloudEvents`: by `json:/POINTER`, `header:NAME` or
    /// `offset`. The inbox stores the rule, and refuses another one later.
    #[must_use]
    pub fn id(mut self, rule: &str) -> Self {
        self.id_rule = IdRule::parse(rule)
            .map_err(|error| self.findings.push(error))
            .ok();
        self
    }

    /// Sets the aggregate type of a contract's events, which is otherwise `external`.
    #[must_use]
    pub fn aggregate_type(mut self, contract_id: &str, aggregate_type: &str) -> Self {
        match AggregateType::parse(aggregate_type) {
            Ok(parsed) => drop(self.aggregates.insert(contract_id.to_owned(), parsed)),
            Err(error) => self.findings.push(format!("{contract_id}: {error}")),
        }
        self
    }

    /// The mapped contracts with their versions.
    pub fn contracts(&self) -> impl Iterator<Item = (&str, u32)> {
        let targets = self
            .types
            .values()
            .chain(&self.tombstones)
            .chain(&self.default);
        targets.map(|(id, version)| (id.as_str(), version.value()))
    }

    /// Checks the mapping against the contract versions that a consumer takes.
    ///
    /// # Errors
    /// Every malformed entry, and every mapped contract whose events would be skipped.
    pub fn check(&self, subscribed: impl Fn(&str, u32) -> bool) -> Result<(), Findings> {
        let missing = self
            .contracts()
            .filter(|(id, version)| !subscribed(id, *version));
        let missing = missing.map(|(id, version)| {
            format!("{id} version {version} is mapped, but the consumer does not subscribe to it")
        });
        Findings(self.findings.iter().cloned().chain(missing).collect()).or(())
    }

    fn target(&mut self, contract: &str) -> Option<Target> {
        let target = parse_stem(contract).or_else(|_| parse_stem(&format!("{contract}.v1")));
        target
            .map_err(|error| self.findings.push(format!("{contract}: {error}")))
            .ok()
    }

    /// Gives the remaining records the contracts of a subscription that accepts everything.
    pub(crate) fn or_external(mut self) -> Self {
        if self.default.is_none() {
            self.default = self.target("external.record");
            self.tombstones = self
                .tombstones
                .take()
                .or_else(|| self.target("external.tombstone"));
        }
        self
    }

    /// The event id of a record. An empty `payload` is a tombstone, which can lack an id because it has no value.
    pub(crate) fn id_of(&self, captured: &Captured<'_>, payload: &str) -> Option<String> {
        let may_use_offset =
            payload.is_empty() && (self.id_rule.is_some() || self.tombstones.is_some());
        header_id(captured)
            .or_else(|| cloud_event_id(captured))
            .or_else(|| self.id_rule.as_ref()?.id_of(captured, payload))
            .or_else(|| may_use_offset.then(|| IdRule::Offset.id_of(captured, payload))?)
    }

    /// The contract of a record, or `None` if its type is not mapped.
    pub(crate) fn contract_of(
        &self,
        captured: &Captured<'_>,
        is_tombstone: bool,
    ) -> Result<Option<&Target>, Trouble> {
        let kind = match &self.type_header {
            Some(name) => captured.header(name),
            None => TYPE_HEADERS.iter().find_map(|name| captured.header(name)),
        };
        let kind = kind.map(key_text).or_else(|| {
            let is_wanted = !self.types.is_empty()
                && self.type_header.is_none()
                && header_id(captured).is_none();
            Some(
                is_wanted
                    .then(|| CloudEvent::of(captured))??
                    .kind
                    .into_bytes()
                    .into(),
            )
        });
        let by_type = kind
            .as_ref()
            .and_then(|kind| self.types.get(std::str::from_utf8(kind).ok()?));
        let tombstone = self.tombstones.as_ref().filter(|_| is_tombstone);
        let Some(target) = tombstone.or(by_type).or(self.default.as_ref()) else {
            let reason = match (self.types.is_empty(), kind) {
                (false, Some(_)) => return Ok(None),
                (false, None) => {
                    "the record has no event type header; correct the subscription's type header or set its default contract"
                }
                (true, _) => {
                    "the record names no contract; map its event type to a contract or set the subscription's default contract"
                }
            };
            return Err(Trouble::new(TroubleClass::UnknownContract, reason));
        };
        Ok(Some(target))
    }

    /// The event in a record, or `None` if its type is not mapped. An empty `payload` is a tombstone.
    pub(crate) fn event<'a>(
        &self,
        record: &Record,
        captured: &Captured<'_>,
        payload: &'a str,
    ) -> Result<Option<Event<'a>>, Trouble> {
        let Some(target) = self.contract_of(captured, payload.is_empty()).transpose() else {
            return Ok(None);
        };
        let unreadable = |error: String| Trouble::new(TroubleClass::Unreadable, error);
        let id = record
            .headers
            .id
            .as_deref()
            .ok_or_else(|| unreadable(missing_id(self.id_rule.as_ref())))?;
        let target = target?;
        let occurred_at =
            OccurredAt::from_epoch_millis(captured.timestamp.clamp(0, LATEST_TIMESTAMP))
                .map_err(|error| unreadable(error.to_string()))?;
        let event = || {
            let key = record.key.as_deref().map_or(id.as_bytes().into(), key_text);
            let aggregate_id = match std::str::from_utf8(&key).map(AggregateId::parse) {
                Ok(Ok(id)) => id,
                _ => AggregateId::parse(Sha256Digest::of(&key).to_hex())?,
            };
            let aggregate_type = self.aggregates.get(target.0.as_str()).cloned();
            let aggregate_type =
                aggregate_type.map_or_else(|| AggregateType::parse(EXTERNAL), Ok)?;
            Ok::<_, IdentityError>(Event {
                event_id: EventId::parse(id)?,
                contract_id: target.0.clone(),
                payload_version: target.1,
                destination: LogicalDestinationId::parse(EXTERNAL)?,
                aggregate: AggregateIdentity::new(aggregate_type, aggregate_id),
                order: AggregateOrder::new(
                    AggregateSequence::new(captured.offset)?,
                    EventIndex::new(0)?,
                ),
                occurred_at,
                correlation_id: CorrelationId::parse(id)?,
                causation_id: None,
                tenant_id: None,
                payload,
            })
        };
        event()
            .map(Some)
            .map_err(|error| unreadable(error.to_string()))
    }
}

/// The `payload` of a document that Kafka Connect's `JsonConverter` wrote with `schemas.enable=true`; any other
/// document unchanged.
pub(crate) fn unwrap_converter(document: &RawValue) -> &RawValue {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Wrapper<'a> {
        schema: serde_json::Value,
        #[serde(borrow)]
        payload: &'a RawValue,
    }
    let wrapper = serde_json::from_str::<Wrapper<'_>>(document.get()).ok();
    // Serde would also read a struct from an array.
    let wrapper = wrapper.filter(|_| document.get().starts_with('{'));
    let wrapper = wrapper.filter(|Wrapper { schema, .. }| {
        schema.is_null() || schema["type"].is_string() && schema["optional"].is_boolean()
    });
    wrapper.map_or(document, |wrapper| wrapper.payload)
}

/// A key or header without the quotes and schema that `JsonConverter` adds.
pub(crate) fn key_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Ok(document) = serde_json::from_slice(bytes) else {
        return bytes.into();
    };
    let json = unwrap_converter(document).get();
    serde_json::from_str::<String>(json)
        .map_or(json.as_bytes().into(), |text| text.into_bytes().into())
}
