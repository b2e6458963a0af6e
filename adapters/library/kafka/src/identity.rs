//! Fetches a topic's cluster id and topic id, which tell a recreated topic from the earlier one of
//! the same name.
//!
//! Invariant: the answer comes from a request sent during the call, never from the client's cache.

use crate::ffi::{cluster_id, describe_topic_id};
use crate::topic::refused;
use domain_core::failure::Failure;
use domain_core::topic::TopicIdentity;
use rdkafka::client::{Client, ClientContext};
use std::time::Duration;

/// Returns a topic's identity and partition count. Blocks for two metadata requests.
///
/// # Errors
/// The topic is missing or not authorized, or no broker answered in time.
pub fn identify<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    within: Duration,
) -> Result<(TopicIdentity, i32), Failure> {
    let (topic_id, partitions) = describe_topic_id(client, topic, within)
        .map_err(|code| refused(code, format!("topic {topic}: {code}")))?;
    // The same response has refreshed the cluster id.
    let cluster_id = cluster_id(client, Duration::ZERO);
    Ok((TopicIdentity { cluster_id, topic_id }, partitions))
}
