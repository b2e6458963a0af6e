//! Assigns a contract and an event id to other producers' records, such as those of Debezium's
//! outbox event router.
//!
//! A `Captured` is a record with its original headers and value. A *framed* value starts with a
//! schema registry's id. A `Trouble` is the reason why a record is held.
//!
//! Invariant: such a record is skipped only if its type is known and not mapped.
//! Otherwise it is applied or held.

use crate::contract::parse_stem;
use crate::external::{CloudEvent, IdRule, cloud_event_id, header_id, missing_id, unreadable};
use crate::forwarding;
use crate::{Event, Findings};
use application_core::inbox::ports::Record;
use application_core::wire::{Captured, DECODED_KEY_HEADER, ORIGIN_HEADER, SchemaId, key_text};
use domain_core::hashing::{CanonicalHasher, Sha256Digest};
use domain_core::identity::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, ContractId,
    CorrelationId, EventId, EventIndex, IdentityError, LogicalDestinationId, PayloadVersion,
};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::instant::OccurredAt;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The headers that hold the event type unless a mapping names another.
pub(crate) const TYPE_HEADERS: [&str; 2] = ["type", "eventType"];
/// Stands for the aggregate type and destination, which such a record does not name.
const EXTERNAL: &str = "external";
/// The last millisecond of the year 9999.
const LATEST_TIMESTAMP: i64 = 253_402_300_799_999;

type Target = (ContractId, PayloadVersion);

/// Assigns contracts to records that name none.
/// A contract is written `NAME.vN`, or `NAME` for version 1.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mapping {
    type_header: Option<String>,
    types: BTreeMap<String, Target>,
    tombstones: Option<Target>,
    default: Option<Target>,
    aggregates: BTreeMap<String, AggregateType>,
    pub(crate) id_rule: Option<IdRule>,
    pub(crate) ignores_id_header: bool,
    pub(crate) decodes_keys: bool,
    pub(crate) reads_schema_type: bool,
    pub(crate) unwraps_unions: bool,
    pub(crate) forwarded_headers: Vec<String>,
    findings: Vec<String>,
}

impl Mapping {
    /// Reads the event type from this header instead of `type` or `eventType`.
    #[must_use]
    pub fn type_header(mut self, name: &str) -> Self {
        self.type_header = Some(name.to_owned());
        self
    }

    /// Uses the type's name in the record's registry schema as the event type, instead of a header.
    /// The consumer needs a registry.
    #[must_use]
    pub fn type_from_schema(mut self) -> Self {
        self.reads_schema_type = true;
        self
    }

    /// Delivers a record of an Avro union as its fields, instead of as `{"TYPE": fields}`. The
    /// inbox stores this, and refuses to go back.
    #[must_use]
    pub fn unwrap_unions(mut self) -> Self {
        self.unwraps_unions = true;
        self
    }

    /// Keeps this Kafka header for the handler, in every wire format.
    /// Wildcards and credentials are refused.
    #[must_use]
    pub fn forward_header(mut self, name: &str) -> Self {
        match forwarding::check_name(name, &self.forwarded_headers) {
            Ok(()) => self.forwarded_headers.push(name.to_owned()),
            Err(rule) => self.findings.push(format!("cannot forward the header {name:?}: {rule}")),
        }
        self
    }

