//! Owning partitions: what is begun when one comes, and what is ended before it goes.
//!
//! Invariant: everything here runs on the thread that polls. A partition's queue is taken apart from the others'
//! before its first record is fetched. One that goes is given a moment to end its window; what it does after that
//! changes no offset.

use crate::consumer::ConsumerError;
use crate::inspector::commit_of;
use crate::partition::{Mode, Worker};
use crate::session::Session;
use crate::status::ConsumerStatus;
use application_core::inbox::consume::Consume;
use application_core::inbox::replay::Plan;
use domain_core::inbox::Ownership;
use library_kafka::{Throttle, provider_refusal};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::base_consumer::{BaseConsumer, PartitionQueue};
use rdkafka::consumer::{CommitMode, Consumer as _, ConsumerContext, RebalanceProtocol};
use rdkafka::error::KafkaError;
use rdkafka::statistics::Statistics;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::{RDKafkaErrorCode as Code, RDKafkaRespErr};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// What is under way in a partition may take this long when the partition goes.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// How long to ask where a group stands, before the session is restarted.
const ASKING: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) type Client = BaseConsumer<Membership>;
pub(crate) type Queue = PartitionQueue<Membership>;

/// The consumer's place in its group.
pub(crate) struct Membership {
    pub(crate) topic: Arc<str>,
    pub(crate) mode: Mode,
    /// How long a revoked partition may take to finish its work in flight.
    pub(crate) grace: Duration,
    pub(crate) window_records: usize,
    pub(crate) consume: Arc<Consume>,
    pub(crate) status: Arc<ConsumerStatus>,
    pub(crate) ownership: Arc<Mutex<Ownership>>,
    pub(crate) runtime: Handle,
    /// Stops the consumer when the store rejects a partition's request or a partition's task panics.
    pub(crate) failed: mpsc::UnboundedSender<ConsumerError>,
    pub(crate) client: OnceLock<Weak<Client>>,
    pub(crate) workers: Mutex<BTreeMap<i32, Worker>>,
    pub(crate) replay: Option<Arc<Plan>>,
    pub(crate) session: Arc<Session>,
}

impl Membership {
    pub(crate) fn ownership(&self) -> MutexGuard<'_, Ownership> {
        lock(&self.ownership)
    }

    fn begin(&self, partition: i32) {
        let client = self.client.get().and_then(Weak::upgrade);
        let queue = client.and_then(|client| client.split_partition_queue(&self.topic, partition));
        let Some(queue) = queue else {
            // The client is being closed.
            return;
        };
        let grant = self.ownership().assign(partition);
        self.status.assigned(partition);
        let worker = Worker::start(self, grant, queue);
        lock(&self.workers).insert(partition, worker);
    }

    /// Ends the work on these partitions, or on all, and commits how far it got, unless they are another's already.
    pub(crate) fn end(&self, client: &Client, partitions: Option<&[i32]>, lost: bool) {
        let mut workers = lock(&self.workers);
        let going: Vec<_> = match partitions {
            Some(partitions) => partitions
                .iter()
                .filter_map(|partition| workers.remove_entry(partition))
                .collect(),
            None => std::mem::take(&mut *workers).into_iter().collect(),
        };
        drop(workers);
        let until = Instant::now() + if lost { Duration::ZERO } else { self.grace };
        let going: Vec<_> = going
            .into_iter()
            .map(|(partition, worker)| (partition, worker.stop()))
            .collect();
        for (_, stopping) in &going {
            stopping.wait(until);
        }
        if !lost {
            self.commit(client, CommitMode::Sync);
        }
        for (partition, _) in going {
            self.ownership().revoke(partition);
            self.status.revoked(partition);
        }
    }

    /// Commits every offset that has grown.
    pub(crate) fn commit(&self, client: &Client, mode: CommitMode) {
        let due = self.ownership().take();
        if due.is_empty() {
            return;
        }
        let mut offsets = TopicPartitionList::with_capacity(due.len());
        let stamp = self.session.stamp.to_string();
        for (partition, next) in due {
            let mut entry = offsets.add_partition(&self.topic, partition);
            entry.set_metadata(&stamp);
            let added = entry.set_offset(Offset::Offset(next));
            debug_assert!(added.is_ok(), "an offset is not negative");
        }
        if let Err(error) = client.commit(&offsets, mode) {
            // What was done stays done: at worst its records come again, and are known.
            tracing::debug!(%error, "offset commit failed; retrying");
            self.ownership().retake();
        }
    }

    fn first(&self, partition: i32) -> Offset {
        let Some(replay) = &self.replay else {
            return Offset::Beginning;
        };
        let range = replay.range(partition);
        range.map_or(Offset::End, |range| Offset::Offset(range.begin))
    }

    /// Says where each partition begins: where the group got to, or at the first record for a new group; in a replay at
    /// the first one of what was counted.
    fn place(&self, client: &Client, partitions: &mut TopicPartitionList) {
        let until = Instant::now() + ASKING;
        let committed = loop {
            let asked = client.committed_offsets(partitions.clone(), Duration::from_secs(5));
            match asked {
                Ok(committed) if is_whole(&committed) => break committed,
                // A refusal comes at once.
                _ if Instant::now() < until && !self.session.is_ended() => {
                    std::thread::park_timeout(PAUSE)
                }
                // The client would use the committed offsets without checking their stamps.
                _ => return self.session.end(),
            }
        };
        for found in committed.elements() {
            let next = self
                .session
                .assign(found.partition(), commit_of(&found).as_ref());
            let offset = next.map_or_else(|| self.first(found.partition()), Offset::Offset);
            let placed = partitions.set_partition_offset(found.topic(), found.partition(), offset);
            debug_assert!(
                placed.is_ok(),
                "the list has the partitions that were asked for"
            );
        }
    }
}

