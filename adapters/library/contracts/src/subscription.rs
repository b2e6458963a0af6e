//! The contracts that a consumer subscribes to, and its settings for other producers' records.
//!
//! Such records name no contract, so a [`Mapping`] assigns them one.
//!
//! Invariant: every mapped contract is also subscribed to.

use crate::capture::pack;
use crate::{Contract, Findings, Mapping};
use application_core::inbox::ports::{IGNORES_ID_HEADER, Record};
use application_core::wire::{Decoder, RawHeader};
use serde_json::Value;
use shared_contract::schema::Schema;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Validates a payload against a schema.
pub type Check = Arc<dyn Fn(&Value) -> Result<(), Findings> + Send + Sync>;

/// The contracts that a consumer accepts.
pub struct Subscription {
    pub(crate) max_bytes: usize,
    /// By contract id and version. A contract without versions is accepted in any, unvalidated.
    contracts: BTreeMap<String, BTreeMap<u32, Check>>,
    pub(crate) mapping: Mapping,
    pub(crate) decoder: Option<Arc<dyn Decoder>>,
}

impl Subscription {
    /// The contract id that stands for all contracts, including `external.record` for the records
    /// that name none.
    pub const ANY: &str = "*";

    /// A subscription without contracts, for records of at most `max_bytes` bytes.
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, contracts: BTreeMap::new(), mapping: Mapping::default(), decoder: None }
    }

    /// Accepts one version of a contract.
    pub fn add(&mut self, contract_id: &str, version: u32, check: Check) {
        let versions = self.contracts.entry(contract_id.to_owned()).or_default();
        versions.insert(version, check);
    }

    /// Accepts every version of a contract, without validating payloads.
    pub fn add_unchecked(&mut self, contract_id: &str) {
        self.contracts.entry(contract_id.to_owned()).or_default();
    }

    /// Accepts one version of a contract, and validates payloads against its schema.
    pub fn add_contract(&mut self, contract: &Contract) {
        // This succeeds, because the schema was compiled when the contract was read.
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
        // Without a mapping of its own, a subscription may still accept `external.record`.
        self.mapping = mapping.or_external(|id| self.accepts(id));
        Ok(())
    }

    /// Whether no contract is accepted.
    pub fn is_empty(&self) -> bool {
        self.contracts.is_empty()
    }

    /// The ids of the contracts, in ascending order.
    pub fn contract_ids(&self) -> Vec<&str> {
        self.contracts.keys().map(String::as_str).collect()
    }

    /// Whether any version of a contract is accepted.
    pub fn accepts(&self, contract_id: &str) -> bool {
        self.versions(contract_id).is_some()
    }

    /// The rule of [`Mapping::id`], as the inbox stores it.
    pub fn id_rule(&self) -> Option<String> {
        let rule = self.mapping.id_rule.as_ref()?;
        Some(if self.mapping.ignores_id_header {
            format!("{rule}{IGNORES_ID_HEADER}")
        } else {
            rule.to_string()
        })
    }

    /// Whether [`Mapping::unwrap_unions`] is set.
    pub fn unwraps_unions(&self) -> bool {
        self.mapping.unwraps_unions
    }

    /// Whether [`Mapping::forward_header`] lists any header.
    pub fn forwards_headers(&self) -> bool {
        !self.mapping.forwarded_headers.is_empty()
    }

    /// The accepted versions of a contract: empty if all are, and `None` if it is not accepted.
    pub(crate) fn versions(&self, contract_id: &str) -> Option<&BTreeMap<u32, Check>> {
        self.contracts.get(contract_id).or_else(|| self.contracts.get(Self::ANY))
    }

    /// Reads the records of a schema registry's formats as JSON.
    pub fn set_decoder(&mut self, decoder: Arc<dyn Decoder>) {
        self.decoder = Some(decoder);
    }

    /// Like [`capture`](crate::capture), but keeps the headers that this subscription forwards or
    /// may need for an id. `is_null` says that the record's Kafka value was null.
    pub fn capture(&self, record: Record, headers: Vec<RawHeader<'_>>, is_null: bool) -> Record {
        pack(record, headers, is_null, &self.mapping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use application_core::inbox::consume::Reading;
    use application_core::inbox::ports::Headers;
    use domain_core::inbox::TroubleClass;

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
    fn only_a_payload_with_a_schema_must_be_strict() {
        // Strict JSON has no NUL and no unpaired surrogate.
        for payload in [r#"{"a":"\u0000"}"#, r#"{"a":"\ud800"}"#] {
            let read = |subscription: &mut Subscription| {
                let mapping = Mapping::default().default_contract("pay.paid");
                subscription.set_mapping(mapping).unwrap();
                let mut plain = record("", 1, "");
                plain.value = payload.into();
                let is_null = false;
                subscription.read(subscription.capture(plain, vec![(b"id", Some(b"1"))], is_null))
            };

            let (mut unchecked, mut checked) = (Subscription::new(99), Subscription::new(99));
            unchecked.add_unchecked("pay.paid");
            checked.add("pay.paid", 1, Arc::new(|_| Ok(())));
            assert!(
                matches!(read(&mut unchecked), Reading::Event(event) if event.payload() == payload)
            );
            assert!(matches!(read(&mut checked), Reading::Unreadable(..)));
        }
    }

    #[test]
    fn reads_subscribed_events_and_classifies_the_rest() {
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

        let mut contradicting_id_header = good.clone();
        contradicting_id_header.headers.id = Some("e-2".to_owned());

        let mut truncated = good.clone();
        truncated.value.truncate(100);

        for (record, class) in [
            (record("shop.order.placed", 2, "{}"), TroubleClass::UnknownContract),
            (record("shop.order.placed", 1, r#"{"total":1}"#), TroubleClass::InvalidPayload),
            (
                record("shop.order.placed", 1, &format!("{{\"a\":\"{}\"}}", "x".repeat(2_000))),
                TroubleClass::Unreadable,
            ),
            (contradicting_id_header, TroubleClass::Unreadable),
            (truncated, TroubleClass::Unreadable),
        ] {
            let read = subscription.read(record);
            assert!(
                matches!(&read, Reading::Unreadable(_, failure) if failure.class == class),
                "{read:?}"
            );
        }
    }
}