    /// Gives the records of one event type a contract.
    #[must_use]
    pub fn event_type(mut self, event_type: &str, contract: &str) -> Self {
        if let Some(target) = self.target(contract)
            && self.types.insert(event_type.to_owned(), target).is_some()
        {
            self.findings
                .push(format!("event type {event_type} is mapped twice; keep one mapping"));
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

    /// Identifies the records that have no `id` header and are not `CloudEvents`: by
    /// `json:/POINTER`, `header:NAME` or `offset`. The inbox stores the rule, and refuses another
    /// one later.
    #[must_use]
    pub fn id(mut self, rule: &str) -> Self {
        self.id_rule = IdRule::parse(rule).map_err(|error| self.findings.push(error)).ok();
        self
    }

    /// Lets the [`id`](Self::id) rule identify other producers' records even if they have an `id`
    /// header. The inbox stores this, and refuses to go back.
    #[must_use]
    pub fn ignore_id_header(mut self) -> Self {
        self.ignores_id_header = true;
        self
    }

    /// Takes the aggregate id from the decoded key, if a schema registry's serializer wrote the
    /// key. Otherwise such a key gives its hash. The consumer needs a registry.
    #[must_use]
    pub fn decode_keys(mut self) -> Self {
        self.decodes_keys = true;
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
        let targets = self.types.values().chain(&self.tombstones).chain(&self.default);
        targets.map(|(id, version)| (id.as_str(), version.value()))
    }

    /// Checks the mapping against the contract versions that a consumer takes.
    ///
    /// # Errors
    /// Every malformed entry, and every mapped contract whose events would be skipped.
    pub fn check(&self, subscribed: impl Fn(&str, u32) -> bool) -> Result<(), Findings> {
        let missing = self.contracts().filter(|(id, version)| !subscribed(id, *version)).map(
            |(id, version)| {
                format!(
                    "{id} version {version} is mapped, but the consumer does not subscribe to it"
                )
            },
        );

        let no_rule = (self.ignores_id_header && self.id_rule.is_none())
            .then(|| "ignoring the `id` header needs an `id` rule; set one".to_owned());
        let two_sources = (self.reads_schema_type && self.type_header.is_some()).then(|| {
            "the event type cannot come from both the schema and a type header; \
             remove one setting"
                .to_owned()
        });
        let findings =
            self.findings.iter().cloned().chain(missing).chain(no_rule).chain(two_sources);
        Findings(findings.collect()).or(())
    }

    fn target(&mut self, contract: &str) -> Option<Target> {
        let target = parse_stem(contract).or_else(|_| parse_stem(&format!("{contract}.v1")));
        target.map_err(|error| self.findings.push(format!("{contract}: {error}"))).ok()
    }

    /// Gives the remaining records the contracts `external.record` and `external.tombstone`, if
    /// either is accepted.
    pub(crate) fn or_external(mut self, accepts: impl Fn(&str) -> bool) -> Self {
        let record = "external.record";
        let tombstone = "external.tombstone";
        if self.default.is_none() && (accepts(record) || accepts(tombstone)) {
            self.default = self.target(record);
            self.tombstones = self.tombstones.take().or_else(|| self.target(tombstone));
        }
        self
    }

    /// The event id of a record, and whether the id rule gave it. An empty `payload` is a
    /// tombstone, which can lack an id because it has no value.
    pub(crate) fn identify(
        &self,
        record: &Record,
        captured: &Captured<'_>,
        payload: &str,
    ) -> (Option<String>, bool) {
        let header = header_id(captured).filter(|_| !self.ignores_id_header);
        let attribute =
            || cloud_event_id(self.framed_cloud_event(captured).as_ref().unwrap_or(captured));
        if let Some(id) = header.or_else(attribute) {
            return (Some(id), false);
        }

        let apply = |rule: &IdRule| rule.id_of(record, captured, payload);
        if let Some(id) = self.id_rule.as_ref().and_then(apply) {
            return (Some(id), true);
        }

        let may_use_offset =
            payload.is_empty() && (self.id_rule.is_some() || self.tombstones.is_some());
        let id = may_use_offset.then(|| apply(&IdRule::Offset));
        (id.flatten(), false)
    }

    /// The [`Record::twin_hash`], which distinguishes records that get the same id from the id rule
    /// but differ in key or type. It does not depend on the mapped types.
    pub(crate) fn twin_hash(&self, record: &Record, captured: &Captured<'_>) -> Option<Vec<u8>> {
        // Offsets are unique, and a record without an origin may have been stored without its
        // headers.
        if self.id_rule == Some(IdRule::Offset) || captured.header(ORIGIN_HEADER).is_none() {
            return None;
        }

        let text = |name: &str| key_text(captured.header(name).unwrap_or_default());
        let configured = self.type_header.as_deref().unwrap_or_default();
        let hash = CanonicalHasher::new("countersign.twin.v1")
            .part(&key_text(record.key.as_deref().unwrap_or_default()))
            .part(&text(configured))
            .part(&text(TYPE_HEADERS[0]))
            .part(&text(TYPE_HEADERS[1]))
            .part(&text("ce_type"))
            .part(captured.schema_type().unwrap_or_default().as_bytes())
            // The hash outlives an erasure, and a key alone would be easy to guess.
            .part(captured.value.unwrap_or_default())
            .finish();

        // The first four bytes identify the type header that the hash was computed with.
        Some(
            [&Sha256Digest::of(configured.as_bytes()).as_bytes()[..4], &hash.as_bytes()[..]]
                .concat(),
        )
    }

    /// Whether a structured `CloudEvent` with an `id` header has its `data` as the payload. It does
    /// if the subscription reads its type or its id from its attributes, and is otherwise delivered
    /// whole, like a row of an outbox table.
    pub(crate) fn unwraps_data(&self, captured: &Captured<'_>) -> bool {
        let is_typed_by_attribute = || {
            self.header_type(captured).is_none()
                && self.mapped(self.type_of(captured).as_deref()).is_some()
        };
        (self.ignores_id_header || is_typed_by_attribute())
            && SchemaId::split(captured).is_none()
            && CloudEvent::is_structured(captured)
    }

    /// The record without its schema id, if that precedes a structured `CloudEvent` whose type
    /// decides the contract. A record that gets a contract in any other way is an ordinary one,
    /// because its id and body must not change.
    pub(crate) fn framed_cloud_event<'a>(
        &self,
        captured: &'a Captured<'_>,
    ) -> Option<Captured<'a>> {
        let value = captured.unframed_value();
        let needs_type =
            self.default.is_none() && !self.types.is_empty() && !self.reads_schema_type;
        let is_framed = value.map(<[u8]>::len) != captured.value.map(<[u8]>::len);
        (needs_type && is_framed && self.header_type(captured).is_none())
            .then(|| Captured { value, ..captured.clone() })
            .filter(CloudEvent::is_structured)
    }

