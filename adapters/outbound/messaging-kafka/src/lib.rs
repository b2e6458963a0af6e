//! Publishes batches of events to Kafka.
//!
//! `docs/guides/concepts.md` defines the terms that the modules share, such as lane and position.
//!
//! `kafka` selects a producer for each batch, `producer` enqueues the records in librdkafka, and
//! `reports` collects the delivery reports into one outcome, which `kafka` classifies for the
//! relay.
//!
//! Invariant: the acknowledged records of a lane are always a prefix of those sent. Two kinds of
//! producer ensure this. A shared producer fails fatally rather than leave a gap. The isolated
//! producer serves lanes that have failed, with one record in flight per lane and one record per
//! Kafka batch.
//!
//! A producer is replaced after a batch timeout, a fatal error, a change of credentials, or when it
//! has lost the cluster. New batches go to its replacement immediately, and it closes when its last
//! batch has completed.
#![forbid(unsafe_code)]

mod buffer;
mod cluster;
mod configuration;
mod kafka;
mod log_watch;
mod producer;
mod reports;
mod topic_reader;
mod usage;
mod write_access;

pub use configuration::{Configuration, ConfigurationError};
pub use kafka::Kafka;
pub use library_kafka::{
    Access, Authorities, ClientCertificate, ClientCredentials, Compression, Connection,
    Credentials, Evidence, EvidenceError, LoginError, MaterialError, MskIam, Options, Sasl,
    Security, Tls, TopicBinding,
};
pub use library_kafka::{Durability, tune_allocator};
pub use log_watch::LogWatch;
pub use topic_reader::KafkaTopicReader;
pub use usage::{ProducerStatistics, Usage};
pub use write_access::KafkaWriteAccess;

/// The version that the linked librdkafka reports, such as `2.12.1`.
pub fn librdkafka_version() -> String {
    rdkafka::util::get_rdkafka_version().1
}
