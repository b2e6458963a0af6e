//! One partition: its records in order, window by window.
//!
//! Invariant: the next window is taken from the queue only when the one before is done with, so what waits stays
//! within the client's own bound. A worker that is stopped ends its window or undoes it.

mod keyed;

pub(crate) use keyed::{ByKey, Mode};

use crate::consumer::ConsumerError;
use crate::feed::Feed;
use crate::membership::{Membership, Queue, lock};
use application_core::inbox::consume::{Consume, Source};
use application_core::inbox::ports::{Headers, Record};
use application_core::inbox::replay::Plan;
use application_core::store::StoreError;
use application_core::wire::{Captured, metadata};
use domain_core::inbox::{Grant, Ownership};
use library_kafka::{all_headers, last_header};
use rdkafka::message::{BorrowedMessage, Message as _};
use shared_contract::header;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval};

/// How often stored records are looked for that an operator released.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long at most they wait for the next look when one took long.
const LONGEST_REST: Duration = Duration::from_secs(60);
/// Bytes of a header that are kept; those of an event have 512 at most.
const HEADER_BYTES: usize = 1_000;
/// Records that are read ahead at once to find one that gets through.
const AHEAD: usize = 10;
/// How long an aborted worker may take to let go of its queue.
const LETTING_GO: Duration = Duration::from_secs(2);

/// A task that works on a partition.
pub(crate) struct Worker {
    stop: oneshot::Sender<()>,
    ended: Receiver<()>,
    task: AbortHandle,
}

/// One that was told to stop.
pub(crate) struct Stopping {
    ended: Receiver<()>,
    task: AbortHandle,
}

/// Stops the consumer if a partition's task panics. Otherwise it would keep the partition without consuming it.
struct FailOnPanic(mpsc::UnboundedSender<ConsumerError>);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let reason = "a partition's task panicked; restart the consumer".to_owned();
            let _ = self.0.send(ConsumerError::Client(reason));
        }
    }
}

impl Worker {
    pub(crate) fn start(membership: &Membership, grant: Grant, queue: Queue) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (ending, ended) = channel();
        let more = Arc::new(Notify::new());
        let feed = Mutex::new(Feed::new(membership, grant, queue, &more));
        let (ownership, consume) = (
            Arc::clone(&membership.ownership),
            Arc::clone(&membership.consume),
        );
        let replay = membership.replay.clone();
        let failed = membership.failed.clone();
        let (topic, window) = (Arc::clone(&membership.topic), membership.window_records);
        let mode = membership.mode.clone();
        let task = membership.runtime.spawn(async move {
            // Dropped last, when the queue is gone.
            let _ending: Sender<()> = ending;
            let _on_panic = FailOnPanic(failed.clone());
            let partition = Partition {
                grant,
                mode,
                feed,
                topic,
                window,
                consume,
                ownership,
                replay,
            };
            if let Err(error) = partition.work(&more, stopped).await {
                // Without a receiver the consumer is ending anyway.
                let _ = failed.send(ConsumerError::Store(error));
            }
        });
        Self {
            stop,
            ended,
            task: task.abort_handle(),
        }
    }

    pub(crate) fn stop(self) -> Stopping {
        let Self { stop, ended, task } = self;
        drop(stop);
        Stopping { ended, task }
    }
}

impl Stopping {
    /// Waits for the end, until then at most.
    pub(crate) fn wait(&self, until: Instant) {
        let left = until.saturating_duration_since(Instant::now());
        if self.ended.recv_timeout(left) == Err(RecvTimeoutError::Timeout) {
            self.task.abort();
            let _ = self.ended.recv_timeout(LETTING_GO);
        }
    }
}

struct Partition {
    mode: Mode,
    grant: Grant,
    feed: Mutex<Feed>,
    topic: Arc<str>,
    window: usize,
    consume: Arc<Consume>,
    ownership: Arc<Mutex<Ownership>>,
    replay: Option<Arc<Plan>>,
}

impl Source for Partition {
    fn passed(&self, next: i64) {
        lock(&self.ownership).pass(self.grant, next);
    }

    fn more(&self) -> Vec<Record> {
        self.receive(AHEAD)
    }
}

impl Partition {
    async fn work(
        &self,
        more: &Notify,
        mut stopped: oneshot::Receiver<()>,
    ) -> Result<(), StoreError> {
        if let Mode::ByKey(keyed) = &self.mode {
            return self.work_by_key(keyed, more, stopped).await;
        }
        let mut look = interval(POLL_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut looked, mut rest) = (None, POLL_INTERVAL);
        let has_none = |plan: &Arc<Plan>| plan.range(self.grant.partition).is_none();
        let mut over = self.replay.as_ref().is_some_and(has_none);
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            let records = match over {
                true => Vec::new(),
                false => self.receive(self.window),
            };
            let mut idle = records.is_empty();
            match &self.replay {
                None => self.consume.take(records, self).await?,
                Some(plan) => over |= plan.take(&self.consume, records, self).await?,
            }
            if matches!(self.mode, Mode::Batched)
                && looked.is_none_or(|looked: Instant| looked.elapsed() >= rest)
            {
                let begun = Instant::now();
                let released = self.consume.released(&self.topic, self.grant.partition);
                if released.await? {
                    idle = false;
                } else {
                    looked = Some(Instant::now());
                    // Those whose service does not answer leave time to the others.
                    let took = begun.elapsed();
                    rest = (took * 10).clamp(POLL_INTERVAL, LONGEST_REST.max(took));
                }
            }
            if idle {
                tokio::select! {
                    () = more.notified() => {}
                    _ = look.tick() => {}
                    _ = &mut stopped => return Ok(()),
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

pub(crate) fn copy(message: &BorrowedMessage<'_>, topic: &Arc<str>) -> Record {
    // What is no text, or one that no event has, is kept as something that equals nothing.
    let text = |name| {
        let value = last_header(message, name)?;
        let value = value.get(..HEADER_BYTES).unwrap_or(value);
        Some(String::from_utf8_lossy(value).replace('\0', "\u{fffd}"))
    };
    let record = Record {
        topic: Arc::clone(topic),
        partition: message.partition(),
        offset: message.offset(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().unwrap_or_default().to_vec(),
        headers: Headers {
            id: text(header::ID),
            contract_id: text(header::CONTRACT_ID),
            payload_version: text(header::PAYLOAD_VERSION),
            traceparent: text(header::TRACEPARENT),
            tracestate: text(header::TRACESTATE),
        },
        timestamp: message.timestamp().to_millis(),
    };
    // The relay's envelopes need no further inspection.
    let is_envelope = record.headers.contract_id.is_some()
        && last_header(message, metadata::SEQUENCE.header).is_none();
    if is_envelope && !Captured::is_packed(&record.value) {
        return record;
    }
    let headers = all_headers(message);
    let headers = headers
        .iter()
        .map(|(name, value)| (name.as_bytes(), value.as_deref()));
    contracts::capture(record, headers.collect(), message.payload().is_none())
}
