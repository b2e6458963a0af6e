//! Reads a topic's identity (its cluster id and topic id) and a group's offsets without joining the
//! group.
//!
//! Invariant: its clients fetch no records, and each request has a thread of its own. A request
//! therefore waits neither behind a consumer's long poll, nor for another subscription, nor on the
//! async runtime.

mod client;

use crate::threads::DropOffThread;
use client::SharedClient;
use domain_core::topic::{Commit, OffsetStamp, TopicIdentity};
use library_consumer::source::SourceError;
use library_consumer::sync::lock;
use library_kafka::{
    Connection, WatchedConsumer, creation_failure, identify, on_thread, unanswered,
};
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList, TopicPartitionListElem};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use application_core::jobs::ports::PartitionOffsets;

/// The timeout after a success, so that one unresponsive broker delays little.
/// A retry gets the full timeout.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
const NO_THREAD: &str = "cannot start a thread for a Kafka request";

/// A read-only client for one topic and one consumer group. Its errors are messages for operators.
pub struct Inspector {
    shared: Arc<SharedClient>,
    topic: Arc<str>,
    group: String,
    /// Reads the group's commits, and starts on first use. The admin request for them shares the
    /// code path on which `DescribeConsumerGroups` aborts the process.
    group_client: Mutex<Option<DropOffThread<WatchedConsumer>>>,
    /// Whether the last identity request succeeded.
    connected: AtomicBool,
}

impl Inspector {
    /// Creates the client. The principal needs Describe on the topic and the group.
    ///
    /// # Errors
    /// The client or its threads could not be created.
    pub fn new(connection: &Connection, topic: &str, group: &str) -> Result<Self, String> {
        Ok(Self {
            shared: SharedClient::of(connection)
                .map_err(|error| creation_failure(&error).reason)?,
            topic: topic.into(),
            group: group.to_owned(),
            group_client: Mutex::default(),
            connected: AtomicBool::new(false),
        })
    }

    /// The topic's identity and partition count.
    ///
    /// # Errors
    /// The brokers are unavailable, reject the login or do not have the topic.
    pub async fn identify(&self) -> Result<(TopicIdentity, i32), String> {
        self.describe().await.map_err(|error| error.to_string())
    }

    /// Like [`Self::identify`]. A topic is `Missing` only if the previous call did not succeed,
    /// because a call after a success skips the extra request that detects it.
    pub(crate) async fn describe(&self) -> Result<(TopicIdentity, i32), SourceError> {
        let shared = Arc::clone(&self.shared);
        let is_connected = self.connected.load(Ordering::Relaxed);

        let request = self.ask(move |client, topic, timeout| {
            let is_missing = !is_connected && is_missing(client, topic, timeout)?;

            let timeout = if is_connected { SHORT_TIMEOUT } else { timeout };
            // `verify` checks that the answer came from the right cluster. Its list names the
            // partitions whose leaders are checked too, and none is needed here.
            let found = identify(client.client(), topic, timeout)
                .and_then(|found| client.verify(topic, &[]).map(|_| found))
                .map_err(|failure| {
                    let reason = failure.to_string();
                    if is_missing {
                        SourceError::Missing { reason }
                    } else {
                        SourceError::Unavailable { reason }
                    }
                })?;
            let (identity, _partitions) = &found;
            if let Some(id) = &identity.topic_id {
                shared.note_topic_id(client, topic, id);
            }
            Ok(found)
        });
        let result = request.await;

        self.connected.store(result.is_ok(), Ordering::Relaxed);
        result
    }

    /// The cluster's consumer groups that the principal may describe.
    ///
    /// # Errors
    /// A broker is unavailable.
    pub async fn groups(&self) -> Result<Vec<String>, String> {
        let request = self.ask(|client, topic, timeout| {
            client.fetch_metadata(Some(topic), timeout).map_err(SourceError::unavailable)?;
            let list = client.fetch_group_list(None, timeout).map_err(SourceError::unavailable)?;
            Ok(list.groups().iter().map(|group| group.name().to_owned()).collect())
        });
        request.await.map_err(|error| error.to_string())
    }

    /// The start and end of these partitions' logs, and the group's commit in each.
    ///
    /// # Errors
    /// As [`Self::identify`], or a partition has no leader.
    pub async fn offsets(
        &self,
        partitions: Vec<i32>,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, String> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }

        let client = self.group_client().map_err(|error| creation_failure(&error).reason)?;
        let topic = Arc::clone(&self.topic);
        let timeout = self.shared.connection.timeout;
        let asked = partitions.clone();
        let request = on_thread(move || {
            let found = commits(&client, &topic, &asked, timeout)
                .map_err(|error| unreadable(&topic, &client.explain(&error)))?;
            client.verify(&topic, &[]).map(|_| found).map_err(|failure| failure.reason)
        });

