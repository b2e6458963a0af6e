//! Reads both ends of a topic's partitions. Reconciliation, which checks that delivered events are
//! still in their topic, uses them to detect lost records.
//!
//! Invariant: it fetches no record and joins no group, so it needs only Describe and
//! DescribeConfigs on the topic.

use application_core::history::ports::reconciliation::LogBounds;
use domain_core::verification::Cleanup;
use library_kafka::{Connection, Options, WatchedConsumer, identify};
use rdkafka::consumer::Consumer as _;
use rdkafka::{Offset, TopicPartitionList};
use std::time::{Duration, Instant};

/// One client for all topics of a cluster. Replace it after a failure.
pub struct LogWatch {
    consumer: WatchedConsumer,
    timeout: Duration,
}

impl LogWatch {
    /// `None` if the settings are unusable, which the producer reports.
    pub fn new(connection: &Connection) -> Option<Self> {
        let mut config = library_kafka::client_config(connection);
        // Otherwise another producer's open transaction would look like a lost end.
        config.set("isolation.level", "read_uncommitted");
        let consumer = WatchedConsumer::new(connection, &config).ok()?;
        let timeout = connection.timeout;
        Some(Self { consumer, timeout })
    }

    /// The first and the end offset of each of a topic's partitions, and its retention settings.
    /// Blocks for a few requests, and takes a setting from `options` if the brokers report none.
    /// `None` if the topic or one of its leaders is unavailable.
    pub fn bounds(&self, name: &str, options: &Options) -> Option<LogBounds> {
        let read_at = Instant::now();
        let client = self.consumer.client();
        // The client queues its connection errors until it is polled.
        self.consumer.serve_events();
        let topic = options.inspect_settings(client, name, self.timeout).ok()?;
        if topic.partitions.values().any(|partition| !partition.has_leader) {
            return None;
        }

        let (identity, partitions) = identify(client, name, self.timeout).ok()?;
        let mut starts = self.offsets(name, partitions, Offset::Beginning)?;
        let ends = self.offsets(name, partitions, Offset::End)?;
        // Confirms that the answers came from the expected cluster.
        self.consumer.verify(name, &Vec::from_iter(0..partitions)).ok()?;

        let cleanup = Cleanup::from_settings(&topic.settings);
        // `LogBounds` defines the starts as 0 if the retention is unknown, so that no record counts
        // as deleted by it.
        if !topic.settings.contains_key("retention.ms") {
            starts.fill(0);
        }

        let size_limit = topic.settings.get("retention.bytes").filter(|_| cleanup.limits_size);
        Some(LogBounds {
            read_at,
            identity,
            starts,
            ends,
            cleanup,
            size_limit: size_limit.and_then(|bytes| bytes.parse().ok()),
        })
    }

    /// The offset at one `end` of each partition, by partition number.
    fn offsets(&self, topic: &str, partitions: i32, end: Offset) -> Option<Vec<i64>> {
        let mut request = TopicPartitionList::new();
        for partition in 0..partitions {
            request.add_partition_offset(topic, partition, end).ok()?;
        }

        let response = self.consumer.offsets_for_times(request, self.timeout).ok()?;
        let offset = |partition| {
            let entry = response.find_partition(topic, partition)?;
            entry.error().ok()?;
            entry.offset().to_raw().filter(|offset| *offset >= 0)
        };
        (0..partitions).map(offset).collect()
    }
}
