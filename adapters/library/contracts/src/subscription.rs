//! From a record of any topic to an event that a consumer has subscribed to.
//!
//! Invariant: what comes out as an event is within its bound, strict, of a contract and version that the consumer
//! names, and satisfies that schema. The envelope is the authority; a header that contradicts it spoils the record.

use crate::capture::{capture, is_envelope};
use crate::envelope::decode_with_payload;
use crate::external::{self, UNREAD};
use crate::{Contract, Findings, Mapping, registry};
use application_core::inbox::consume::Reading;
use application_core::inbox::ports::{Received, Record};
use application_core::wire::{Captured, Content, DecodeError, Decoder, SchemaId};
use domain_core::inbox::{Trouble, TroubleClass};
use serde_json::Value;
use shared_contract::json::{self, MAXIMUM_DEPTH};
use shared_contract::schema::Schema;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Holds a payload against a schema.
pub type Check = Arc<dyn Fn(&Value) -> Result<(), Findings> + Send + Sync>;

/// The contracts that a consumer takes.
pub struct Subscription {
    most_bytes: usize,
    contracts: BTreeMap<String, BTreeMap<u32, Check>>,
    mapping: Mapping,
    decoder: Option<Arc<dyn Decoder>>,
}

impl Subscription {
    /// The contract id that stands for all contracts, including `external.record` for the records that name none.
    pub const ANY: &str = "*";

    /// None yet. A record may have so many bytes.
    pub fn new(most_bytes: usize) -> Self {
        Self {
            most_bytes,
            contracts: BTreeMap::new(),
            mapping: Mapping::default(),
            decoder: None,
        }
    }

    /// Takes one version of a contract.
    pub fn add(&mut self, contract_id: &str, version: u32, check: Check) {
        let versions = self.contracts.entry(contract_id.to_owned()).or_default();
        versions.insert(version, check);
    }

    /// Takes every version of a contract, whose payloads are for somebody else to judge.
    pub fn add_unchecked(&mut self, contract_id: &str) {
        self.contracts.entry(contract_id.to_owned()).or_default();
    }

    /// The same with the schema of a contract's file.
    pub fn add_contract(&mut self, contract: &Contract) {
        // A contract has been read only if its schema compiles.
        let schema = Schema::compile(&contract.schema);
        let check: Check =
            Arc::new(move |payload| schema.as_ref().map_err(Clone::clone)?.check(payload));
        self.add(contract.id.as_str(), contract.version.value(), check);
    }

    /// Sets the contracts of records that name none. Call it after the contracts are added.
    ///
    /// # Errors
    /// Those of [`Mapping::check`].
    pub fn set_mapping(&mut self, mapping: Mapping) -> Result<(), Findings> {
        mapping.check(|id, version| {
            let versions = self.versions(id);
            versions.is_some_and(|versions| versions.is_empty() || versions.contains_key(&version))
        })?;
        self.mapping = match self.accepts(Self::ANY) {
            true => mapping.or_external(),
            false => mapping,
        };
        Ok(())
    }

    /// Whether nothing is taken.
    pub fn is_empty(&self) -> bool {
        self.contracts.is_empty()
    }

    /// The ids of the contracts, in ascending order.
    #[doc(hidden)]
    pub fn contract_ids(&self) -> Vec<&str> {
        self.contracts.keys().map(String::as_str).collect()
    }

    /// Whether any version of a contract is accepted.
    #[doc(hidden)]
    pub fn accepts(&self, contract_id: &str) -> bool {
        self.versions(contract_id).is_some()
    }

    /// The rule of [`Mapping::id`].
    #[doc(hidden)]
    pub fn id_rule(&self) -> Option<String> {
        self.mapping.id_rule.as_ref().map(ToString::to_string)
    }

    fn versions(&self, contract_id: &str) -> Option<&BTreeMap<u32, Check>> {
        self.contracts
            .get(contract_id)
            .or_else(|| self.contracts.get(Self::ANY))
    }

    /// Reads the records of a schema registry's formats as JSON.
    #[doc(hidden)]
    pub fn set_decoder(&mut self, decoder: Arc<dyn Decoder>) {
        self.decoder = Some(decoder);
    }

    /// Whether [`Self::decode`] can ask its caller to wait.
    #[doc(hidden)]
    pub fn has_decoder(&self) -> bool {
        self.decoder.is_some()
    }

