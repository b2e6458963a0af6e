//! One partition's records, released once they are known to come from the session's topic.
//!
//! librdkafka follows a recreated topic at its old position and reports nothing. So each batch waits for an identity
//! check that was sent after the batch was fetched. The next batch is checked while the current one is processed.
//!
//! The same check reads the contracts of the other members, if this one may filter out a record of the batch.
//!
//! Invariant: at most two batches are buffered, and nothing is released past a truncation, or from a record on that only
//! another member accepts.

use crate::record::copy;
use crate::shared::{Shared, Wait};
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::ports::Record;
use domain_core::inbox::Grant;
use rdkafka::Offset;
use rdkafka::consumer::base_consumer::{BaseConsumer, PartitionQueue};
use rdkafka::consumer::{Consumer as _, ConsumerContext};
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The records of a batch, unless the configured transaction size is larger.
const BATCH_RECORDS: usize = 2_000;
/// A batch ends with the record that reaches this size.
const BATCH_BYTES: usize = 4 << 20;
/// How often an idle partition checks for trailing transaction markers.
const MARKER_INTERVAL: Duration = Duration::from_secs(1);
/// How often a partition checks whether a short wait is over.
const SHORT_WAIT_POLL: Duration = Duration::from_millis(20);

pub(crate) struct Feed<C: ConsumerContext> {
    grant: Grant,
    queue: PartitionQueue<C>,
    batch_records: usize,
    client: Weak<BaseConsumer<C>>,
    shared: Arc<Shared>,
    ready: Arc<Notify>,
    verified: VecDeque<Record>,
    unverified: Option<Batch>,
    /// Whether the partition was assigned at a known offset rather than at the start of its log.
    resumed: bool,
    /// The offset after the last fetched record.
    fetched_to: Option<i64>,
    markers_checked: Instant,
}

struct Batch {
    records: VecDeque<Record>,
    /// The offset after these records is not in the log.
    out_of_range: bool,
    ticket: u64,
}

impl<C: ConsumerContext> Feed<C> {
    /// `ready` is notified whenever [`Self::take`] may have something new.
    pub(crate) fn new(
        shared: Arc<Shared>,
        grant: Grant,
        client: Weak<BaseConsumer<C>>,
        mut queue: PartitionQueue<C>,
        ready: &Arc<Notify>,
    ) -> Self {
        let notify = Arc::clone(ready);
        queue.set_nonempty_callback(move || notify.notify_one());
        Self {
            grant,
            queue,
            batch_records: shared.batch_records.max(BATCH_RECORDS),
            client,
            ready: Arc::clone(ready),
            verified: VecDeque::new(),
            unverified: None,
            resumed: shared.replay.is_some() || shared.session.was_resumed(grant.partition),
            fetched_to: None,
            markers_checked: Instant::now(),
            shared,
        }
    }

    /// Returns up to `most` records without waiting.
    pub(crate) fn take(&mut self, most: usize) -> Vec<Record> {
        // Neither the records nor the offset errors of another cluster count. The client is about to be replaced.
        let is_foreign =
            |client: Arc<BaseConsumer<C>>| self.shared.watch.is_foreign(client.client());
        if self.shared.session.is_ended() || self.client.upgrade().is_some_and(is_foreign) {
            return Vec::new();
        }
        if self.verified.is_empty()
            && let Some(batch) = self
                .unverified
                .take_if(|batch| self.shared.session.is_verified(batch.ticket))
        {
            self.verified = batch.records;
            match (
                batch.out_of_range,
                self.resumed || self.fetched_to.is_some(),
            ) {
                (false, _) => {}
                (true, true) => self.shared.status.truncated(self.grant.partition),
                // The lookup of the log's start failed. No offset was lost.
                (true, false) => self.shared.session.end(),
            }
        }
        if self.unverified.is_none() && !self.shared.status.is_truncated(self.grant.partition) {
            self.unverified = self.fetch();
        }
        let (count, wait) = self.admit(most);
        let mut waiting_for_peer = lock(&self.shared.session.waiting_for_peer);
        match wait {
            Some(Wait::Peer) => waiting_for_peer.insert(self.grant.partition),
            _ => waiting_for_peer.remove(&self.grant.partition),
        };
        drop(waiting_for_peer);
        let records: Vec<_> = self.verified.drain(..count).collect();
        if let Some(last) = records.last() {
            self.shared.status.queued(self.grant.partition, last.offset);
        }
        // The caller may take a short answer to mean that nothing else is ready.
        if count < most
            && wait.is_none()
            && self
                .unverified
                .as_ref()
                .is_some_and(|batch| self.shared.session.is_verified(batch.ticket))
        {
            self.ready.notify_one();
        }
        records
    }

    /// Prepares up to `most` records. Returns how many are ready, and what the next one waits for.
    fn admit(&mut self, most: usize) -> (usize, Option<Wait>) {
        let mut next = self.verified.iter_mut().take(most).enumerate();
        let waiting =
            next.find_map(|(count, record)| Some((count, self.shared.admit(record).err()?)));
        let Some((count, wait)) = waiting else {
            return (most.min(self.verified.len()), None);
        };
        if wait == Wait::Short {
            let ready = Arc::clone(&self.ready);
            tokio::spawn(async move {
                Sleep.sleep(SHORT_WAIT_POLL).await;
                ready.notify_one();
            });
        }
        (count, Some(wait))
    }

    fn fetch(&mut self) -> Option<Batch> {
        let (mut records, mut bytes, mut error) = (VecDeque::new(), 0, None::<KafkaError>);
        while error.is_none() && records.len() < self.batch_records && bytes < BATCH_BYTES {
            match self.queue.poll(Duration::ZERO) {
                Some(Ok(message)) => {
                    let record = copy(&message, &self.shared.origin, &self.shared.subscription);
                    bytes += record.value.len();
                    self.fetched_to = Some(record.offset + 1);
                    records.push_back(record);
                }
                Some(Err(found)) => error = Some(found),
                None => break,
            }
        }
        let out_of_range = error
            .take_if(|error| error.rdkafka_error_code() == Some(Code::AutoOffsetReset))
            .is_some();
        if let Some(error) = error {
            self.shared
                .status
                .fetch_failed(self.grant.partition, error.to_string());
        } else if !records.is_empty() {
            self.shared.status.fetched(self.grant.partition);
        }
        if records.is_empty() && !out_of_range {
            self.pass_markers();
            return None;
        }
        let may_filter = records.iter().any(|record| self.shared.may_filter(record));
        Some(Batch {
            records,
            out_of_range,
            ticket: self.shared.session.request_check(&self.ready, may_filter),
        })
    }

    /// Commits past transaction markers and aborted records at the end of the log, which would count as lag forever.
    fn pass_markers(&mut self) {
        let partition = self.grant.partition;
        if self.markers_checked.elapsed() < MARKER_INTERVAL
            || self.shared.ownership().next(partition) < self.fetched_to
        {
            return;
        }
        self.markers_checked = Instant::now();
        if let Some(Ok(positions)) = self.client.upgrade().map(|client| client.position())
            && let Some(Offset::Offset(next)) = positions
                .find_partition(&self.shared.topic, partition)
                .map(|found| found.offset())
        {
            self.shared.ownership().pass(self.grant, next);
        }
    }
}
