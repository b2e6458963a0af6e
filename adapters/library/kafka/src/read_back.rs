//! Reads a topic from its start to its current end, for comparison with the outbox.
//!
//! Invariant: the reader joins no group and commits no offset, so it affects no consumer. The end
//! offsets are fetched before the first record. Headers are looked up by exact name, so names that
//! are not UTF-8 are ignored.

use crate::ffi::last_header;
use rdkafka::TopicPartitionList;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::Message as _;
use rdkafka::topic_partition_list::Offset;
use shared_contract::header;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A record read from the topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ReadBackRecord<'r> {
    /// The partition.
    pub partition: i32,
    /// The offset in the partition.
    pub offset: i64,
    /// The key's bytes, if it has one.
    pub key: Option<&'r [u8]>,
    /// The value's bytes; empty for a null value.
    pub value: &'r [u8],
    /// The last `id` header. Each header field is `None` if the header is absent or not UTF-8.
    pub id: Option<&'r str>,
    /// The last header `contract-id`.
    pub contract_id: Option<&'r str>,
    /// The last header `payload-version`.
    pub payload_version: Option<&'r str>,
}

/// Why a topic could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadBackError {
    /// The client could not be created, or a request failed.
    #[error("cannot read the Kafka topic")]
    Client(#[from] KafkaError),
    /// The topic does not exist, or time ran out before its end.
    #[error(
        "timed out before the end of the Kafka topic; check that it exists and that the brokers are reachable"
    )]
    Deadline,
}

/// Calls `each` for every record of a topic, in order within each partition, and returns the
/// partitions' end offsets. Blocks, and supports only plaintext connections.
///
/// # Errors
/// [`ReadBackError`]; `each` may already have received some records.
pub fn read_back_topic(
    brokers: &[String],
    topic: &str,
    timeout: Duration,
    mut each: impl FnMut(&ReadBackRecord<'_>),
) -> Result<BTreeMap<i32, i64>, ReadBackError> {
    let deadline = Instant::now() + timeout;
    let time_left = || deadline.saturating_duration_since(Instant::now());
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", brokers.join(","))
        .set("group.id", "countersign-read-back")
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        // A partition may end with a transaction marker instead of a record.
        .set("enable.partition.eof", "true")
        .set("allow.auto.create.topics", "false")
        .create()?;
    let metadata = consumer.fetch_metadata(Some(topic), time_left())?;
    let partitions = metadata.topics().first().map_or(&[][..], |found| found.partitions());
    if partitions.is_empty() {
        return Err(ReadBackError::Deadline);
    }

    let mut ends = BTreeMap::new();
    let mut assignment = TopicPartitionList::new();
    for partition in partitions {
        let (first, end) = consumer.fetch_watermarks(topic, partition.id(), time_left())?;
        ends.insert(partition.id(), end);
        if first < end {
            assignment.add_partition_offset(topic, partition.id(), Offset::Beginning)?;
        }
    }

    consumer.assign(&assignment)?;
    let mut finished_partitions = BTreeSet::new();
    while finished_partitions.len() < assignment.count() {
        match consumer.poll(time_left().min(Duration::from_millis(200))) {
            Some(Ok(message)) => {
                let header = |name| std::str::from_utf8(last_header(&message, name)?).ok();
                if message.offset() < ends[&message.partition()] {
                    each(&ReadBackRecord {
                        partition: message.partition(),
                        offset: message.offset(),
                        key: message.key(),
                        value: message.payload().unwrap_or_default(),
                        id: header(header::ID),
                        contract_id: header(header::CONTRACT_ID),
                        payload_version: header(header::PAYLOAD_VERSION),
                    });
                }
            }
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                finished_partitions.insert(partition);
            }
            // The client reconnects automatically.
            Some(Err(_)) | None if time_left().is_zero() => return Err(ReadBackError::Deadline),
            Some(Err(_)) | None => {}
        }
    }
    Ok(ends)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ffi::send_with_header;
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{BaseProducer, Producer as _};

    /// The wrapper's own header iteration would panic here.
    #[test]
    fn ignores_a_header_name_that_is_not_utf8() {
        const LIMIT: Duration = Duration::from_mins(1);
        let cluster = MockCluster::new(1).expect("mock cluster");
        cluster.create_topic("t", 1, 1).expect("topic");

        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .create()
            .expect("producer");
        for name in [&b"\xff\xfe"[..], b"id"] {
            send_with_header(producer.client(), "t", name, b"e-1");
        }

        producer.flush(LIMIT).expect("sent");
        let mut ids = Vec::new();
        let servers = [cluster.bootstrap_servers()];
        let ends = read_back_topic(&servers, "t", LIMIT, |record| {
            ids.push(record.id.map(str::to_owned));
        });
        assert_eq!(ends.expect("read"), BTreeMap::from([(0, 2)]));
        assert_eq!(ids, [None, Some("e-1".to_owned())]);
    }
}
