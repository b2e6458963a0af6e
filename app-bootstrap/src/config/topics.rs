//! Compression, and the topic settings that a profile declares for brokers that do not report them.
//!
//! Invariant: every declaration belongs to a topic of the profile.

use super::index::Index;
use super::values::{Validation, Values};
use super::{Environment, Profile, Value, keys};
use outbound_messaging_kafka::{Compression, Durability, Options};
use std::collections::BTreeMap;

impl Profile {
    /// The codec for events and dead letters.
    pub fn compression(&self) -> Compression {
        Compression::from_name(self.get(keys::KAFKA_COMPRESSION)).expect("validated by the parser")
    }

    /// The declared, unverified settings by topic and then by Kafka's name for the setting.
    pub fn declared_settings(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let destinations = self.destinations.iter().map(|destination| {
            (&destination.topic, format!("destinations.{}.declared", destination.id))
        });
        let dead_letters = self.subscriptions.iter().filter_map(|subscription| {
            Some((
                subscription.dead_letter_topic.as_ref()?,
                format!("subscriptions.{}.dead-letter-declared", subscription.consumer),
            ))
        });

        let mut declared = BTreeMap::<_, BTreeMap<_, _>>::new();
        let index = Index::new(&self.settings);
        for (topic, table) in dead_letters.chain(destinations) {
            for (name, setting) in Values(&index).written_in(&table) {
                let value = match &setting.value {
                    Some(Value::Text(text)) => text.clone(),
                    Some(other) => other.to_string(),
                    None => continue,
                };
                declared.entry(topic.clone()).or_default().insert(name.to_owned(), value);
            }
        }
        declared
    }

    /// The consumer groups declared for a destination.
    pub fn consumer_groups(&self, destination: &str) -> Vec<String> {
        let key = keys::DESTINATION_CONSUMER_GROUPS.of(destination);
        Values(&self.settings).list(key).to_vec()
    }

    /// Whether other outboxes publish to a destination's topic under the same name.
    pub(crate) fn shares_topic(&self, destination: &str) -> bool {
        self.find(keys::DESTINATION_SHARED_TOPIC.of(destination)) == Some("true")
    }

    pub(crate) fn kafka_options(&self) -> Options {
        let mut options = Options::default();
        options.compression = self.compression();
        options.session_timeout = Some(self.get(keys::KAFKA_SESSION_TIMEOUT));
        options.consumer_memory = usize::try_from(self.consumer_memory()).ok();
        options.declared_settings = self.declared_settings();

        let compactable = self
            .destinations
            .iter()
            .filter(|destination| self.allows_compaction(destination.id.as_str()));
        options.compactable_topics =
            compactable.map(|destination| destination.topic.clone()).collect();
        options.durability = self.durability();
        options
    }

    /// The minimums of each destination's and dead-letter topic.
    fn durability(&self) -> BTreeMap<String, Durability> {
        let default = Durability {
            advised_replicas: match self.environment {
                Environment::Production => 3,
                Environment::Development => 1,
            },
            ..Durability::default()
        };

        let dead_letters = self
            .subscriptions
            .iter()
            .filter_map(|subscription| Some((subscription.dead_letter_topic.clone()?, default)));

        let destinations = self.destinations.iter().map(|destination| {
            let id = destination.id.as_str();
            let durability = Durability {
                minimum_retention: self.find(keys::DESTINATION_MINIMUM_RETENTION.of(id)),
                minimum_replicas: self.find(keys::DESTINATION_MINIMUM_REPLICATION_FACTOR.of(id)),
                ..default
            };
            (destination.topic.clone(), durability)
        });
        dead_letters.chain(destinations).collect()
    }
}

/// Rejects dead-letter settings of a subscription that has no dead-letter topic.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    for name in values.subscriptions() {
        let table = format!("subscriptions.{name}");
        let topic = keys::SUBSCRIPTION_DEAD_LETTER_TOPIC.of(name);
        let mut written = values.written_in(&table).map(|(key, _)| key);
        if !values.is_written(topic)
            && let Some(key) = written.find(|key| key.starts_with("dead-letter-"))
        {
            validation.reject(topic, format!("missing; {key} requires it"));
        }
    }
}
