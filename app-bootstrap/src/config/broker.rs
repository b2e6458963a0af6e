//! The kind of broker that a profile's destinations share, and their topic names.

use super::values::Values;
use super::{Profile, keys};
use application_core::BrokerKind;
use domain_core::topic::{LogTopic, StreamSubject};

impl Profile {
    /// A profile without destinations reads other services' Kafka topics.
    pub(crate) fn broker(&self) -> BrokerKind {
        let first = self.destinations.first();
        first.map_or(BrokerKind::Kafka, |destination| BrokerKind::of_topic(&destination.topic))
    }

    /// Fails with the name of a feature that the profile's broker lacks.
    pub(crate) fn require_kafka(&self, feature: &str) -> anyhow::Result<()> {
        let destinations = match self.broker() {
            BrokerKind::JetStream => "are JetStream streams",
            BrokerKind::PostgreSql => "have PostgreSQL as their broker",
            _ => return Ok(()),
        };
        anyhow::bail!(
            "{feature} needs Kafka, but the destinations of {} {destinations}; use a profile with Kafka topics",
            self.file.display()
        )
    }
}

/// A destination's Kafka topic, or the topic name of its log or of its stream and subject.
pub(super) fn topic(values: Values<'_>, destination: &str) -> Option<String> {
    if values.is_written(keys::DESTINATION_BROKER.of(destination)) {
        return Some(LogTopic { destination }.to_string());
    }
    if let Some(topic) = values.find(keys::DESTINATION_TOPIC.of(destination)) {
        return Some(topic.to_owned());
    }

    let stream = values.find(keys::DESTINATION_STREAM.of(destination))?;
    let subject = values.find(keys::DESTINATION_SUBJECT.of(destination))?;
    Some(StreamSubject { stream, subject }.to_string())
}