    /// Decodes a record in place, if it has a schema id. [`Self::read`] does that too, but cannot wait for the registry.
    ///
    /// # Errors
    /// [`DecodeError`].
    #[doc(hidden)]
    pub fn decode(&self, record: &mut Record) -> Result<(), DecodeError> {
        self.check_size(record).map_err(DecodeError::Unreadable)?;
        // Releases up to 0.1.3 held other producers' records without packing them.
        if !Captured::is_packed(&record.value) && !is_envelope(record) && !record.value.is_empty() {
            *record = capture(record.clone(), Vec::new(), false);
        }
        registry::decode(record, self.decoder.as_deref(), |contract| {
            self.accepts(contract)
        })
    }

    /// Reads a record.
    pub fn read(&self, mut record: Record) -> Reading {
        let decoded = self.decode(&mut record).map_err(|error| error.to_string());
        if let Err(reason) = decoded.and_then(|()| self.read_external(&mut record)) {
            return Reading::Unreadable(record, Trouble::new(TroubleClass::Unreadable, reason));
        }
        // Operators select held records by these headers. A held record's earlier mapping is replaced.
        if let Some(captured) = record.captured()
            && let Content::Foreign(payload) = captured.content
        {
            let target = self
                .mapping
                .contract_of(&captured, payload.is_empty())
                .ok()
                .flatten();
            record.headers.contract_id = target.map(|(id, _)| id.to_string());
            record.headers.payload_version = target.map(|(_, version)| version.to_string());
        }
        match self.judge(&record) {
            Ok(None) => Reading::NotSubscribed(record),
            Ok(Some(event)) => Reading::Event(Arc::new(event(record))),
            Err(trouble) => Reading::Unreadable(record, trouble),
        }
    }

    fn check_size(&self, record: &Record) -> Result<(), String> {
        let bytes = record.captured().map_or(record.value.len(), |captured| {
            captured.value.map_or(0, <[u8]>::len)
        });
        match bytes > self.most_bytes {
            true => Err(format!(
                "the record has {bytes} bytes, which exceeds the consumer's limit of {}",
                self.most_bytes
            )),
            false => Ok(()),
        }
    }

    /// Gives a record that no outbox wrote its payload and, if it has one, its id. Its hash stays the same.
    fn read_external(&self, record: &mut Record) -> Result<(), String> {
        let Some(mut captured) = Captured::unpack(&record.value) else {
            return Ok(());
        };
        match captured.content {
            Content::Malformed(UNREAD) => {
                let payload = external::payload(&captured)?;
                record.headers.id = self.mapping.id_of(&captured, &payload);
                captured.content = Content::Foreign(payload.as_bytes());
                record.value = captured.pack();
            }
            Content::Foreign(payload) if record.headers.id.is_none() => {
                record.headers.id = self
                    .mapping
                    .id_of(&captured, &String::from_utf8_lossy(payload));
            }
            _ => {}
        }
        Ok(())
    }