/// Whether the brokers told of each partition. One that they did not tell of looks like a new group's.
fn is_whole(committed: &TopicPartitionList) -> bool {
    let elements = committed.elements();
    elements.iter().all(|found| found.error().is_ok())
}

impl ClientContext for Membership {
    fn log(&self, _: RDKafkaLogLevel, _: &str, message: &str) {
        tracing::debug!("{message}");
    }

    fn stats(&self, statistics: Statistics) {
        self.status
            .throttle
            .record(Throttle::delay_in(&statistics), Instant::now());
        let topic = statistics.topics.get(&*self.topic);
        for partition in topic.iter().flat_map(|topic| topic.partitions.values()) {
            // The client tells nobody that a commit was refused, as brokers do while a group's members change.
            self.ownership()
                .committed(partition.partition, partition.committed_offset);
            // An answer that refuses a partition does not tell its end.
            if partition.hi_offset >= 0 {
                self.status.reads(partition.partition);
            }
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, reason, "Kafka client error");
        match error.rdkafka_error_code() {
            // Its partition says so.
            None | Some(Code::AutoOffsetReset | Code::PartitionEOF) => {}
            Some(code) => {
                // Its group refuses it, and will until one of them has other settings.
                let unfit = matches!(
                    code,
                    Code::InconsistentGroupProtocol
                        | Code::InvalidSessionTimeout
                        | Code::GroupMaxSizeReached
                );
                let refused = unfit || provider_refusal(code, reason).is_some();
                self.status
                    .client_error(format!("{code}: {reason}"), refused);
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
        let numbers: Vec<_> = partitions
            .elements()
            .iter()
            .map(|found| found.partition())
            .collect();
        let cooperative = matches!(client.rebalance_protocol(), RebalanceProtocol::Cooperative);
        let done = if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            tracing::info!(partitions = ?numbers, "partitions assigned");
            self.place(client, partitions);
            for partition in numbers {
                self.begin(partition);
            }
            if cooperative {
                client.incremental_assign(partitions)
            } else {
                client.assign(partitions)
            }
        } else {
            let lost = client.assignment_lost();
            tracing::info!(partitions = ?numbers, lost, "partitions revoked");
            if cooperative {
                self.end(client, Some(&numbers), lost);
                client.incremental_unassign(partitions)
            } else {
                self.end(client, None, lost);
                client.unassign()
            }
        };
        if let Err(error) = done {
            self.status.client_error(
                format!("cannot apply the consumer group's partition assignment: {error}"),
                true,
            );
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::config::ClientConfig;

    /// Such an answer comes while a right is missing, and the call itself succeeds.
    #[test]
    fn a_partition_that_was_not_told_of_is_no_new_group() {
        let client: BaseConsumer = ClientConfig::new()
            .set("group.id", "g")
            .set("enable.auto.offset.store", "false")
            .create()
            .expect("a client");
        let mut committed = TopicPartitionList::new();
        committed
            .add_partition_offset("t", 0, Offset::Invalid)
            .expect("added");
        assert!(is_whole(&committed), "it has committed nothing");
        // The client marks what it refuses: this partition is not its own.
        client.store_offsets(&committed).expect_err("refused");
        assert!(!is_whole(&committed));
    }
}
