//! The rules for a schema registry: which subject a contract version has, and when it may be
//! *pinned*. To pin a version is to store the registry's schema id in the database, so that the
//! relay can send while the registry is unavailable.
//!
//! Invariant: a pin never changes, and no schema with registry rules is pinned.

use crate::wire::{RegistrySchema, SchemaPin, SchemaType};
use std::collections::BTreeMap;

/// A schema registry. Each method fails with [`Self::Error`] if the registry cannot answer.
#[cfg_attr(test, mockall::automock(type Error = String;))]
#[async_trait::async_trait]
pub trait SchemaRegistry: Send + Sync {
    /// Why a call failed.
    type Error;

    /// The id and the rules of a schema under a subject. With `register`, a new schema is added.
    async fn look_up(
        &self,
        subject: &str,
        schema: &RegistrySchema,
        register: bool,
    ) -> Result<(u32, Rules), Self::Error>;

    /// Like [`look_up`](Self::look_up), but `None` if the subject lacks the schema.
    async fn find_id(
        &self,
        subject: &str,
        schema: &RegistrySchema,
    ) -> Result<Option<u32>, Self::Error>;

    /// The schema that a pin's id names now, with its rules; `None` if there is none.
    async fn pinned_schema(
        &self,
        pin: &SchemaPin,
    ) -> Result<Option<(RegistrySchema, Rules)>, Self::Error>;

    /// The rules of a subject's latest version; none if it has no version. Adding a rule creates a
    /// version, whose rules the subject's other producers run.
    async fn latest_rules(&self, subject: &str) -> Result<Rules, Self::Error>;
}

/// A schema's active rules, which the relay does not run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Names all of them, if there are any.
    pub all: Option<String>,
    /// Names those that change a record before it is sent, such as field encryption.
    pub transforming: Option<String>,
}

/// How a destination names its subjects, as Confluent's serializers do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectStrategy {
    /// `TOPIC-value`.
    Topic,
    /// The record type's name.
    Record,
    /// `TOPIC-RECORD`.
    TopicRecord,
}

/// A contract version that needs a subject.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    /// Its destination's name.
    pub destination: &'a str,
    /// Its destination's topic.
    pub topic: &'a str,
    /// Its destination's strategy.
    pub strategy: SubjectStrategy,
    /// The contract's name.
    pub contract: &'a str,
    /// Its schema.
    pub schema: &'a RegistrySchema,
    /// Whether the schema is a union of record types, which may change from version to version.
    pub is_union: bool,
}

/// The record type of each subject that has been assigned.
#[derive(Debug, Default)]
pub struct Subjects(BTreeMap<String, String>);

/// A subject would have versions of two record types, which no consumer could read as one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the record types {first} and {second} would share subject {subject}; set \
     destinations.{destination}.subjects to \"record\" or \"topic-record\""
)]
pub struct SharedSubject {
    first: String,
    second: String,
    subject: String,
    destination: String,
}

/// The relay runs no registry rule, so it would send in clear text what the rule encrypts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "subject {subject} has {rules}, which the relay cannot run; \
     use a subject without rules, or serialize the value in the application. \
     If the events may be sent without a rule, add \"{subject}/RULE\" to registry.ignored-rules"
)]
pub struct UnsupportedRules {
    subject: String,
    rules: String,
}

/// Why a contract version cannot be sent with this registry.
#[derive(Debug, PartialEq, Eq)]
pub enum PinError<E> {
    /// The registry failed to look its schema up, or to register it.
    LookUp(E),
    /// The registry failed to check its existing pin.
    Check(E),
    /// Its schema has rules, or its subject's latest version has one that changes records.
    Rules(UnsupportedRules),
    /// Its pinned id no longer names its schema, which the registry has under another.
    Conflict {
        /// The id that its events are sent with.
        pinned: u32,
        /// The registry's id.
        found: u32,
    },
}

