//! Group membership: starts a worker for each assigned partition, stops it on revocation, and
//! commits offsets. Offsets are first saved in the database, as *checkpoints*. Each commit carries
//! a *stamp* with the topic id, so that it is ignored if the topic is recreated. Ending the
//! *session* makes the consumer rejoin with a new client.
//!
//! Invariant: everything here but `abandon` runs on the polling thread. A partition is given to the
//! prefetcher before its first record is fetched. A revoked partition gets a grace period to finish
//! its batch, and later progress changes no offset.

use crate::inspector::commit_of;
use crate::message::Origin;
use crate::prefetch::{Context, Prefetcher};
use application_core::inbox::ports::AssignedPartition;
use application_core::watchdog::Liveness;
use library_consumer::checkpoints::{checkpointed_stamp, origin_of};
use library_consumer::partition::Worker;
use library_consumer::shared::Shared;
use library_consumer::sync::lock;
use library_kafka::{ClientWatch, Throttle};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::BaseConsumer;
use rdkafka::consumer::{CommitMode, Consumer as _, ConsumerContext, RebalanceProtocol};
use rdkafka::error::KafkaError;
use rdkafka::statistics::Statistics;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::{RDKafkaErrorCode as Code, RDKafkaRespErr};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long to retry fetching the committed offsets before the session is restarted.
const OFFSET_FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the polling thread waits for the database to choose the first offsets, and to save the
/// last ones.
const RESUME_TIMEOUT: Duration = Duration::from_secs(15);
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of one request for the committed offsets, and the delay before the next.
const OFFSET_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const OFFSET_RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) type Client = BaseConsumer<Membership>;

/// The Kafka client's context, which receives its rebalance, error and statistics callbacks.
pub(crate) struct Membership {
    pub(crate) shared: Arc<Shared>,
    pub(crate) origin: Origin,
    /// Detects that the client has lost its cluster, or has reached another (*foreign*) one.
    pub(crate) watch: Arc<ClientWatch>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) runtime: Handle,
    pub(crate) client: OnceLock<Weak<Client>>,
    pub(crate) workers: Mutex<BTreeMap<i32, Worker>>,
    pub(crate) prefetcher: Prefetcher<Self>,
    /// The polling thread's heartbeat, which `Liveness::stamp` renews. An *unwatched* call may
    /// block for any time.
    pub(crate) liveness: Liveness,
    /// Set once that thread has hung. If it continues after all, another member has its partitions.
    pub(crate) abandoned: AtomicBool,
}

impl Context for Membership {
    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn watch(&self) -> &ClientWatch {
        &self.watch
    }

    fn origin(&self) -> &Origin {
        &self.origin
    }
}

