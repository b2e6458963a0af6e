//! Optional settings shared by the relay's producer and the consumers.
//!
//! Invariant: a declared topic setting never replaces a value that the brokers report.

use crate::durability::Durability;
use crate::metadata::Topic;
use domain_core::lane::Partitioner;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Compression and declared topic settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The codec for produced records. Consumers read every codec.
    pub compression: Compression,
    /// Values assumed where the brokers report none, by topic and then by Kafka's name for the
    /// setting.
    pub declared_settings: BTreeMap<String, BTreeMap<String, String>>,
    /// The topics whose `cleanup.policy` may include `compact`.
    pub compactable_topics: BTreeSet<String>,
    /// Whether topics pass their check without the Write ACL, because another principal publishes
    /// to them.
    pub write_optional: bool,
    /// A consumer's `session.timeout.ms`: 10 seconds if unset, and at most two minutes.
    /// The brokers set their own limits.
    pub session_timeout: Option<Duration>,
    /// The bytes of records that all consumers of the process keep in memory together: 256 MiB if
    /// unset. Each running consumer uses an equal share, so give all of them the same value.
    pub consumer_memory: Option<usize>,
    /// The minimum retention and replication factor, by topic.
    #[doc(hidden)]
    pub durability: BTreeMap<String, Durability>,
    /// The partitioner of best-effort records, which are sent without the outbox, by topic.
    /// An outbox event gets its partition when it is appended.
    #[doc(hidden)]
    pub partitioners: BTreeMap<String, Partitioner>,
}

/// A codec for record batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed.
    #[default]
    None,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Options {
    /// The minimums for a topic.
    #[doc(hidden)]
    pub fn durability_of(&self, topic: &str) -> Durability {
        self.durability.get(topic).copied().unwrap_or_default()
    }

    /// Adds the settings declared for topic `name` that the brokers did not report.
    pub fn fill_unreported(&self, name: &str, topic: &mut Topic) {
        for (setting, value) in self.declared_settings.get(name).into_iter().flatten() {
            topic.settings.entry(setting.clone()).or_insert_with(|| value.clone());
        }
    }
}

impl Compression {
    /// The value of Kafka's `compression.type`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd]
            .into_iter()
            .find(|codec| codec.as_str() == name)
    }
}
