//! Topic ids, which the Rust wrapper does not expose.

use super::{describe_with, text, topic_of};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::time::Duration;

/// The all-zero id, which stands for "not reported".
const NO_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// A topic's id and its partition count, which is positive.
pub(crate) fn describe_topic_id<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    timeout: Duration,
) -> Result<(Option<String>, i32), Code> {
    let with_permissions = false;
    let described =
        describe_with(client, &[name], timeout, with_permissions, read_id_and_partition_count)?
            .remove(name);
    described.ok_or(Code::UnknownTopicOrPartition)?
}

/// Extracts the id, if the brokers report one, and the partition count. A topic without partitions
/// is reported as having no leader.
///
/// # Safety
/// The description is alive.
unsafe fn read_id_and_partition_count(
    description: *const rd_kafka_TopicDescription_t,
) -> Result<(Option<String>, i32), Code> {
    // SAFETY: guaranteed by the caller.
    // The id and its text are fields of the description, and the text is copied.
    let ((topic, _), id) = unsafe {
        let id = rd_kafka_TopicDescription_topic_id(description);
        (topic_of(description)?, text(rd_kafka_Uuid_base64str(id)))
    };

    // librdkafka uses the standard base64 alphabet, Kafka's tools the URL-safe one.
    let id = id.filter(|id| id != NO_ID).map(|id| id.replace('+', "-").replace('/', "_"));
    match i32::try_from(topic.partitions.len()) {
        Ok(partitions @ 1..) => Ok((id, partitions)),
        _ => Err(Code::LeaderNotAvailable),
    }
}
