//! Lets idle consumers skip their database polls. A consumer stores the Kafka records that it could
//! not apply, and polls for those that are due for a retry or that an operator has released. It
//! also polls for *replays*, which are requests to read a range of its topic again.
//!
//! One shared query a second, the *heartbeat*, returns a version for each partition. A partition
//! that had no work is read again when that changes. This file caches the results, and
//! `inbox/idle.rs` runs the query.
//!
//! Invariant: only polls that would find nothing are skipped.
//! Without a recent heartbeat, every poll runs.

use crate::columns::from_row;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// An older result is not used.
const MAX_AGE: Duration = Duration::from_secs(3);
/// A consumer that has not called `digest` for this long is dropped from the query.
const FORGET_CONSUMER_AFTER: Duration = Duration::from_secs(5);
/// How many partitions of one consumer read at once. All of them read when the result is late, and
/// without a limit they would fill the pool's queue and keep every further result late.
const CONCURRENT_READS: usize = 2;

/// A row of `inbox_heartbeat()`.
pub(crate) struct Beat {
    consumer: String,
    /// Changes with each restart, failover or restore of the database.
    epoch: String,
    /// A hash of all the state that the consumer polls for.
    digest: String,
    has_replays: bool,
    /// The partitions that have had stored records.
    partitions: Vec<String>,
    /// For each of `partitions`, a value that changes whenever a record may have been unblocked.
    versions: Vec<String>,
    /// The partitions with a retry that is due before the next heartbeat.
    due: Vec<String>,
}
from_row!(Beat: consumer, epoch, digest, has_replays, partitions, versions, due);

#[derive(Default)]
pub(crate) struct Heartbeat {
    consumers: Mutex<BTreeMap<String, Consumer>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

struct Consumer {
    /// When the consumer last called `digest`.
    asked_at: Option<Instant>,
    /// The latest heartbeat, with the time at which its query began.
    beat: Option<(Beat, Instant)>,
    /// When this process last scheduled a retry in each partition.
    written_at: BTreeMap<String, Instant>,
    /// The version at which each partition had no record to deliver.
    drained: BTreeMap<String, String>,
    reads: Arc<Semaphore>,
}

impl Consumer {
    fn new() -> Self {
        Self {
            asked_at: None,
            beat: None,
            written_at: BTreeMap::new(),
            drained: BTreeMap::new(),
            reads: Arc::new(Semaphore::new(CONCURRENT_READS)),
        }
    }

    /// The latest heartbeat, unless it is older than [`MAX_AGE`].
    fn beat(&self) -> Option<&(Beat, Instant)> {
        self.beat.as_ref().filter(|(_, at)| at.elapsed() < MAX_AGE)
    }

    /// The partition's current version. It is `None` if the partition must be read in any case:
    /// the heartbeat is missing or older than this process's last write, or a retry is due.
    fn version(&self, partition: &String) -> Option<String> {
        let (beat, began_at) = self.beat()?;
        let index = beat.partitions.iter().position(|name| name == partition);
        let version = index.map_or("", |index| &beat.versions[index]);
        let covers_own_writes = self.written_at.get(partition).is_none_or(|at| at < began_at);
        (covers_own_writes && !beat.due.contains(partition))
            .then(|| format!("{}/{version}", beat.epoch))
    }
}

impl Heartbeat {
    /// A consumer's digest. Calls `start` unless the task that queries is running.
    pub(crate) fn digest(
        &self,
        consumer: &str,
        start: impl FnOnce() -> JoinHandle<()>,
    ) -> Option<String> {
        let digest = self.with_consumer(consumer, |entry| {
            entry.asked_at = Some(Instant::now());
            entry.beat().map(|(beat, _)| beat.digest.clone())
        });
        let mut task = lock(&self.task);
        if task.as_ref().is_none_or(JoinHandle::is_finished) {
            *task = Some(start());
        }
        digest
    }

    /// Forgets the consumers that have stopped asking, and returns those to query for.
    pub(crate) fn consumers(&self) -> Vec<String> {
        let mut consumers = lock(&self.consumers);
        consumers.retain(|_, entry| {
            entry.asked_at.is_some_and(|at| at.elapsed() < FORGET_CONSUMER_AFTER)
        });
        consumers.keys().cloned().collect()
    }

    pub(crate) fn record(&self, beat: Beat, began_at: Instant) {
        self.with_consumer(&beat.consumer.clone(), |entry| entry.beat = Some((beat, began_at)));
    }

    pub(crate) fn may_have_replays(&self, consumer: &str) -> bool {
        self.with_consumer(consumer, |entry| entry.beat().is_none_or(|(beat, _)| beat.has_replays))
    }

    /// Makes the next polls of a partition run, because a retry may be due before the next query.
    pub(crate) fn written(&self, consumer: &str, partition: String) {
        self.with_consumer(consumer, |entry| entry.written_at.insert(partition, Instant::now()));
    }

    /// Reads a partition's deliverable records, unless it had none and nothing has changed since.
    pub(crate) async fn poll<T, E>(
        &self,
        consumer: &str,
        partition: String,
        read: impl Future<Output = Result<Vec<T>, E>>,
    ) -> Result<Vec<T>, E> {
        let reads = self.with_consumer(consumer, |entry| Arc::clone(&entry.reads));
        // The version is read after the wait, because a result that arrives meanwhile can make the
        // read unnecessary.
        let _permit = reads.acquire().await;

        let (version, drained) = self.with_consumer(consumer, |entry| {
            (entry.version(&partition), entry.drained.remove(&partition))
        });
        let records =
            if version.is_some() && version == drained { Vec::new() } else { read.await? };
        if let Some(version) = version.filter(|_| records.is_empty()) {
            self.with_consumer(consumer, |entry| entry.drained.insert(partition, version));
        }
        Ok(records)
    }

    fn with_consumer<T>(&self, consumer: &str, work: impl FnOnce(&mut Consumer) -> T) -> T {
        work(lock(&self.consumers).entry(consumer.to_owned()).or_insert_with(Consumer::new))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::task::{Context, Waker};

    #[test]
    fn limits_the_reads_of_each_consumer_while_there_is_no_result() {
        let (heartbeat, started) = (Heartbeat::default(), Cell::new(0));
        let start = |consumer, partition: i32| {
            let mut poll =
                Box::pin(heartbeat.poll::<(), ()>(consumer, partition.to_string(), async {
                    started.set(started.get() + 1);
                    std::future::pending().await
                }));
            assert!(poll.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            poll
        };
        let _stuck: Vec<_> = (0..60).map(|partition| start("billing", partition)).collect();
        assert_eq!(started.get(), CONCURRENT_READS);

        let _other = start("shipping", 0);
        assert_eq!(started.get(), CONCURRENT_READS + 1);
    }
}
