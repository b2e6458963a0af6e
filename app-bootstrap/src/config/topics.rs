//! Derives the Kafka client's options and each topic's requirements from a profile. A topic's
//! *declared* settings are those that the profile states, for brokers that do not report them.
//!
//! Invariant: every declaration belongs to a topic of the profile.

use super::values::{Validation, Values};
use super::{Environment, Profile, Value, keys};
use outbound_messaging_kafka::{Durability, Options};
use std::collections::BTreeMap;

impl Profile {
    /// The declared, unverified settings by topic and then by Kafka's name for the setting.
    pub fn declared_settings(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let destinations =
            self.destinations.iter().map(|destination| (&destination.topic, &destination.declared));
        let dead_letters = self.subscriptions.iter().filter_map(|subscription| {
            Some((subscription.dead_letter_topic.as_ref()?, &subscription.dead_letter_declared))
        });

        let mut declared = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (topic, settings) in dead_letters.chain(destinations) {
            if !settings.is_empty() {
                declared.entry(topic.clone()).or_default().extend(settings.clone());
            }
        }
        declared
    }

    /// The consumer groups declared for a destination.
    pub fn consumer_groups(&self, destination: &str) -> Vec<String> {
        self.destination(destination).map(|found| found.consumer_groups.clone()).unwrap_or_default()
    }

    /// Whether other outboxes publish to a destination's topic under the same name.
    pub(crate) fn shares_topic(&self, destination: &str) -> bool {
        self.destination(destination).is_some_and(|found| found.is_shared)
    }

    pub(crate) fn kafka_options(&self) -> Options {
        let mut options = Options::default();
        options.compression = self.compression;
        options.session_timeout = Some(self.kafka.session_timeout);
        options.consumer_memory = usize::try_from(self.consumer_memory()).ok();
        options.declared_settings = self.declared_settings();

        let compactable =
            self.destinations.iter().filter(|destination| destination.allows_compaction);
        options.compactable_topics =
            compactable.map(|destination| destination.topic.clone()).collect();
        options.durability = self.durability();
        options
    }

    /// The retention and replication that each destination's topic and dead-letter topic needs.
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
            let durability = Durability {
                minimum_retention: destination.minimum_retention,
                minimum_replicas: destination.minimum_replicas,
                ..default
            };
            (destination.topic.clone(), durability)
        });
        dead_letters.chain(destinations).collect()
    }
}

/// The settings that a `declared` table states, by Kafka's names.
pub(super) fn declared(values: Values<'_>, table: &str) -> BTreeMap<String, String> {
    let entries = values.written_in(table).filter_map(|(name, setting)| {
        let value = match setting.value.as_ref()? {
            Value::Text(text) => text.clone(),
            other => other.to_string(),
        };
        Some((name.to_owned(), value))
    });
    entries.collect()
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
