//! Reads and changes topics and groups as an administrator's tools do.

use crate::app::{LIMIT, TestApp, eventually};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::Value;
use std::ops::Range;
use std::time::Duration;

/// The consumer group of the clients that only read. They never join it or commit offsets.
const READER_GROUP: &str = "oracle";

pub(super) struct Kafka {
    brokers: String,
    client: BaseConsumer,
}

impl Kafka {
    pub(super) fn at(brokers: &str) -> Self {
        Self { brokers: brokers.to_owned(), client: client(brokers, READER_GROUP) }
    }

    /// The offsets that each partition retains.
    pub(super) async fn offsets(&self, topic: &str) -> Vec<Range<i64>> {
        eventually("the topic's offsets", async || {
            let metadata = self.client.fetch_metadata(Some(topic), LIMIT).ok()?;
            let partitions = metadata.topics().first()?.partitions();
            let ranges = (0..).take(partitions.len()).map(|partition| {
                let watermarks = self.client.fetch_watermarks(topic, partition, LIMIT);
                watermarks.ok().map(|(start, end)| start..end)
            });
            let ranges: Option<Vec<_>> = ranges.collect();
            ranges.filter(|ranges| !ranges.is_empty())
        })
        .await
    }

    /// The number of records that were ever written to a topic.
    pub(super) async fn written(&self, topic: &str) -> i64 {
        let offsets = self.offsets(topic).await;
        offsets.iter().map(|range| range.end).sum()
    }

    /// The ids of the events that a topic retains, with duplicates.
    pub(super) async fn event_ids(&self, topic: &str) -> Vec<String> {
        let mut unread = self.offsets(topic).await;
        // A new client, because librdkafka caches the id of a topic that was recreated since.
        let reader = client(&self.brokers, READER_GROUP);
        let starts = unread.iter().map(|range| range.start);
        reader.assign(&positions(topic, starts)).unwrap();

        let mut ids = Vec::new();
        eventually("the whole topic is read", async || {
            while unread.iter().any(|range| !range.is_empty()) {
                let record = reader.poll(Duration::from_millis(500))?.ok()?;
                let envelope: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
                ids.push(envelope["eventId"].as_str().unwrap().to_owned());
                unread[usize::try_from(record.partition()).unwrap()].start = record.offset() + 1;
            }
            Some(())
        })
        .await;
        ids
    }

    /// Sets a group's offsets from outside. The broker accepts that once the group has no members.
    pub(super) async fn commit(&self, group: &str, offsets: &TopicPartitionList) {
        let tool = client(&self.brokers, group);
        eventually("the group's offsets are set", async || {
            tool.commit(offsets, CommitMode::Sync).ok()
        })
        .await;
    }
}

/// One offset for each partition, in partition order.
pub(super) fn positions(topic: &str, offsets: impl Iterator<Item = i64>) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in (0..).zip(offsets) {
        list.add_partition_offset(topic, partition, Offset::Offset(offset)).unwrap();
    }
    list
}

/// Deletes topics, so that many randomized runs do not slow the shared broker down.
pub(super) async fn delete_topics(app: &TestApp, topics: &[String]) {
    for topic in topics {
        app.topic_named(topic).delete().await;
    }
}

fn client(brokers: &str, group: &str) -> BaseConsumer {
    ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("fetch.wait.max.ms", "50")
        .create()
        .unwrap()
}
