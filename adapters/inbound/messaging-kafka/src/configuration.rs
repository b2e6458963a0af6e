//! A subscription's configuration, and the librdkafka settings derived from it.
//!
//! Invariant: the timing of offset commits and the handling of out-of-range offsets are not
//! configurable.

use domain_core::inbox::Tries;
use library_consumer::ConfigurationError;
use library_kafka::{Connection, Options, Security, Throttle};
use rdkafka::config::ClientConfig;
use std::sync::Arc;

/// The room that a dead letter has for the headers which are added to its record.
const DEAD_LETTER_HEADER_BYTES: u32 = 4_096;

/// The configuration of a subscription to one topic.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// The broker addresses, security and timeout.
    pub connection: Connection,
    /// The topic.
    pub topic: String,
    /// The consumer group. Defaults to the consumer's name.
    pub group: Option<String>,
    /// The topic for records that cannot be applied, if their order does not matter. Without it,
    /// such a record is held and blocks later records with its key.
    pub dead_letter_topic: Option<String>,
    /// The maximum number of a partition's records that one transaction applies.
    pub window_records: usize,
    /// The maximum record size in bytes.
    pub record_bytes: u32,
    /// The retry policy for a failing handler.
    pub tries: Tries,
    /// Uses eager rebalancing, for a group with members that do not support the cooperative
    /// protocol.
    pub eager: bool,
}

/// The settings of a member's Kafka clients.
#[derive(Clone)]
pub(crate) struct ClientSettings {
    pub(crate) connection: Connection,
    pub(crate) options: Options,
    pub(crate) record_bytes: u32,
    pub(crate) eager: bool,
    /// The credentials for dead letters, if they differ from the consumer's.
    pub(crate) dead_letter_security: Option<Security>,
    /// Whether this outbox publishes to the topic. `None` if only its records can tell.
    pub(crate) is_own_destination: Option<bool>,
    /// A Kafka client id that tells this database's members from those of a copy of the database;
    /// see `ownership`.
    pub(crate) client_id: Option<String>,
    /// The quota delays of the member's fetches and dead letters.
    pub(crate) throttle: Arc<Throttle>,
}

impl Configuration {
    /// The default for `window_records`.
    pub const WINDOW_RECORDS: usize = 500;
    /// The default for `record_bytes`: Kafka's default `max.message.bytes`.
    pub const RECORD_BYTES: u32 = 1_048_588;

    /// A subscription with default settings.
    pub fn new(connection: Connection, topic: &str) -> Self {
        Self {
            connection,
            topic: topic.to_owned(),
            group: None,
            dead_letter_topic: None,
            window_records: Self::WINDOW_RECORDS,
            record_bytes: Self::RECORD_BYTES,
            tries: Tries::DEFAULT,
            eager: false,
        }
    }

    /// Validates the configuration, and reports all of its problems together.
    pub(crate) fn check(&self) -> Result<(), ConfigurationError> {
        let mut findings = self.connection.findings();
        if self.dead_letter_topic.as_ref() == Some(&self.topic) {
            findings.push("dead-letter-topic: must differ from the consumed topic".to_owned());
        }

        for (key, text) in [("topic", Some(&self.topic)), ("group", self.group.as_ref())] {
            if text.is_some_and(|text| text.is_empty() || text.chars().any(char::is_control)) {
                findings.push(format!("{key}: must not be empty or contain control characters"));
            }
        }

        if !(1..=10_000).contains(&self.window_records) {
            findings.push(format!(
                "window_records (the batch size) is {}; it must be between 1 and 10000",
                self.window_records
            ));
        }
        if findings.is_empty() { Ok(()) } else { Err(ConfigurationError(findings)) }
    }
}

impl ClientSettings {
    pub(crate) fn new(configuration: &Configuration) -> Self {
        Self {
            connection: configuration.connection.clone(),
            options: Options::default(),
            record_bytes: configuration.record_bytes,
            eager: configuration.eager,
            dead_letter_security: None,
            is_own_destination: None,
            client_id: None,
            throttle: Arc::default(),
        }
    }

    /// The settings of a client that reads records in this consumer group.
    pub(crate) fn consumer(&self, group: &str) -> ClientConfig {
        let strategy = if self.eager { "range" } else { "cooperative-sticky" };

        let mut config = library_kafka::client_config(&self.connection);
        config
            .set("group.id", group)
            .set("partition.assignment.strategy", strategy)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            // An out-of-range offset may mean lost records, so an operator must decide where to
            // resume.
            .set("auto.offset.reset", "error")
            .set("isolation.level", "read_committed")
            .set("check.crcs", "true")
            // Frequent refreshes find added partitions.
            // The maximum age is set because it defaults to three intervals.
            .set("topic.metadata.refresh.interval.ms", "3000")
            .set("metadata.max.age.ms", "900000")
            // A crashed member's partitions are reassigned after this time, unless
            // `Options::session_timeout` overrides it.
            .set("session.timeout.ms", "10000")
            .set("heartbeat.interval.ms", "2000")
            // This bounds a rebalance. The prefetcher's polls reset the timer too, so it takes the
            // partitions of a hung polling thread only once `poll_loop` has stopped the prefetcher.
            .set("max.poll.interval.ms", "120000")
            // The client's prefetch limits. A group member fits them to its memory share.
            .set("queued.min.messages", "5000")
            .set("queued.max.messages.kbytes", "8192")
            .set("fetch.queue.backoff.ms", "20")
            .set("fetch.wait.max.ms", "500")
            .set("fetch.message.max.bytes", self.record_bytes.to_string());
        config
    }

    /// The settings of the client that sends dead letters.
    pub(crate) fn producer(&self, connection: &Connection) -> ClientConfig {
        let bytes = self.record_bytes + DEAD_LETTER_HEADER_BYTES;
        // This must stay below the four timeouts for which `dead_letters::producer` waits.
        let deadline = connection.timeout * 3;

        let mut config = library_kafka::client_config(connection);
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("max.in.flight.requests.per.connection", "5")
            .set("delivery.timeout.ms", deadline.as_millis().to_string())
            .set("message.max.bytes", bytes.to_string())
            .set("partitioner", "murmur2_random")
            .set("compression.type", self.options.compression.as_str())
            // Statistics carry the quota delays.
            .set("statistics.interval.ms", "5000")
            .set("linger.ms", "0");
        config
    }
}