impl Membership {
    /// Stops all work of a member whose polling thread has hung. The client is then no longer
    /// polled, and leaves its group after `max.poll.interval.ms`.
    pub(crate) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Release);
        self.shared.session.end();
        self.prefetcher.stop();
        lock(&self.workers).values().for_each(Worker::abort);

        let status = &self.shared.status;
        for partition in status.partitions() {
            status.revoked(partition);
        }
    }

    fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Starts the prefetching and the worker of an assigned partition.
    fn start_partition(&self, partition: i32, first: Offset) {
        let client = self.client.get().and_then(Weak::upgrade);
        let Some(client) = client.filter(|_| !self.is_abandoned()) else {
            // The client is being closed.
            return;
        };

        let grant = self.shared.ownership().assign(partition);
        self.shared.status.assigned(partition);
        let ready = Arc::default();
        let buffer = self.prefetcher.add(&client, grant, first, &ready);
        let worker = Worker::start(&self.runtime, Arc::clone(&self.shared), grant, buffer, ready);
        lock(&self.workers).insert(partition, worker);
    }

    /// Stops the workers of these partitions, or of all.
    /// Commits their offsets unless the assignment was `lost`.
    pub(crate) fn end(&self, client: &Client, partitions: Option<&[i32]>, lost: bool) {
        let mut workers = lock(&self.workers);
        let revoked: Vec<_> = match partitions {
            Some(partitions) => {
                partitions.iter().filter_map(|partition| workers.remove_entry(partition)).collect()
            }
            None => std::mem::take(&mut *workers).into_iter().collect(),
        };
        drop(workers);

        let checkpoints = &self.shared.checkpoints;
        let grace = if lost { Duration::ZERO } else { self.shared.grace_period() };
        let until = Instant::now() + grace;
        let revoked: Vec<_> =
            revoked.into_iter().map(|(partition, worker)| (partition, worker.stop())).collect();
        for (_, stopping) in &revoked {
            self.liveness.unwatched_blocking(|| stopping.wait(until));
        }

        if !lost && !self.is_abandoned() {
            if checkpoints.is_behind(&self.shared.ownership) {
                let shared = Arc::clone(&self.shared);
                self.wait_for(SAVE_TIMEOUT, async move { shared.save_checkpoints().await });
            }
            // A synchronous commit can block for minutes.
            // Closing the client waits for an asynchronous one.
            let is_closing = self.shared.session.is_ended() || self.watch.is_lost();
            let mode = if is_closing { CommitMode::Async } else { CommitMode::Sync };
            self.liveness.unwatched_blocking(|| self.commit(client, mode));
        }

        // Release the partitions last, because only an owned partition's offset is committed.
        for (partition, _) in revoked {
            self.prefetcher.remove(client, partition);
            checkpoints.revoke(partition);
            self.shared.ownership().revoke(partition);
            // The consumer may be running again, with the same status.
            if !self.is_abandoned() {
                self.shared.status.revoked(partition);
            }
            self.liveness.stamp();
        }
    }

    /// Commits every offset that has advanced.
    pub(crate) fn commit(&self, client: &Client, mode: CommitMode) {
        let due = self.shared.committable().take();
        if due.is_empty() || self.is_abandoned() || self.watch.is_foreign(client.client()) {
            return;
        }

        let mut offsets = TopicPartitionList::with_capacity(due.len());
        let stamp = checkpointed_stamp(&self.shared.session.stamp);
        for (partition, next) in due {
            let mut entry = offsets.add_partition(&self.shared.topic, partition);
            entry.set_metadata(&stamp);
            let added = entry.set_offset(Offset::Offset(next));
            debug_assert!(added.is_ok(), "an offset is not negative");
        }

        if let Err(error) = client.commit(&offsets, mode) {
            // At worst the records are redelivered, and the inbox deduplicates them.
            tracing::debug!(%error, "offset commit failed; retrying");
            self.shared.committable().retake();
        }
    }

    /// Where a partition without a saved position starts. A replay skips the partitions that are
    /// not in its range.
    fn default_offset(&self, partition: i32) -> Offset {
        let Some(replay) = &self.shared.replay else {
            return Offset::Beginning;
        };
        let range = replay.range(partition);
        range.map_or(Offset::End, |range| Offset::Offset(range.begin))
    }

    /// Sets each partition's first offset: the group's position, or else the start of the log or of
    /// the replay's range.
    fn seek(&self, client: &Client, partitions: &mut TopicPartitionList) {
        let until = Instant::now() + OFFSET_FETCH_TIMEOUT;
        let committed = loop {
            // A client that closes in the background must not disturb its successor.
            if self.shared.session.is_ended() {
                return;
            }

            let fetched = client.committed_offsets(partitions.clone(), OFFSET_REQUEST_TIMEOUT);
            self.liveness.stamp();
            match fetched {
                _ if self.watch.is_foreign(client.client()) => {
                    return self.shared.session.end();
                }
                Ok(committed) if is_complete(&committed) => break committed,
                // An authorization error returns immediately, so pause before retrying.
                _ if Instant::now() < until => std::thread::park_timeout(OFFSET_RETRY_DELAY),
                // The client would use the committed offsets without checking their stamps.
                _ => return self.shared.session.end(),
            }
        };

        let Some(offsets) = self.resume(&committed) else {
            return self.shared.session.end();
        };

        for (partition, next) in offsets {
            self.shared.session.assign(partition, next);
            let offset = next.map_or_else(|| self.default_offset(partition), Offset::Offset);
            let placed = partitions.set_partition_offset(&self.shared.topic, partition, offset);
            debug_assert!(placed.is_ok(), "the list has the partitions that were asked for");
        }
    }

    /// Chooses each partition's first offset.
    /// `None` if the database did not decide, so that nothing may be read.
    fn resume(&self, committed: &TopicPartitionList) -> Option<BTreeMap<i32, Option<i64>>> {
        let session = &self.shared.session;
        let committed = committed.elements();
        let assigned = committed.iter().map(|element| {
            let partition = element.partition();
            let offset =
                commit_of(element).and_then(|commit| session.valid_offset(partition, &commit));
            let commit = offset.map(|offset| (offset, origin_of(element.metadata())));
            AssignedPartition { partition, commit }
        });
        let assigned: Vec<_> = assigned.collect();

        let shared = Arc::clone(&self.shared);
        if assigned.is_empty() {
            return Some(BTreeMap::new());
        }

        self.wait_for(RESUME_TIMEOUT, async move {
            let offsets = shared.checkpoints.resume(&assigned).await;
            offsets.map_err(|error| shared.checkpoint_failed(error)).ok()
        })?
    }

    /// Runs a store call on the runtime and blocks until it returns.
    /// A call that times out is cancelled.
    fn wait_for<T: Send + 'static>(
        &self,
        timeout: Duration,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let task = self.runtime.spawn(async move { sender.send(call.await).is_ok() });
        receiver.recv_timeout(timeout).inspect_err(|_| task.abort()).ok()
    }
}

