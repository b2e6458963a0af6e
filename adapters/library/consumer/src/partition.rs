//! The task that processes one partition: it applies batches in order, or feeds the scheduler that
//! delivers by key. Between batches it retries the held records that an operator has released.
//!
//! Invariant: the next batch is taken from the queue only after the previous one is finished, which
//! frees its memory. A stopped worker finishes its batch or rolls it back.

use crate::error::ConsumerError;
use crate::feed::Feed;
use crate::memory::Buffer;
use crate::mode::Mode;
use crate::shared::Shared;
use crate::sync::lock;
use application_core::inbox::consume::{self, Source};
use application_core::inbox::ports::{Decisions, Record};
use application_core::inbox::replay::Plan;
use application_core::store::StoreError;
use domain_core::inbox::Grant;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How often to poll for stored records that an operator released.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between those polls after a slow one.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How long such a poll waits while other partitions retry their released records.
const RELEASE_WAIT: Duration = Duration::from_millis(50);
/// How many records a failing batch reads ahead at once, to test whether other keys fail too.
const LOOKAHEAD: usize = 10;
/// How long an aborted worker may take to end.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A task that works on a partition.
pub struct Worker {
    /// Dropping it asks the task to stop.
    stop: watch::Sender<()>,
    ended: Receiver<()>,
    task: AbortHandle,
}

/// A worker that has been asked to stop.
pub struct Stopping {
    ended: Receiver<()>,
    task: AbortHandle,
}

/// Stops the consumer if a partition's task panics.
/// Otherwise it would keep the partition without consuming it.
pub struct FailOnPanic(pub mpsc::UnboundedSender<ConsumerError>);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let reason = "a partition's task panicked; restart the consumer".to_owned();
            let _ = self.0.send(ConsumerError::Client(reason));
        }
    }
}

impl Worker {
    /// Spawns the task for the assignment `grant`. `more` tells it that `buffer` may have records.
    pub fn start(
        runtime: &Handle,
        shared: Arc<Shared>,
        grant: Grant,
        buffer: Arc<Mutex<Buffer>>,
        more: Arc<Notify>,
    ) -> Self {
        let (stop, stopped) = watch::channel(());
        let (ending, ended) = channel();
        let feed = Mutex::new(Feed::new(Arc::clone(&shared), grant.partition, buffer, &more));
        let failed = shared.failed.clone();
        let task = runtime.spawn(async move {
            // Dropping this sender signals that the worker has ended.
            // It is dropped last, after the records.
            let _ending: Sender<()> = ending;
            let _on_panic = FailOnPanic(failed.clone());
            let mut partition =
                Partition { shared, grant, feed, stopped, decisions: Decisions::default() };
            if let Err(error) = partition.work(&more).await {
                // Without a receiver the consumer is ending anyway.
                let _ = failed.send(ConsumerError::Store(error));
            }
        });
        Self { stop, ended, task: task.abort_handle() }
    }

    /// Cancels the work in flight, and does not wait for the task to end.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// A handle that can cancel the work in flight later, also after [`Self::stop`].
    pub(crate) fn abort_handle(&self) -> AbortHandle {
        self.task.clone()
    }

    pub fn stop(self) -> Stopping {
        let Self { stop, ended, task } = self;
        drop(stop);
        Stopping { ended, task }
    }
}

impl Stopping {
    /// Waits for the worker to end, and aborts it at `until`.
    pub fn wait(&self, until: Instant) {
        let left = until.saturating_duration_since(Instant::now());
        if self.ended.recv_timeout(left) == Err(RecvTimeoutError::Timeout) {
            self.task.abort();
            let _ = self.ended.recv_timeout(ABORT_TIMEOUT);
        }
    }
}

/// The task's state. `grant` identifies this assignment of the partition, and `feed` supplies its
/// fetched records.
struct Partition {
    shared: Arc<Shared>,
    grant: Grant,
    feed: Mutex<Feed>,
    stopped: watch::Receiver<()>,
    /// The records that were already dead-lettered, skipped or stored, which batches leave out if
    /// they are fetched again. A replay, which consumes a range again on purpose, has none.
    decisions: Decisions,
}

impl Source for Partition {
    fn passed(&self, next: i64) {
        self.shared.ownership().pass(self.grant, next);
    }

    fn more(&self) -> Vec<Record> {
        lock(&self.feed).look_ahead(LOOKAHEAD)
    }

    fn admit(&self, record: &mut Record) -> bool {
        self.shared.admit(record).is_ok()
    }

    fn is_decided(&self, record: &Record) -> bool {
        self.decisions.contains(record)
    }

    fn is_stopping(&self) -> bool {
        self.stopped.has_changed().is_err()
    }
}