    fn mapped(&self, event_type: Option<&[u8]>) -> Option<&Target> {
        self.types.get(std::str::from_utf8(event_type?).ok()?)
    }

    /// The configured type header, or else a usual one whose value is mapped.
    fn header_type<'a>(&self, captured: &Captured<'a>) -> Option<Cow<'a, [u8]>> {
        match &self.type_header {
            Some(name) => captured.header(name).map(key_text),
            None => usual_types(captured).find(|kind| self.mapped(Some(kind)).is_some()),
        }
    }

    /// A record's event type, if any type is mapped.
    pub(crate) fn type_of<'a>(&self, captured: &Captured<'a>) -> Option<Cow<'a, [u8]>> {
        if self.types.is_empty() {
            return None;
        }
        if self.reads_schema_type {
            return Some(captured.schema_type()?.as_bytes().into());
        }

        let attribute = || {
            let unframed = self.framed_cloud_event(captured);
            let raw = CloudEvent::of(unframed.as_ref().unwrap_or(captured))?.kind.into_bytes();
            // A mapping may spell out the quotes.
            let kind = match self.mapped(Some(&raw)) {
                Some(_) => raw,
                None => key_text(&raw).into_owned(),
            };
            Some(Cow::Owned(kind))
        };

        // The unreadable attribute of a damaged `CloudEvent` may be a mapped type.
        let is_conclusive = || self.type_header.is_none() && !CloudEvent::is_damaged(captured);
        self.header_type(captured)
            .or_else(attribute)
            .or_else(|| usual_types(captured).next().filter(|_| is_conclusive()))
    }

    /// The contract of a record, or `None` if its type is not mapped.
    pub(crate) fn contract_of(
        &self,
        captured: &Captured<'_>,
        is_tombstone: bool,
    ) -> Result<Option<&Target>, Trouble> {
        let kind = self.type_of(captured);
        let by_type = self.mapped(kind.as_deref());

        let tombstone = self.tombstones.as_ref().filter(|_| is_tombstone);
        let Some(target) = tombstone.or(by_type).or(self.default.as_ref()) else {
            let reason = match kind {
                _ if self.types.is_empty() => {
                    "the record names no contract; map its event type to a contract or set the subscription's default contract"
                }
                Some(_) => return Ok(None),
                None if self.reads_schema_type => {
                    "the record has no schema that names its type; set the subscription's default contract or tombstone contract"
                }
                None => {
                    "the record has no event type header; correct the subscription's type header or set its default contract"
                }
            };
            return Err(Trouble::new(TroubleClass::UnknownContract, reason));
        };
        Ok(Some(target))
    }

    /// The event in a record. An empty `payload` is a tombstone.
    /// A missing id is reported before a missing `target`.
    pub(crate) fn event<'a>(
        &self,
        record: &Record,
        captured: &Captured<'_>,
        target: Result<&Target, Trouble>,
        payload: &'a str,
    ) -> Result<Event<'a>, Trouble> {
        let id = record
            .headers
            .id
            .as_deref()
            .ok_or_else(|| unreadable(missing_id(self.id_rule.as_ref())))?;

        let (contract_id, payload_version) = target?;
        let occurred_at =
            OccurredAt::from_epoch_millis(captured.timestamp.clamp(0, LATEST_TIMESTAMP))
                .map_err(unreadable)?;

        let event = || {
            let aggregate_id = match (decoded_key(captured), &record.key) {
                (Some(decoded), _) if self.decodes_keys => aggregate_id(decoded),
                (_, Some(key)) => aggregate_id(&key_text(key)),
                (_, None) => aggregate_id(id.as_bytes()),
            }?;
            let aggregate_type = self
                .aggregates
                .get(contract_id.as_str())
                .cloned()
                .map_or_else(|| AggregateType::parse(EXTERNAL), Ok)?;

            Ok::<_, IdentityError>(Event {
                event_id: EventId::parse(id)?,
                contract_id: contract_id.clone(),
                payload_version: *payload_version,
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
        event().map_err(unreadable)
    }
}

/// A key's text if it is a valid aggregate id, and otherwise its hash.
pub(crate) fn aggregate_id(key: &[u8]) -> Result<AggregateId, IdentityError> {
    match std::str::from_utf8(key).map(AggregateId::parse) {
        Ok(Ok(id)) => Ok(id),
        _ => AggregateId::parse(Sha256Digest::of(key).to_hex()),
    }
}

/// The aggregate id that was stored when the record's key was decoded.
pub(crate) fn decoded_key<'a>(captured: &Captured<'a>) -> Option<&'a [u8]> {
    let (name, value) = captured.headers.last()?;
    value.filter(|_| *name == DECODED_KEY_HEADER.as_bytes())
}

fn usual_types<'a>(captured: &Captured<'a>) -> impl Iterator<Item = Cow<'a, [u8]>> {
    let headers = TYPE_HEADERS.iter().filter_map(|name| captured.header(name));
    headers.map(key_text)
}