/// Whether every partition's offset was fetched.
/// A failed partition would otherwise look like one without a commit.
fn is_complete(committed: &TopicPartitionList) -> bool {
    let elements = committed.elements();
    elements.iter().all(|element| element.error().is_ok())
}

impl ClientContext for Membership {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.watch.log(level, facility, line);
    }

    fn stats(&self, statistics: Statistics) {
        self.throttle.record(Throttle::delay_in(&statistics), Instant::now());
        let topic = statistics.topics.get(&*self.shared.topic);
        for partition in topic.iter().flat_map(|topic| topic.partitions.values()) {
            // The client does not report a rejected asynchronous commit, which is common during a
            // rebalance.
            self.shared.committable().committed(partition.partition, partition.committed_offset);
            self.shared.checkpoints.note_commit(partition.partition, partition.committed_offset);

            let status = &self.shared.status;
            status.watermarks(partition.partition, partition.ls_offset, partition.hi_offset);
            // A rejected fetch carries no high watermark.
            if partition.hi_offset >= 0 {
                status.reads(partition.partition);
            }
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, reason, "Kafka client error");
        match error.rdkafka_error_code() {
            // The prefetcher receives these with the partition's records.
            None | Some(Code::AutoOffsetReset | Code::PartitionEOF) => {}
            Some(code) => {
                // The group rejects this member until its settings or the broker's change.
                let is_misconfigured = matches!(
                    code,
                    Code::InconsistentGroupProtocol
                        | Code::InvalidSessionTimeout
                        | Code::GroupMaxSizeReached
                );
                let refusal = self.watch.connections.refusal(code, reason);
                let refused = is_misconfigured || refusal.is_some();
                let reason = refusal.as_ref().map_or(reason, |refusal| &refusal.reason);
                self.shared.status.client_error(format!("{code}: {reason}"), refused);
            }
        }
    }
}

impl ConsumerContext for Membership {
    fn rebalance(
        &self,
        client: &Client,
        code: RDKafkaRespErr,
        partitions: &mut TopicPartitionList,
    ) {
        let partition_ids: Vec<_> =
            partitions.elements().iter().map(|element| element.partition()).collect();
        let cooperative = matches!(client.rebalance_protocol(), RebalanceProtocol::Cooperative);

        let done = if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            self.shared.consume.observer.rebalanced();
            tracing::info!(partitions = ?partition_ids, "partitions assigned");
            self.seek(client, partitions);
            for element in partitions.elements() {
                self.start_partition(element.partition(), element.offset());
            }

            if cooperative {
                client.incremental_assign(partitions)
            } else {
                client.assign(partitions)
            }
        } else {
            let lost = client.assignment_lost();
            tracing::info!(partitions = ?partition_ids, lost, "partitions revoked");
            if cooperative {
                self.end(client, Some(&partition_ids), lost);
                client.incremental_unassign(partitions)
            } else {
                self.end(client, None, lost);
                client.unassign()
            }
        };

        if let Err(error) = done {
            let refused = true;
            self.shared.status.client_error(
                format!("cannot apply the consumer group's partition assignment: {error}"),
                refused,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::config::ClientConfig;

    /// With a missing ACL, the call succeeds and the partition carries the error.
    #[test]
    fn partition_error_is_not_mistaken_for_a_missing_commit() {
        let client: BaseConsumer = ClientConfig::new()
            .set("group.id", "g")
            .set("enable.auto.offset.store", "false")
            .create()
            .expect("a client");
        let mut committed = TopicPartitionList::new();
        committed.add_partition_offset("t", 0, Offset::Invalid).expect("added");
        assert!(is_complete(&committed), "it has committed nothing");

        // The partition is not assigned, so the client sets an error on its entry.
        client.store_offsets(&committed).expect_err("refused");
        assert!(!is_complete(&committed));
    }
}
