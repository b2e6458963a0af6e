//! Blocking reads of the topic and the offsets of a replay.
//!
//! Invariant: this client never joins a group and never commits.

use crate::configuration::ClientSettings;
use crate::message::{Origin, copy};
use application_core::inbox::ports::{CommitOrigin, OffsetRange, Record, ReplaySelection};
use application_core::inbox::replay::{Bounds, Tally};
use contracts::{Preparation, Subscription};
use domain_core::identity::ConsumerId;
use domain_core::instant::DatabaseInstant;
use library_consumer::checkpoints::origin_of;
use library_consumer::member::Member;
use library_kafka::{MessageRef, WatchedConsumer};
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long one poll waits for records.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// The timeout of the requests that measure progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Reader {
    client: WatchedConsumer,
    topic: Arc<str>,
    consumer: ConsumerId,
    timeout: Duration,
}

impl Reader {
    pub(super) fn new(member: &Member, settings: &ClientSettings) -> KafkaResult<Self> {
        let mut config = settings.consumer(&member.group);
        // A range may end with a transaction marker instead of a record.
        config.set("enable.partition.eof", "true");
        Ok(Self {
            client: WatchedConsumer::new(&settings.connection, &config)?,
            topic: member.topic.as_str().into(),
            consumer: member.consumer.id.clone(),
            timeout: settings.connection.timeout,
        })
    }

    /// Whether the client must be replaced, because it has lost its cluster or reached another.
    pub(super) fn is_outdated(&self) -> bool {
        self.client.is_outdated(&self.topic)
    }

    /// The log's range in each selected partition, and the offsets of the selection's times.
    pub(super) fn bounds(&self, selection: &ReplaySelection) -> KafkaResult<Vec<Bounds>> {
        let Self { client, topic, timeout, .. } = self;
        let metadata = client.fetch_metadata(Some(topic), *timeout)?;
        if let Some(error) = metadata.topics().iter().find_map(|topic| topic.error()) {
            return Err(KafkaError::MetadataFetch(error.into()));
        }

        let bounds = |partition| {
            let (begin, end) = self.watermarks(partition, *timeout)?;
            let offset_at = |time| self.offset_at(partition, time, end);
            Ok(Bounds {
                log: OffsetRange { partition, begin, end },
                since: selection.since.map(offset_at).transpose()?,
                until: selection.until.map(offset_at).transpose()?,
            })
        };

        metadata
            .topics()
            .iter()
            .flat_map(|topic| topic.partitions())
            .map(|partition| partition.id())
            .filter(|partition| selection.includes_partition(*partition))
            .map(bounds)
            .collect()
    }

    /// Reads the ranges, and adds each record to `tally`, which counts the replay's preview.
    /// Returns early, with an incomplete tally, once `cancelled` is set.
    pub(super) fn scan(
        &self,
        subscription: &Subscription,
        ranges: &[OffsetRange],
        mut tally: Tally,
        cancelled: &AtomicBool,
    ) -> KafkaResult<Tally> {
        let mut assignment = TopicPartitionList::with_capacity(ranges.len());
        for range in ranges {
            let begin = Offset::Offset(range.begin);
            assignment.add_partition_offset(&self.topic, range.partition, begin)?;
        }

        // An earlier scan has paused its finished partitions.
        self.client.assign(&assignment)?;
        self.client.resume(&assignment)?;
        let (identity, _) =
            library_kafka::identify(self.client.client(), &self.topic, self.timeout)
                .map_err(|failure| KafkaError::Subscription(failure.to_string()))?;
        let origin = Origin {
            topic: Arc::clone(&self.topic),
            topic_id: identity.topic_id,
            consumer: self.consumer.clone(),
            forwards_headers: subscription.forwards_headers(),
        };

        let ends: BTreeMap<_, _> =
            ranges.iter().map(|range| (range.partition, range.end)).collect();

        // A partition is finished at the last offset of its range, or at the end of its log.
        let mut unfinished: BTreeSet<_> = ends.keys().copied().collect();
        while !unfinished.is_empty() && !cancelled.load(Ordering::Acquire) {
            let finished_partition = match self.client.poll(POLL_TIMEOUT) {
                None => continue,
                Some(Err(KafkaError::PartitionEOF(partition))) => partition,
                Some(Err(error)) => return Err(error),
                Some(Ok(message)) => {
                    let record = copy(MessageRef::of(&message), &origin).into_record(subscription);
                    let partition = record.partition;
                    let offset = record.offset;
                    let end = ends.get(&partition).copied().unwrap_or(0);
                    if offset < end {
                        tally.add(decoded(subscription, record)?);
                    }
                    if offset + 1 < end {
                        continue;
                    }
                    partition
                }
            };
            unfinished.remove(&finished_partition);
            self.client.pause(&self.list(&[finished_partition]))?;
        }

        self.client.unassign()?;
        self.verify_cluster(&[]).map(|()| tally)
    }