impl Subjects {
    /// A version's subject: the one that its schema was copied from, or else that of the strategy.
    ///
    /// # Errors
    /// An earlier version of another record type has that subject.
    pub fn assign(&mut self, candidate: Candidate<'_>) -> Result<String, SharedSubject> {
        let Candidate { topic, schema, .. } = candidate;
        let record = record_type(candidate.contract, schema);
        let subject = schema.subject.clone().unwrap_or_else(|| match candidate.strategy {
            SubjectStrategy::Topic => format!("{topic}-value"),
            SubjectStrategy::Record => record.clone(),
            SubjectStrategy::TopicRecord => format!("{topic}-{record}"),
        });
        if candidate.is_union {
            return Ok(subject);
        }

        let first = self.0.entry(subject.clone()).or_insert_with(|| record.clone());
        if *first != record {
            let destination = candidate.destination.to_owned();
            return Err(SharedSubject {
                first: first.clone(),
                second: record,
                subject,
                destination,
            });
        }
        Ok(subject)
    }
}

/// A JSON Schema's record type is its title, or else its contract's name.
fn record_type(contract: &str, schema: &RegistrySchema) -> String {
    if schema.schema_type != SchemaType::Json {
        return schema.message.clone();
    }

    let document: serde_json::Value = serde_json::from_str(&schema.schema).unwrap_or_default();
    document["title"].as_str().unwrap_or(contract).to_owned()
}

impl Rules {
    /// Accepts a subject for a new contract version.
    ///
    /// # Errors
    /// It has rules.
    pub fn require_none(self, subject: &str) -> Result<(), UnsupportedRules> {
        self.all
            .map_or(Ok(()), |rules| Err(UnsupportedRules { subject: subject.to_owned(), rules }))
    }
}

/// The id that a version is sent with: that of its `pin`, or else the registry's.
pub async fn schema_id<R: SchemaRegistry>(
    registry: &R,
    subject: &str,
    schema: &RegistrySchema,
    pin: Option<&SchemaPin>,
    register: bool,
) -> Result<u32, PinError<R::Error>> {
    let (found, rules) =
        registry.look_up(subject, schema, register).await.map_err(PinError::LookUp)?;
    let Some(pin) = pin else {
        rules.require_none(subject).map_err(PinError::Rules)?;
        let latest = registry.latest_rules(subject).await.map_err(PinError::LookUp)?;
        return latest.transforming.map_or(Ok(found), |rules| {
            Err(PinError::Rules(UnsupportedRules { subject: subject.to_owned(), rules }))
        });
    };

    // One schema can have several ids.
    if pin.id == found || pinned_rules(registry, pin).await.map_err(PinError::Check)?.is_some() {
        Ok(pin.id)
    } else {
        Err(PinError::Conflict { pinned: pin.id, found })
    }
}

/// The rules of a pinned schema, or `None` if its id no longer names it.
///
/// # Errors
/// The registry's.
pub async fn pinned_rules<R: SchemaRegistry>(
    registry: &R,
    pin: &SchemaPin,
) -> Result<Option<Rules>, R::Error> {
    let Some((found, rules)) = registry.pinned_schema(pin).await? else {
        return Ok(None);
    };

    // A registry may have reformatted the text, and then finds it under its subject.
    let is_same = match &pin.schema.subject {
        _ if found.has_same_text(&pin.schema) => true,
        Some(subject) => registry.find_id(subject, &pin.schema).await? == Some(pin.id),
        None => false,
    };
    Ok(is_same.then_some(rules))
}

#[cfg(test)]
mod tests {
    use super::SubjectStrategy::{Record, Topic, TopicRecord};
    use super::*;
    use futures_executor::block_on;

    /// The id under which the mock registry has the schema `Order`.
    const REGISTRY_ID: u32 = 7;
    /// Another id, which an earlier publish has pinned.
    const PINNED_ID: u32 = 3;

