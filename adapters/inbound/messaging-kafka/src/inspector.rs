//! Reads a topic's identity and a group's offsets without joining the group.
//!
//! Invariant: the client has its own connections and threads, so a request waits neither behind a consumer's long poll
//! nor on the async runtime.

use crate::sync::lock;
use domain_core::topic::{Commit, OffsetStamp, TopicIdentity};
use library_kafka::{Connection, WatchedConsumer, creation_failure, identify};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList, TopicPartitionListElem};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The timeout after a success, so that one unresponsive broker delays little. A retry gets the full timeout.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A read-only client for one topic and one consumer group. Its errors are messages for operators.
pub struct Inspector {
    /// Separate threads, because records wait for identity checks and must not wait for an offset request.
    identity_jobs: mpsc::Sender<Job>,
    offset_jobs: mpsc::Sender<Job>,
}

pub use application_core::jobs::ports::PartitionOffsets;

type Job = Box<dyn FnOnce(&Blocking) + Send>;

struct Blocking {
    client: Mutex<Arc<WatchedConsumer>>,
    config: ClientConfig,
    connection: Connection,
    topic: String,
    /// Whether the last identity request succeeded.
    connected: AtomicBool,
}

impl Inspector {
    /// Creates the client. The principal needs Describe on the topic and the group.
    ///
    /// # Errors
    /// The client or its threads could not be created.
    pub fn new(connection: &Connection, topic: &str, group: &str) -> Result<Self, String> {
        let explain = |error: KafkaError| creation_failure(&error).reason;
        let mut config = connection.client_config();
        config
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            // Another producer's open transaction must not hide the records behind it.
            .set("isolation.level", "read_uncommitted");
        let blocking = Arc::new(Blocking {
            client: Mutex::new(Arc::new(
                WatchedConsumer::new(connection, &config).map_err(explain)?,
            )),
            config,
            connection: connection.clone(),
            topic: topic.to_owned(),
            connected: AtomicBool::new(false),
        });
        let spawn = || {
            let (sender, jobs) = mpsc::channel::<Job>();
            let blocking = Arc::clone(&blocking);
            std::thread::Builder::new()
                .name("kafka-inspector".to_owned())
                .spawn(move || jobs.iter().for_each(|job| job(&blocking)))
                .map(|_| sender)
                .map_err(|error| error.to_string())
        };
        Ok(Self {
            identity_jobs: spawn()?,
            offset_jobs: spawn()?,
        })
    }

    /// The topic's identity and partition count.
    ///
    /// # Errors
    /// The brokers are unavailable, reject the login or do not have the topic.
    pub async fn identify(&self) -> Result<(TopicIdentity, i32), String> {
        run(&self.identity_jobs, Blocking::identify).await
    }

    /// Whether a broker answers that the topic does not exist.
    pub(crate) async fn is_missing(&self) -> bool {
        let ask =
            |blocking: &Blocking| {
                let client = blocking.client();
                let metadata = client.fetch_metadata(Some(&blocking.topic), SHORT_TIMEOUT);
                let error = metadata
                    .ok()
                    .and_then(|found| found.topics().first()?.error());
                Ok(error.map(Code::from) == Some(Code::UnknownTopicOrPartition)
                    && !client.is_foreign())
            };
        run(&self.identity_jobs, ask).await == Ok(true)
    }

    /// The offsets of these partitions.
    ///
    /// # Errors
    /// As [`Self::identify`], or a partition has no leader.
    pub async fn offsets(
        &self,
        partitions: Vec<i32>,
    ) -> Result<BTreeMap<i32, PartitionOffsets>, String> {
        run(&self.offset_jobs, move |blocking| {
            let client = blocking.client();
            blocking.offsets(&client, &partitions).map_err(|error| {
                blocking.replace_if_outdated(&client);
                format!(
                    "cannot read the offsets of topic {}: {error}",
                    blocking.topic
                )
            })
        })
        .await
    }
}

