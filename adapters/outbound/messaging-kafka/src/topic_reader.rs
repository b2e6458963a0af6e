//! Implements [`TopicReader`] on Kafka: reads a topic up to its current end offsets, without
//! joining a consumer group.
//!
//! Invariant: each read has its own client on a blocking thread, which holds at most two batches
//! and ends when its cursor is dropped.

use application_core::history::ports::topic_reader::{
    Offsets, ReadFrom, TopicCursor, TopicDescriber, TopicReadError, TopicReader, TopicRecord,
};
use async_trait::async_trait;
use domain_core::failure::{Failure, FailureClass};
use domain_core::verification::{Cleanup, TopicFacts};
use library_kafka::{
    Connection, Options, WatchedConsumer, all_headers, creation_failure, identify,
};
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{BorrowedMessage, Message as _};
use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

const BATCH_RECORDS: usize = 2_000;
const BATCH_BYTES: usize = 4 << 20;
const POLL: Duration = Duration::from_millis(100);
/// How long one attempt waits for other producers' transactions.
const TRANSACTION_WAIT: Duration = Duration::from_secs(5);
const COMMITTED: &str = "read_committed";

type Batch = Result<Option<Vec<TopicRecord>>, TopicReadError>;

/// Reads topics without joining a consumer group.
#[derive(Debug, Clone)]
pub struct KafkaTopicReader {
    connection: Connection,
    options: Options,
}

struct Cursor {
    topic: String,
    ends: Offsets,
    batches: mpsc::Receiver<Batch>,
    finished: bool,
}

struct Client {
    consumer: WatchedConsumer,
    topic: String,
    timeout: Duration,
}

impl KafkaTopicReader {
    /// Creates a reader. It connects at each read.
    pub fn new(connection: Connection) -> Self {
        let options = Options::default();
        Self { connection, options }
    }

    /// Assumes the declared topic settings where the brokers report none.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// Returns the end offsets and, unless `from` is `None`, the records up to them.
    async fn start(&self, topic: &str, from: Option<ReadFrom>) -> Result<Cursor, TopicReadError> {
        let connection = self.connection.clone();
        let name = topic.to_owned();
        let (opened, ends) = oneshot::channel();
        let (sender, batches) = mpsc::channel(1);

        tokio::task::spawn_blocking(move || {
            let open = Client::new(&connection, &name, COMMITTED).and_then(|client| {
                let assigned = client.assign(from.as_ref());
                Ok((assigned.map_err(|error| client.diagnose(&error))?, client))
            });
            match open {
                Ok(((ends, unread), client)) => {
                    drop(opened.send(Ok(ends)));
                    client.stream(unread, &sender);
                }
                Err(error) => drop(opened.send(Err(error))),
            }
        });

        Ok(Cursor {
            topic: topic.to_owned(),
            ends: ends.await.map_err(|_| interrupted(topic))??,
            batches,
            finished: false,
        })
    }
}

#[async_trait]
impl TopicReader for KafkaTopicReader {
    async fn end_offsets(&self, topic: &str) -> Result<Offsets, TopicReadError> {
        Ok(self.start(topic, None).await?.ends)
    }

    async fn read(
        &self,
        topic: &str,
        from: ReadFrom,
    ) -> Result<Box<dyn TopicCursor>, TopicReadError> {
        Ok(Box::new(self.start(topic, Some(from)).await?))
    }
}

#[async_trait]
impl TopicDescriber for KafkaTopicReader {
    async fn describe(&self, topic: &str) -> Result<TopicFacts, TopicReadError> {
        let reader = self.clone();
        let name = topic.to_owned();
        let facts = tokio::task::spawn_blocking(move || {
            Client::new(&reader.connection, &name, COMMITTED)?.describe(&reader.options)
        });
        facts.await.map_err(|_| interrupted(topic))?
    }

    async fn wait_for_transactions(&self, topic: &str) -> Result<(), TopicReadError> {
        let connection = self.connection.clone();
        let name = topic.to_owned();
        let waited = tokio::task::spawn_blocking(move || {
            // The end offset is the high watermark for this client, and the last stable offset for
            // the other.
            let written = Client::new(&connection, &name, "read_uncommitted")?.ends()?;
            Client::new(&connection, &name, COMMITTED)?.wait_until_stable(&written)
        });
        waited.await.map_err(|_| interrupted(topic))?
    }
}