    fn judge(
        &self,
        record: &Record,
    ) -> Result<Option<impl FnOnce(Record) -> Received + use<>>, Trouble> {
        let unreadable = |reason: String| Trouble::new(TroubleClass::Unreadable, reason);
        let captured = record.captured();
        let decode = |envelope| {
            decode_with_payload(envelope).map_err(|findings| unreadable(findings.to_string()))
        };
        let (event, payload) = match captured
            .as_ref()
            .map(|captured| (captured, captured.content))
        {
            None => decode(&record.value)?,
            // Only the events of other contracts are left encoded.
            Some((captured, Content::Envelope(_)))
                if registry::is_encoded(captured) && SchemaId::split(captured).is_some() =>
            {
                return Ok(None);
            }
            Some((_, Content::Envelope(envelope))) => decode(envelope)?,
            Some((_, Content::Malformed(reason))) => return Err(unreadable(reason.to_owned())),
            Some((captured, Content::Foreign(payload))) => {
                let text =
                    std::str::from_utf8(payload).map_err(|error| unreadable(error.to_string()))?;
                let Some(event) = self.mapping.event(record, captured, text)? else {
                    return Ok(None);
                };
                let value = json::read(
                    if payload.is_empty() { b"{}" } else { payload },
                    MAXIMUM_DEPTH,
                )
                .map_err(|error| unreadable(format!("the payload is not strict JSON: {error}")))?;
                (event, value)
            }
        };
        let version = event.payload_version.value();
        let headers = &record.headers;
        for (name, said, is) in [
            ("id", &headers.id, event.event_id.as_str()),
            (
                "contract-id",
                &headers.contract_id,
                event.contract_id.as_str(),
            ),
            (
                "payload-version",
                &headers.payload_version,
                &version.to_string(),
            ),
        ] {
            if said.as_deref().is_some_and(|said| said != is) {
                let reason = format!("the record's `{name}` header does not match its envelope");
                return Err(unreadable(reason));
            }
        }
        let contract = event.contract_id.as_str();
        let Some(versions) = self.versions(contract) else {
            return Ok(None);
        };
        let check = versions.get(&version);
        if check.is_none() && !versions.is_empty() {
            let known: Vec<_> = versions.keys().map(ToString::to_string).collect();
            let known = known.join(", ");
            let reason = format!(
                "the consumer has no handler for {contract} version {version}; it supports these versions: {known}"
            );
            return Err(Trouble::new(TroubleClass::UnknownContract, reason));
        }
        if let Some(Err(findings)) = check.map(|check| check(&payload)) {
            return Err(Trouble::new(
                TroubleClass::InvalidPayload,
                findings.to_string(),
            ));
        }

        let start = event.payload.as_ptr().addr() - record.value.as_ptr().addr();
        let payload = start..start + event.payload.len();
        let sha256 = *Record::sha256_of(&record.value).as_bytes();
        let crate::Event {
            event_id,
            contract_id,
            payload_version,
            aggregate,
            order,
            occurred_at,
            correlation_id,
            causation_id,
            tenant_id,
            ..
        } = event;
        Ok(Some(move |record| Received {
            record,
            envelope_sha256: sha256,
            event_id,
            contract_id,
            payload_version,
            aggregate,
            order,
            occurred_at,
            correlation_id,
            causation_id,
            tenant_id,
            payload,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use application_core::inbox::ports::Headers;

    fn record(contract: &str, version: u32, payload: &str) -> Record {
        let value = format!(
            r#"{{"envelopeVersion":1,"eventId":"e-1","contractId":"{contract}","payloadVersion":{version},"logicalDestination":"shop-events","aggregate":{{"type":"order","id":"o-1","sequence":3,"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"c-1","contentType":"application/json","payload":{payload}}}"#
        );
        Record {
            topic: "shop.events".into(),
            partition: 0,
            offset: 7,
            key: None,
            value: value.into_bytes(),
            headers: Headers::default(),
            timestamp: None,
        }
    }

    #[test]
    fn what_is_subscribed_is_read_and_everything_else_is_told_apart() {
        let mut subscription = Subscription::new(2_000);
        let check: Check = Arc::new(|payload| match payload.get("total") {
            Some(Value::String(_)) => Ok(()),
            _ => Err(Findings::from("/total: is a string".to_owned())),
        });
        subscription.add("shop.order.placed", 1, check);
        let good = record("shop.order.placed", 1, r#"{"total": "1.50"}"#);
        let Reading::Event(event) = subscription.read(good.clone()) else {
            panic!("an event");
        };
        assert_eq!(event.payload(), r#"{"total": "1.50"}"#);
        assert_eq!(event.record, good);

        let other = subscription.read(record("shop.order.paid", 1, "{}"));
        assert!(matches!(other, Reading::NotSubscribed(_)), "{other:?}");

        let mut lying = good.clone();
        lying.headers.id = Some("e-2".to_owned());
        let mut torn = good.clone();
        torn.value.truncate(100);
        for (record, class) in [
            (
                record("shop.order.placed", 2, "{}"),
                TroubleClass::UnknownContract,
            ),
            (
                record("shop.order.placed", 1, r#"{"total":1}"#),
                TroubleClass::InvalidPayload,
            ),
            (
                record(
                    "shop.order.placed",
                    1,
                    &format!("{{\"a\":\"{}\"}}", "x".repeat(2_000)),
                ),
                TroubleClass::Unreadable,
            ),
            (lying, TroubleClass::Unreadable),
            (torn, TroubleClass::Unreadable),
        ] {
            let read = subscription.read(record);
            assert!(
                matches!(&read, Reading::Unreadable(_, trouble) if trouble.class == class),
                "{read:?}"
            );
        }
    }
}