    /// Each partition that has a commit, with its offset and the kind of client that made it.
    pub(super) fn committed(
        &self,
        partitions: &[i32],
    ) -> KafkaResult<Vec<(i32, i64, CommitOrigin)>> {
        let partitions = self.list(partitions);
        let committed = (self.client).committed_offsets(partitions, PROGRESS_TIMEOUT)?;
        self.verify_cluster(&[])?;
        let offsets = committed.elements().into_iter().filter_map(|entry| match entry.offset() {
            Offset::Offset(next) => Some((entry.partition(), next, origin_of(entry.metadata()))),
            _ => None,
        });
        Ok(offsets.collect())
    }

    pub(super) fn log_start(&self, partition: i32) -> KafkaResult<i64> {
        let (start, _end) = self.watermarks(partition, PROGRESS_TIMEOUT)?;
        Ok(start)
    }

    fn watermarks(&self, partition: i32, timeout: Duration) -> KafkaResult<(i64, i64)> {
        let watermarks = self.client.fetch_watermarks(&self.topic, partition, timeout)?;
        self.verify_cluster(&[partition]).map(|()| watermarks)
    }

    /// Checks that the answers so far came from the right cluster, also those of the leaders of
    /// these partitions.
    fn verify_cluster(&self, partitions: &[i32]) -> KafkaResult<()> {
        let verified = self.client.verify(&self.topic, partitions);
        verified.map(drop).map_err(|failure| KafkaError::Subscription(failure.reason))
    }

    /// The first offset written at or after `time`, or `end` if there is none.
    fn offset_at(&self, partition: i32, time: DatabaseInstant, end: i64) -> KafkaResult<i64> {
        let mut request = TopicPartitionList::new();
        // Negative timestamps have special meanings, and no record is that old.
        let millis = Offset::Offset((time.epoch_micros() / 1_000).max(0));
        request.add_partition_offset(&self.topic, partition, millis)?;
        let found = self.client.list_offsets(&self.topic, request, self.timeout)?;
        let offset = found.elements().first().map(|entry| entry.offset());
        Ok(match offset {
            Some(Offset::Offset(offset)) => offset,
            _ => end,
        })
    }

    fn list(&self, partitions: &[i32]) -> TopicPartitionList {
        let mut list = TopicPartitionList::with_capacity(partitions.len());
        for partition in partitions {
            list.add_partition(&self.topic, *partition);
        }
        list
    }
}

/// Decodes a record, and waits for its schema if that is loading.
/// A registry outage fails the scan, which is then repeated.
fn decoded(subscription: &Subscription, mut record: Record) -> KafkaResult<Record> {
    loop {
        match subscription.prepare(&mut record) {
            Preparation::Loading => std::thread::park_timeout(POLL_TIMEOUT),
            Preparation::Unavailable(reason) => return Err(KafkaError::Subscription(reason)),
            Preparation::Ready | Preparation::IdentifiedByRule => return Ok(record),
        }
    }
}