#[async_trait]
impl TopicCursor for Cursor {
    fn end_offsets(&self) -> &Offsets {
        &self.ends
    }

    async fn next_batch(&mut self) -> Batch {
        if self.finished {
            return Ok(None);
        }
        let batch = self.batches.recv().await.ok_or_else(|| interrupted(&self.topic))??;
        self.finished = batch.is_none();
        Ok(batch)
    }
}

impl Client {
    fn new(connection: &Connection, topic: &str, isolation: &str) -> Result<Self, TopicReadError> {
        let explain = |error| unavailable(topic, creation_failure(&error).reason);
        let mut config = library_kafka::client_config(connection);
        config
            // librdkafka requires a group id even for a manual assignment.
            .set("group.id", "countersign-topic-reader")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "earliest")
            .set("isolation.level", isolation)
            // A partition may end with a transaction marker instead of a record.
            .set("enable.partition.eof", "true")
            .set("queued.max.messages.kbytes", "8192")
            .set("fetch.queue.backoff.ms", "20")
            .set("fetch.wait.max.ms", "100");

        Ok(Self {
            consumer: WatchedConsumer::new(connection, &config).map_err(explain)?,
            topic: topic.to_owned(),
            timeout: connection.timeout,
        })
    }

    fn describe(&self, options: &Options) -> Result<TopicFacts, TopicReadError> {
        let starts = (self.partitions()).and_then(|all| self.look_up(&all, Offset::Beginning));
        let start_offsets = starts.map_err(|error| self.diagnose(&error))?;
        let client = self.consumer.client();
        let name = self.topic.as_str();
        let explain = |failure: Failure| match failure.class {
            FailureClass::Unauthorized => TopicReadError::Unauthorized(name.to_owned()),
            _ => unavailable(name, failure.reason),
        };

        let (identity, _) = identify(client, name, self.timeout).map_err(explain)?;
        let topic = options.inspect_settings(client, name, self.timeout);
        self.consumer.verify(name, &[]).map_err(explain)?;
        Ok(TopicFacts {
            identity,
            cleanup: Cleanup::from_settings(&topic.map_err(explain)?.settings),
            start_offsets,
        })
    }

    fn ends(&self) -> Result<Offsets, TopicReadError> {
        let ends = (self.partitions()).and_then(|all| self.look_up(&all, Offset::End));
        ends.map_err(|error| self.diagnose(&error))
    }

    fn wait_until_stable(&self, written: &Offsets) -> Result<(), TopicReadError> {
        let start = Instant::now();
        loop {
            let stable = self.ends()?;
            let hidden = stable.iter().find(|(partition, end)| written.get(partition) > Some(end));
            let Some((partition, offset)) = hidden else {
                return Ok(());
            };

            if start.elapsed() > TRANSACTION_WAIT {
                let reason = format!(
                    "another producer's open transaction hides partition {partition} from offset {offset}, so the \
                     verification cannot tell what is missing until it ends"
                );
                return Err(unavailable(&self.topic, reason));
            }

            // Nothing is assigned, so this only waits.
            drop(self.consumer.poll(POLL));
        }
    }

    fn partitions(&self) -> KafkaResult<Vec<i32>> {
        let metadata = (self.consumer).fetch_metadata(Some(&self.topic), self.timeout)?;
        let mut partitions = Vec::new();
        for topic in metadata.topics() {
            if let Some(error) = topic.error() {
                return Err(KafkaError::MetadataFetch(error.into()));
            }
            partitions.extend(topic.partitions().iter().map(|partition| partition.id()));
        }
        Ok(partitions)
    }

    /// Returns the end offsets of all partitions, and of those that have records to read.
    fn assign(&self, from: Option<&ReadFrom>) -> KafkaResult<(Offsets, Offsets)> {
        let partitions = self.partitions()?;
        let ends = self.look_up(&partitions, Offset::End)?;
        if ends.len() < partitions.len() {
            return Err(KafkaError::OffsetFetch(Code::OffsetNotAvailable));
        }

        let starts = match from {
            None => Offsets::new(),
            // Negative timestamps have special meanings.
            Some(ReadFrom::Time(time)) => {
                self.look_up(&partitions, Offset::Offset(*time.max(&0)))?
            }
            Some(from) => {
                let mut starts = self.look_up(&partitions, Offset::Beginning)?;
                if let ReadFrom::Offsets(wanted) = from {
                    for (partition, start) in &mut starts {
                        let in_range = |at: &&i64| (*start..=ends[partition]).contains(at);
                        *start = *wanted.get(partition).filter(in_range).unwrap_or(start);
                    }
                }
                starts
            }
        };

        let mut assignment = TopicPartitionList::new();
        let mut unread = Offsets::new();
        for (partition, start) in starts {
            if start < ends[&partition] {
                assignment.add_partition_offset(&self.topic, partition, Offset::Offset(start))?;
                unread.insert(partition, ends[&partition]);
            }
        }

        self.consumer.assign(&assignment)?;
        Ok((ends, unread))
    }

    /// Resolves a timestamp or a logical offset.
    /// Omits a partition that has no record at or after the timestamp.
    fn look_up(&self, partitions: &[i32], position: Offset) -> KafkaResult<Offsets> {
        let mut request = TopicPartitionList::new();
        for partition in partitions {
            request.add_partition_offset(&self.topic, *partition, position)?;
        }

        let response = self.consumer.list_offsets(&self.topic, request, self.timeout)?;
        let mut offsets = Offsets::new();
        for entry in response.elements() {
            entry.error()?;
            if let Offset::Offset(offset) = entry.offset() {
                offsets.insert(entry.partition(), offset);
            }
        }
        Ok(offsets)
    }

    fn stream(&self, mut unread: Offsets, sender: &mpsc::Sender<Batch>) {
        loop {
            let batch = self.fill(&mut unread, || sender.is_closed());
            let last = !matches!(batch, Ok(Some(_)));
            if sender.blocking_send(batch).is_err() || last {
                return;
            }
        }
    }

    fn fill(&self, unread: &mut Offsets, cancelled: impl Fn() -> bool) -> Batch {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut progressed_at = Instant::now();

        while !unread.is_empty() && records.len() < BATCH_RECORDS && bytes < BATCH_BYTES {
            if cancelled() || progressed_at.elapsed() > self.timeout * 3 {
                return Err(unavailable(&self.topic, "the brokers stopped responding"));
            }

            match self.consumer.poll(POLL) {
                Some(Ok(message)) => {
                    let Some(&end) = unread.get(&message.partition()) else {
                        continue;
                    };

                    progressed_at = Instant::now();
                    if message.offset() < end {
                        bytes += message.key_len() + message.payload_len();
                        records.push(copy(&message));
                    }
                    if message.offset() + 1 >= end {
                        unread.remove(&message.partition());
                    }
                }
                Some(Err(KafkaError::PartitionEOF(partition))) => drop(unread.remove(&partition)),
                Some(Err(error)) => match self.explain(&error) {
                    // The client reconnects by itself.
                    TopicReadError::Unavailable { .. } => {}
                    error => return Err(error),
                },
                None => {}
            }
        }

        if self.consumer.is_foreign() {
            return Err(unavailable(&self.topic, "a broker's address has led to another cluster"));
        }
        Ok((!records.is_empty()).then_some(records))
    }

    fn explain(&self, error: &KafkaError) -> TopicReadError {
        let topic = self.topic.clone();
        match error.rdkafka_error_code() {
            Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => {
                TopicReadError::Missing(topic)
            }
            Some(Code::TopicAuthorizationFailed) => TopicReadError::Unauthorized(topic),
            _ => unavailable(&topic, error.to_string()),
        }
    }

    /// Like [`Self::explain`], for a request that precedes reading. It discards fetched records.
    fn diagnose(&self, error: &KafkaError) -> TopicReadError {
        match self.explain(error) {
            known @ (TopicReadError::Missing(_) | TopicReadError::Unauthorized(_)) => known,
            _ => unavailable(&self.topic, self.consumer.explain(error)),
        }
    }
}

fn copy(message: &BorrowedMessage<'_>) -> TopicRecord {
    TopicRecord {
        partition: message.partition(),
        offset: message.offset(),
        timestamp: message.timestamp().to_millis(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        headers: all_headers(message),
    }
}

fn interrupted(topic: &str) -> TopicReadError {
    unavailable(topic, "the read was interrupted")
}

fn unavailable(topic: &str, reason: impl Into<String>) -> TopicReadError {
    TopicReadError::Unavailable { topic: topic.to_owned(), reason: reason.into() }
}