impl Partition {
    /// Processes the partition until it is asked to stop. A paused session only waits for that.
    async fn work(&mut self, more: &Notify) -> Result<(), StoreError> {
        let mut stopped = self.stopped.clone();
        if self.shared.session.is_paused {
            let _ = stopped.changed().await;
            return Ok(());
        }
        if let Mode::ByKey(keyed, delivers_stored) = &self.shared.mode {
            let end = self.shared.replay.as_ref().map(|plan| plan.end(self.grant.partition));
            let feed = KeyedFeed {
                partition: self,
                more,
                delivers_stored: *delivers_stored,
                is_exhausted: AtomicBool::new(end == Some(0)),
            };
            let stop = async { drop(stopped.changed().await) };
            return keyed.run(&self.shared.topic, self.grant.partition, &feed, stop).await;
        }

        if self.shared.replay.is_none() {
            let Shared { consume, topic, .. } = &*self.shared;
            self.decisions = tokio::select! {
                decisions = consume.decisions(topic, self.grant.partition) => decisions?,
                _ = stopped.changed() => return Ok(()),
            };
        }
        self.apply_batches(more).await
    }

    /// Applies batches until it is asked to stop. After the end of a replay's range, it only
    /// retries released records.
    async fn apply_batches(&self, more: &Notify) -> Result<(), StoreError> {
        let mut stopped = self.stopped.clone();
        let mut poll = interval(POLL_INTERVAL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut release_polled_at = None;
        let mut release_poll_pause = POLL_INTERVAL;

        let has_no_range = |plan: &Arc<Plan>| plan.range(self.grant.partition).is_none();
        let mut replay_finished = self.shared.replay.as_ref().is_some_and(has_no_range);

        while !self.is_stopping() {
            let records =
                if replay_finished { Vec::new() } else { self.receive(self.shared.batch_records) };
            let mut idle = records.is_empty();
            match &self.shared.replay {
                None => self.shared.consume.take(records, self).await?,
                Some(plan) => {
                    replay_finished |= plan.take(&self.shared.consume, records, self).await?
                }
            }
            // The batch is finished, so no fetched or stored record counts against the memory.
            lock(&self.feed).holds(0, 0);

            // Between batches, retry the records that an operator has released.
            let is_poll_due =
                release_polled_at.is_none_or(|at: Instant| at.elapsed() >= release_poll_pause);
            if is_poll_due
                && let Ok(_permit) = timeout(RELEASE_WAIT, self.shared.releases.acquire()).await
            {
                let begun = Instant::now();
                let Shared { consume, topic, .. } = &*self.shared;
                if consume.retry_released(topic, self.grant.partition, self).await? {
                    idle = false;
                } else {
                    release_polled_at = Some(Instant::now());
                    // Released records whose dependency times out must not starve the fetched ones.
                    let took = begun.elapsed();
                    release_poll_pause = (took * 10).clamp(POLL_INTERVAL, LONGEST_PAUSE.max(took));
                }
            }

            if idle {
                tokio::select! {
                    () = more.notified() => {}
                    _ = poll.tick() => {}
                    _ = stopped.changed() => return Ok(()),
                }
            }
        }
        Ok(())
    }

    /// Up to `most` records that are ready.
    fn receive(&self, most: usize) -> Vec<Record> {
        lock(&self.feed).take(most)
    }
}

/// The partition as a source for the scheduler that delivers keys in parallel.
struct KeyedFeed<'a> {
    partition: &'a Partition,
    more: &'a Notify,
    delivers_stored: bool,
    /// Whether a replay has read the partition's whole range.
    is_exhausted: AtomicBool,
}

#[async_trait::async_trait]
impl consume::Feed for KeyedFeed<'_> {
    async fn fetch(&self, limit: usize) -> Vec<Record> {
        if self.is_exhausted.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }

        loop {
            let records = self.partition.receive(limit);
            if !records.is_empty() {
                return records;
            }
            let _ = timeout(POLL_INTERVAL, self.more.notified()).await;
        }
    }

    fn read_ahead(&self, limit: usize) -> Vec<Record> {
        if self.is_exhausted.load(Ordering::Relaxed) {
            return Vec::new();
        }
        lock(&self.partition.feed).read_ahead(limit)
    }

    /// Whether to deliver a fetched record. A replay also delivers those that were dead-lettered,
    /// and notes here when it has reached the end of its range.
    fn selects(&self, record: &Record, is_decided: bool) -> bool {
        let Some(plan) = &self.partition.shared.replay else {
            return !is_decided;
        };
        self.is_exhausted.store(record.offset + 1 >= plan.end(record.partition), Ordering::Relaxed);
        plan.selects(record)
    }

    fn finished(&self, offset: i64) {
        self.partition.passed(offset);
    }

    fn admit(&self, record: &mut Record) -> bool {
        lock(&self.partition.feed).admit_stored(record)
    }

    fn stored_room(&self) -> usize {
        if self.delivers_stored { lock(&self.partition.feed).stored_room() } else { 0 }
    }

    /// Records the bytes that the scheduler holds, and returns whether memory is getting short.
    fn holds(&self, fetched: usize, stored: usize) -> bool {
        let mut feed = lock(&self.partition.feed);
        feed.holds(fetched, stored);
        feed.is_crowded()
    }
}