        let mut commits =
            request.await.ok_or(NO_THREAD)?.inspect_err(|_| self.close_group_client())?;
        let mut offsets = self.bounds(partitions).await.map_err(|error| error.to_string())?;
        for (partition, found) in &mut offsets {
            found.commit = commits.remove(partition).flatten();
        }
        Ok(offsets)
    }

    /// The start and end of these partitions' logs, without the group's commits.
    pub(crate) async fn bounds(
        &self,
        partitions: Vec<i32>,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, SourceError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }

        let shared = Arc::clone(&self.shared);
        let is_connected = self.connected.load(Ordering::Relaxed);
        let request = self.ask(move |client, topic, timeout| {
            bounds(client, topic, &partitions, timeout).map_err(|error| {
                // If the cluster still answers, the client has lost only the partitions' leaders.
                if is_connected && client.fetch_metadata(Some(topic), SHORT_TIMEOUT).is_ok() {
                    shared.note_leader_failure(client);
                }
                SourceError::unavailable(unreadable(topic, &error))
            })
        });
        request.await
    }

    /// Runs a blocking request with the shared client, the topic and the timeout. If it fails, a
    /// rejected login or a diagnosed connection problem replaces its less specific error.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(&WatchedConsumer, &str, Duration) -> Result<T, SourceError>
        + Send
        + 'static,
    ) -> Result<T, SourceError> {
        let shared = Arc::clone(&self.shared);
        let topic = Arc::clone(&self.topic);
        let answer = on_thread(move || {
            let start = Instant::now();
            let client = shared.get();
            request(&client, &topic, shared.connection.timeout).map_err(|error| {
                shared.note_failure(&client, &topic);
                let rejection = shared
                    .connection
                    .security
                    .token_failure()
                    .or_else(|| client.context().rejection(start))
                    .or_else(|| client.context().diagnose(&error));
                rejection.map_or(error, SourceError::unavailable)
            })
        });
        answer.await.ok_or_else(|| SourceError::unavailable(NO_THREAD))?
    }

    /// Closes the client that reads commits. The next read creates a new one.
    pub(crate) fn close_group_client(&self) {
        lock(&self.group_client).take();
    }

    fn group_client(&self) -> KafkaResult<Arc<WatchedConsumer>> {
        let mut open = lock(&self.group_client);
        if let Some(client) = &*open {
            return Ok(Arc::clone(client));
        }

        let mut config = library_kafka::client_config(&self.shared.connection);
        config
            .set("group.id", &self.group)
            .set("enable.auto.commit", "false")
            .set("isolation.level", "read_uncommitted");

        let client = Arc::new(WatchedConsumer::new(&self.shared.connection, &config)?);
        *open = Some(DropOffThread::new(Arc::clone(&client)));
        Ok(client)
    }
}

/// Whether a broker answers that the topic does not exist. The answer does not count if the client
/// is *foreign*: it has reached another cluster than its own.
fn is_missing(
    client: &WatchedConsumer,
    topic: &str,
    timeout: Duration,
) -> Result<bool, SourceError> {
    let metadata = client
        .fetch_metadata(Some(topic), timeout)
        .map_err(|error| SourceError::unavailable(unanswered(error.rdkafka_error_code()).reason))?;

    let error = metadata.topics().first().and_then(|topic| topic.error());
    Ok(error.map(Code::from) == Some(Code::UnknownTopicOrPartition) && !client.is_foreign())
}

fn unreadable(topic: &str, error: &impl std::fmt::Display) -> String {
    format!("cannot read the offsets of topic {topic}: {error}")
}

fn partition_list(
    topic: &str,
    partitions: &[i32],
    offset: Offset,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for partition in partitions {
        list.add_partition_offset(topic, *partition, offset)?;
    }
    Ok(list)
}

/// The commit of the client's group in each partition, if it has one.
fn commits(
    client: &WatchedConsumer,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, Option<Commit>>> {
    let found = client.fetch_commits(
        topic,
        partition_list(topic, partitions, Offset::Invalid)?,
        timeout,
    )?;
    found
        .elements()
        .iter()
        .map(|element| element.error().map(|()| (element.partition(), commit_of(element))))
        .collect()
}

/// The start and end offset of each partition's log.
fn bounds(
    client: &WatchedConsumer,
    topic: &str,
    partitions: &[i32],
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, PartitionOffsets>> {
    // ListOffsets takes the two logical offsets in place of a timestamp.
    let look_up =
        |end| client.list_offsets(topic, partition_list(topic, partitions, end)?, timeout);
    let starts = look_up(Offset::Beginning)?;
    let ends = look_up(Offset::End)?;
    let bound = |found: &TopicPartitionListElem<'_>| match found.error().map(|()| found.offset())? {
        Offset::Offset(offset) => Ok(offset),
        _ => Err(KafkaError::OffsetFetch(Code::OffsetNotAvailable)),
    };

    let mut offsets = BTreeMap::new();
    for start in starts.elements() {
        if let Some(end) = ends.find_partition(topic, start.partition()) {
            offsets.insert(
                start.partition(),
                PartitionOffsets { start: bound(&start)?, end: bound(&end)?, commit: None },
            );
        }
    }
    Ok(offsets)
}

/// A partition's committed offset, with the *stamp* in its metadata, which identifies the topic
/// that it was committed for.
pub(crate) fn commit_of(found: &TopicPartitionListElem<'_>) -> Option<Commit> {
    match found.offset() {
        Offset::Offset(offset) => {
            Some(Commit { offset, stamp: OffsetStamp::parse(found.metadata()) })
        }
        _ => None,
    }
}