    fn avro(record: &str) -> RegistrySchema {
        let mut schema = RegistrySchema::new(SchemaType::Avro, format!(r#"{{"name":"{record}"}}"#));
        record.clone_into(&mut schema.message);
        schema
    }

    fn candidate(strategy: SubjectStrategy, schema: &RegistrySchema) -> Candidate<'_> {
        let (destination, topic, contract) = ("shop", "shop.events", "shop.order.placed");
        Candidate { destination, topic, strategy, contract, schema, is_union: false }
    }

    fn pin(id: u32) -> SchemaPin {
        let mut schema = avro("Order");
        schema.subject = Some("orders".to_owned());
        SchemaPin::new(("shop.order.placed".to_owned(), 1), id, schema)
    }

    /// A registry that has the schema `Order` under `REGISTRY_ID`, with these rules.
    fn registry(rules: Option<&str>) -> MockSchemaRegistry {
        let rules = Rules { all: rules.map(str::to_owned), transforming: None };
        let mut registry = MockSchemaRegistry::new();
        registry.expect_look_up().returning(move |_, _, _| Ok((REGISTRY_ID, rules.clone())));
        registry.expect_latest_rules().returning(|_| Ok(Rules::default()));
        registry
    }

    fn resolve(
        registry: &MockSchemaRegistry,
        pin: Option<&SchemaPin>,
    ) -> Result<u32, PinError<String>> {
        let register = false;
        block_on(schema_id(registry, "orders", &avro("Order"), pin, register))
    }

    #[test]
    fn names_a_subject_by_its_strategy_unless_the_schema_came_from_one() {
        let json = |text: &str| RegistrySchema::new(SchemaType::Json, text.to_owned());
        for (strategy, schema, expected) in [
            (Topic, avro("Order"), "shop.events-value"),
            (Record, avro("Order"), "Order"),
            (TopicRecord, avro("Order"), "shop.events-Order"),
            (Record, json(r#"{"title":"Placed"}"#), "Placed"),
            (Record, json("{}"), "shop.order.placed"),
            (Record, pin(PINNED_ID).schema, "orders"),
        ] {
            let subject = Subjects::default().assign(candidate(strategy, &schema));
            assert_eq!(subject.as_deref(), Ok(expected));
        }
    }

    #[test]
    fn only_a_union_shares_a_subject_with_another_record_type() {
        let (order, refund, mut subjects) = (avro("Order"), avro("Refund"), Subjects::default());
        for same in [candidate(Topic, &order); 2] {
            subjects.assign(same).unwrap();
        }
        subjects.assign(Candidate { is_union: true, ..candidate(Topic, &refund) }).unwrap();

        let error = subjects.assign(candidate(Topic, &refund)).unwrap_err().to_string();
        assert!(
            error.contains("Order and Refund would share subject shop.events-value"),
            "{error}"
        );
    }

    #[test]
    fn rules_prevent_a_new_pin_and_leave_an_existing_one() {
        assert_eq!(resolve(&registry(None), None), Ok(REGISTRY_ID));

        let encrypting = registry(Some("rule mask (ENCRYPT)"));
        assert!(matches!(resolve(&encrypting, None), Err(PinError::Rules(_))));
        assert_eq!(resolve(&encrypting, Some(&pin(REGISTRY_ID))), Ok(REGISTRY_ID));
    }

    #[test]
    fn a_pin_stays_valid_only_while_its_id_names_its_schema() {
        let conflict = || Err(PinError::Conflict { pinned: PINNED_ID, found: REGISTRY_ID });
        // `named` is the record type that the pinned id names now, and `id_under_subject` is the id
        // that the registry finds for the pinned text.
        for (named, id_under_subject, expected) in [
            (Some("Order"), None, Ok(PINNED_ID)),
            (Some("Reformatted"), Some(PINNED_ID), Ok(PINNED_ID)),
            (Some("Refund"), Some(REGISTRY_ID), conflict()),
            (Some("Refund"), None, conflict()),
            (None, None, conflict()),
        ] {
            let mut registry = registry(None);
            let schema = move |_: &_| Ok(named.map(|record| (avro(record), Rules::default())));
            registry.expect_pinned_schema().returning(schema);
            registry.expect_find_id().returning(move |_, _| Ok(id_under_subject));
            assert_eq!(resolve(&registry, Some(&pin(PINNED_ID))), expected, "{named:?}");
        }
    }

    #[test]
    fn an_outage_is_no_conflict() {
        let mut registry = registry(None);
        registry.expect_pinned_schema().returning(|_| Err("timed out".to_owned()));
        assert_eq!(
            resolve(&registry, Some(&pin(PINNED_ID))),
            Err(PinError::Check("timed out".to_owned()))
        );
    }
}
