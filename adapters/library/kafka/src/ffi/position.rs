//! Leader epochs, which the Rust wrapper does not expose.

use super::MessageRef;
use rdkafka::bindings::rd_kafka_topic_partition_set_leader_epoch;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaResult;
use rdkafka::message::BorrowedMessage;
use rdkafka::{Offset, TopicPartitionList};
use std::time::Duration;

/// A seek waits only for the client's own thread.
const SEEK_TIMEOUT: Duration = Duration::from_secs(10);

/// A record's offset and leader epoch.
/// With the epoch, the client detects that the log was truncated meanwhile.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub(super) offset: i64,
    pub(super) epoch: i32,
}

impl Position {
    /// The position of a fetched record.
    pub fn of(message: &BorrowedMessage<'_>) -> Self {
        MessageRef::of(message).position()
    }

    /// A position that was taken apart with [`Self::offset`] and [`Self::leader_epoch`].
    pub fn new(offset: i64, leader_epoch: i32) -> Self {
        Self { offset, epoch: leader_epoch }
    }

    /// The record's offset.
    pub fn offset(self) -> i64 {
        self.offset
    }

    /// Its leader epoch, or -1 if that is unknown.
    pub fn leader_epoch(self) -> i32 {
        self.epoch
    }

    /// Makes this the next record that the consumer returns for a partition.
    ///
    /// # Errors
    /// The consumer is not fetching the partition.
    pub fn seek<C: ConsumerContext>(
        self,
        consumer: &BaseConsumer<C>,
        topic: &str,
        partition: i32,
    ) -> KafkaResult<()> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::Offset(self.offset))?;
        // SAFETY: the list is alive, is not shared, and has one element.
        unsafe { rd_kafka_topic_partition_set_leader_epoch((*list.ptr()).elems, self.epoch) };
        let results = consumer.seek_partitions(list, SEEK_TIMEOUT)?;
        results.elements().iter().try_for_each(|result| result.error())
    }
}
