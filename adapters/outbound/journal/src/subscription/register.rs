//! Registers subscriptions to a journal. One whose consumer fails is *degraded*, and receives no
//! more records.
//!
//! Invariant: every fallible step precedes the registration, so it never needs a rollback. There is
//! no way to unsubscribe other than closing the journal.

use journal_core::{Sequence, SubscriptionState};
use std::fmt;
use std::sync::Arc;

use super::worker::Worker;
use super::{BarrierError, Consumer, Filter, QueueBounds, SubscribeError};
use crate::journal::Journal;
use crate::published::Published;
use crate::sync::{mpsc, thread};

/// The options of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// The first record to replay, at most the next one to be appended. There is no index, so
    /// earlier records are read and validated first, unless there is nothing to replay.
    pub replay_from: Sequence,
    /// The wanted events.
    pub filter: Filter,
    /// The in-memory backlog allowed for a slow consumer.
    /// Beyond it, records are read from the file.
    pub queue: QueueBounds,
}

/// From the first record on, every event.
impl Default for SubscribeOptions {
    fn default() -> SubscribeOptions {
        SubscribeOptions {
            replay_from: Sequence::FIRST,
            filter: Filter::all(),
            queue: QueueBounds::default(),
        }
    }
}

/// A handle to a subscription. Dropping it does not unsubscribe.
#[derive(Clone)]
pub struct Subscription {
    published: Arc<Published>,
    /// This subscription's index in `published`, which holds its progress.
    seat: usize,
    /// The thread that runs the consumer's callbacks, and so must not wait for them.
    worker: thread::ThreadId,
}

impl Journal {
    /// Subscribes a consumer and returns at once; the replay runs on a thread of its own.
    ///
    /// The consumer lives until the journal is closed or the subscription is degraded. One that
    /// holds an `Arc` of the journal keeps it open until [`Journal::close`] is called.
    ///
    /// # Errors
    /// [`SubscribeError`]. The consumer then receives no events.
    pub fn subscribe(
        &self,
        consumer: Arc<dyn Consumer>,
        options: SubscribeOptions,
    ) -> Result<Subscription, SubscribeError> {
        let file = self.location.reopen().map_err(SubscribeError::Reader)?;
        let (start, started) = mpsc::channel::<Worker>();
        let thread = thread::Builder::new()
            .name("journal-subscription".to_owned())
            .spawn(move || {
                // No worker arrives if the registration failed.
                if let Ok(worker) = started.recv() {
                    worker.run();
                }
            })
            .map_err(SubscribeError::Thread)?;

        let worker = Worker::registered(self, consumer, options, file)?;
        let subscription = Subscription {
            published: Arc::clone(&self.published),
            seat: worker.seat(),
            worker: thread.thread().id(),
        };

        // Cannot fail, because the thread is waiting for this message.
        _ = start.send(worker);
        Ok(subscription)
    }
}

impl Subscription {
    /// The last record up to which all records were applied or filtered out. Initially one less
    /// than the first record of the replay.
    pub fn processed_through(&self) -> u64 {
        self.published.progress(self.seat).processed_through()
    }

    /// Whether the consumer catches up, is online or was degraded.
    pub fn state(&self) -> SubscriptionState {
        self.published.progress(self.seat).state()
    }

    /// Blocks until all records up to `minimum` are processed. The consumer may be further ahead by
    /// then, so this does not give a snapshot. Do not call it from async tasks.
    ///
    /// # Errors
    /// [`BarrierError`] if the record can no longer be reached.
    /// If it has been reached, the call succeeds in any state.
    pub fn barrier(&self, minimum: Sequence) -> Result<(), BarrierError> {
        let may_wait = thread::current().id() != self.worker;
        self.published.barrier(self.seat, minimum, may_wait)
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let progress = self.published.progress(self.seat);
        formatter
            .debug_struct("Subscription")
            .field("state", &progress.state())
            .field("processed_through", &progress.processed_through())
            .finish_non_exhaustive()
    }
}