async fn run<T: Send + 'static>(
    jobs: &mpsc::Sender<Job>,
    job: impl FnOnce(&Blocking) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (reply, replied) = oneshot::channel();
    // A failed send drops `reply`, which is reported below.
    let _ = jobs.send(Box::new(move |blocking| {
        if !reply.is_closed() {
            drop(reply.send(job(blocking)));
        }
    }));
    replied
        .await
        .unwrap_or_else(|_| Err("the Kafka inspector thread has stopped".to_owned()))
}

impl Blocking {
    fn client(&self) -> Arc<WatchedConsumer> {
        Arc::clone(&lock(&self.client))
    }

    fn replace_if_outdated(&self, client: &Arc<WatchedConsumer>) {
        if client.is_outdated(&self.topic)
            && Arc::ptr_eq(client, &self.client())
            && let Ok(new) = WatchedConsumer::new(&self.connection, &self.config)
        {
            *lock(&self.client) = Arc::new(new);
        }
    }

    fn identify(&self) -> Result<(TopicIdentity, i32), String> {
        let (start, client) = (Instant::now(), self.client());
        let request = || {
            let mut timeout = SHORT_TIMEOUT;
            if !self.connected.load(Ordering::Relaxed) {
                timeout = self.connection.timeout;
                let metadata = client.fetch_metadata(Some(&self.topic), timeout);
                metadata.map_err(|error| format!("no Kafka broker answered: {error}"))?;
            }
            identify(client.client(), &self.topic, timeout)
                .and_then(|found| client.verify(&self.topic, &[]).map(|_| found))
                .map_err(|failure| failure.to_string())
        };
        let result = request();
        self.connected.store(result.is_ok(), Ordering::Relaxed);
        result.map_err(|reason| {
            self.replace_if_outdated(&client);
            let rejection = self
                .connection
                .security
                .token_failure()
                .or_else(|| client.context().rejection(start));
            rejection.map_or(reason, |failure| failure.to_string())
        })
    }

    fn offsets(
        &self,
        client: &WatchedConsumer,
        partitions: &[i32],
    ) -> KafkaResult<BTreeMap<i32, PartitionOffsets>> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let list = |offset| {
            let mut list = TopicPartitionList::with_capacity(partitions.len());
            for partition in partitions {
                list.add_partition_offset(&self.topic, *partition, offset)?;
            }
            KafkaResult::Ok(list)
        };
        let timeout = self.connection.timeout;
        let commits = client.committed_offsets(list(Offset::Invalid)?, timeout)?;
        // ListOffsets takes the two logical offsets in place of a timestamp.
        let starts = client.list_offsets(&self.topic, list(Offset::Beginning)?, timeout)?;
        let ends = client.list_offsets(&self.topic, list(Offset::End)?, timeout)?;
        let bound =
            |found: TopicPartitionListElem<'_>| match found.error().map(|()| found.offset())? {
                Offset::Offset(offset) => Ok(offset),
                _ => Err(KafkaError::OffsetFetch(Code::OffsetNotAvailable)),
            };
        let mut offsets = BTreeMap::new();
        for found in commits.elements() {
            found.error()?;
            let partition = found.partition();
            if let Some((start, end)) = starts
                .find_partition(&self.topic, partition)
                .zip(ends.find_partition(&self.topic, partition))
            {
                offsets.insert(
                    partition,
                    PartitionOffsets {
                        start: bound(start)?,
                        end: bound(end)?,
                        commit: commit_of(&found),
                    },
                );
            }
        }
        Ok(offsets)
    }
}

pub(crate) fn commit_of(found: &TopicPartitionListElem<'_>) -> Option<Commit> {
    match found.offset() {
        Offset::Offset(offset) => Some(Commit {
            offset,
            stamp: OffsetStamp::parse(found.metadata()),
        }),
        _ => None,
    }
}
