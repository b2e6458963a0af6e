//! The producer configuration, and the librdkafka settings derived from it.
//!
//! *Best-effort* records are sent without the outbox.
//!
//! Invariant: acknowledgements, retries and ordering are not configurable.

use crate::usage::INTERVAL;
use domain_core::identity::LogicalDestinationId;
use library_kafka::{Compression, Connection, Evidence, Options, TopicBinding};
use rdkafka::config::ClientConfig;
use std::collections::BTreeMap;
use std::time::Duration;

/// The configuration of the Kafka producers.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// The broker addresses, security and timeout.
    pub connection: Connection,
    /// The topic of each destination.
    pub destinations: BTreeMap<LogicalDestinationId, TopicBinding>,
    /// The size of the send buffer, which limits the bytes that all healthy lanes have in flight.
    pub buffer_bytes: u32,
    /// Signed provisioning evidence that the cluster must match, if required.
    pub evidence: Option<Evidence>,
}

/// All problems found in a configuration, displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigurationError(pub Vec<String>);

/// A configuration and its options, which are replaced together.
pub(crate) struct Setup {
    pub(crate) configuration: Configuration,
    pub(crate) options: Options,
}

/// Selects one of the producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// Batches the records of a group of healthy lanes. The groups are numbered from 0.
    Shared(usize),
    /// Sends each record in its own Kafka batch, for lanes that have failed and for best-effort
    /// records.
    Isolated,
}

impl Role {
    /// The producer that always runs, and also probes the cluster.
    pub(crate) const MAIN: Self = Self::Shared(0);
}

impl Configuration {
    /// The default for `buffer_bytes`.
    pub const BUFFER_BYTES: u32 = 64 << 20;

    /// The upper limit for `batch.size`, large enough for one of the relay's batches.
    const BATCH_BYTES: u32 = 1 << 20;

    /// Validates the configuration.
    ///
    /// # Errors
    /// [`ConfigurationError`] with every finding.
    pub fn check(&self) -> Result<(), ConfigurationError> {
        let mut findings = self.connection.findings();
        let mut topics = BTreeMap::new();
        for (destination, binding) in &self.destinations {
            let topic = &binding.topic;
            if !is_topic_name(topic) {
                findings.push(format!(
                    "destination {destination}: topic must be 1 to 249 characters of [A-Za-z0-9._-]"
                ));
            }

            if let Some(other) = topics.insert(topic, destination) {
                findings.push(format!(
                    "destinations {other} and {destination} share topic {topic}; give each destination its own topic"
                ));
            }

            if binding.message_bytes < 4_096 || binding.message_bytes > self.buffer_bytes {
                findings.push(format!(
                    "destination {destination}: message-bytes is {}; it must be between 4096 and buffer-bytes ({})",
                    binding.message_bytes, self.buffer_bytes
                ));
            }
        }

        if self.destinations.is_empty() {
            findings.push("destinations: at least one is required".to_owned());
        }
        if findings.is_empty() { Ok(()) } else { Err(ConfigurationError(findings)) }
    }

    /// How long a batch may be in flight.
    /// This leaves time to replace an unresponsive connection twice.
    pub(crate) fn deadline(&self) -> Duration {
        self.connection.timeout * 3
    }

    /// The librdkafka settings of the producer with this role.
    pub(crate) fn client_config(&self, role: Role, compression: Compression) -> ClientConfig {
        let millis = |duration: Duration| duration.as_millis().to_string();
        let limits = self.destinations.values().map(|binding| binding.message_bytes);
        let smallest = limits.clone().min();
        let largest = limits.max().unwrap_or(TopicBinding::MESSAGE_BYTES);

        // The broker rejects a whole batch that exceeds the topic's limit. 1 KiB is reserved for
        // framing.
        let batch =
            smallest.map_or(Self::BATCH_BYTES, |smallest| Self::BATCH_BYTES.min(smallest - 1_024));
        let (gapless, records_per_batch, linger_ms) = match role {
            // With the gapless guarantee, the producer fails fatally rather than store records
            // behind one that was rejected.
            Role::Shared(_) => ("true", "10000", "1"),
            // With one record per batch, a rejection identifies its record and affects no other.
            Role::Isolated => ("false", "1", "0"),
        };

        let mut config = library_kafka::client_config(&self.connection);
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("enable.gapless.guarantee", gapless)
            .set("max.in.flight.requests.per.connection", "5")
            .set("retries", "2147483647")
            .set("retry.backoff.ms", "100")
            .set("retry.backoff.max.ms", "1000")
            // The batch's deadline must expire first, or single records could time out and leave
            // gaps in it.
            .set("delivery.timeout.ms", millis(self.deadline() * 2))
            // Shorter than the socket timeout, so that the broker's timeout response still arrives.
            .set("request.timeout.ms", millis(self.connection.timeout * 4 / 5))
            .set("topic.metadata.propagation.max.ms", millis(self.connection.timeout))
            // The Java client's partitioner, so that a key keeps its partition when the publisher
            // changes.
            .set("partitioner", "murmur2_random")
            .set("linger.ms", linger_ms)
            .set("batch.num.messages", records_per_batch)
            .set("batch.size", batch.to_string())
            .set("message.max.bytes", largest.to_string())
            .set("queue.buffering.max.messages", "1000000")
            .set("queue.buffering.max.kbytes", (self.buffer_bytes / 1_024).to_string())
            .set("statistics.interval.ms", millis(INTERVAL))
            .set("compression.type", compression.as_str())
            .set("delivery.report.only.error", "false");
        config
    }
}

fn is_topic_name(name: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=249).contains(&name.len()) && name.bytes().all(legal) && !matches!(name, "." | "..")
}

#[cfg(test)]
mod tests {
    use super::*;
    use library_kafka::Security;

    #[test]
    fn reports_all_problems_at_once() {
        let binding = |topic: &str, message_bytes| TopicBinding {
            topic: topic.to_owned(),
            message_bytes,
            in_sync_replicas: 1,
        };

        let destination = |name| LogicalDestinationId::parse(name).expect("valid");
        let configuration = Configuration {
            connection: Connection {
                brokers: vec!["kafka-1".to_owned()],
                security: Security::Plaintext,
                timeout: Connection::TIMEOUT,
            },
            destinations: [
                (destination("a"), binding("shop events", 1_000_000)),
                (destination("b"), binding("same", 1_000_000)),
                (destination("c"), binding("same", 100)),
            ]
            .into(),
            buffer_bytes: Configuration::BUFFER_BYTES,
            evidence: None,
        };
        let ConfigurationError(findings) = configuration.check().expect_err("all wrong");
        assert_eq!(findings.len(), 4, "{findings:?}");

        for (finding, what) in
            findings.iter().zip(["brokers", "topic must be", "share", "message-bytes"])
        {
            assert!(finding.contains(what), "{finding}");
        }
    }
}
