//! Shares the journal's *head*, its last synced record, between the writer and readers, and tracks
//! each subscription's queue and progress. A *seat* is a subscription's index, and a *barrier*
//! waits until it has processed a given record.
//!
//! Invariant: the head (sequence, end offset, checksum) is replaced atomically, and only after its
//! bytes are synced. One lock covers both adding a commit to every subscription's queue and
//! registering a subscription. Each commit is therefore either before a subscription's first head
//! or in its queue, never both. No I/O, callback or await runs under that lock. Subscriptions end
//! only when the journal is closed and its writer has ended.

use journal_core::{Barrier, ChainHead, IllegalStep, Progress, Sequence, Step};
use std::sync::{Arc, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::subscription::{
    BarrierError, Batch, Consumer, Queue, QueueBounds, SubscribeError, Taken,
};
use crate::sync::{Condvar, Mutex, MutexGuard};

pub(crate) struct Published {
    state: Mutex<State>,
    // Signalled when a head is published, or when no more will be.
    changed: Condvar,
    // Signalled when a subscription reaches an awaited record, or can no longer reach it.
    progressed: Condvar,
}

struct State {
    head: ChainHead,
    // A commit failed. No new head will be published, but published records are still delivered.
    latched: bool,
    // The writer is gone.
    ended: bool,
    // The journal is being closed. Subscriptions go on until the writer has ended.
    closing: bool,
    // One per subscription. Entries are never removed.
    subscribers: Vec<Subscriber>,
}

struct Subscriber {
    // Held only so that the address cannot be reused by another consumer.
    consumer: Weak<dyn Consumer>,
    queue: Queue,
    progress: Progress,
    // The lowest sequence number that a thread is waiting for. Waking the waiters after every
    // record would cost a system call and a context switch each time.
    awaited: Option<u64>,
}

/// A subscription's next step.
pub(crate) enum Next {
    /// Processes these records.
    Batch(Batch),
    /// Reads the file up to this head. Later records arrive through the queue.
    InFile { through: ChainHead },
    /// Ends.
    Closed,
}

impl Published {
    pub(crate) fn new(head: ChainHead) -> Published {
        Published {
            state: Mutex::new(State {
                head,
                latched: false,
                ended: false,
                closing: false,
                subscribers: Vec::new(),
            }),
            changed: Condvar::new(),
            progressed: Condvar::new(),
        }
    }

    pub(crate) fn head(&self) -> ChainHead {
        self.lock().head
    }

    /// Makes synced records visible.
    pub(crate) fn publish(&self, batch: &Batch) {
        let mut state = self.lock();
        state.head = batch.after;
        for subscriber in &mut state.subscribers {
            subscriber.queue.offer(batch);
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Marks the head as final. Subscriptions still receive records up to it, and waits for later
    /// ones end.
    pub(crate) fn latch(&self) {
        self.update_and_notify(|state| state.latched = true);
    }

    /// Marks the writer as ended. The file has been released unless it is latched.
    pub(crate) fn end(&self) {
        self.update_and_notify(|state| state.ended = true);
    }

    /// Ends the subscriptions and wakes their waiters, as soon as the writer has ended.
    pub(crate) fn close(&self) {
        self.update_and_notify(|state| state.closing = true);
    }

    /// Whether closing has begun. Always true once an append has been rejected as closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.lock().closing
    }

    /// Whether subscriptions have ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed()
    }

    /// Registers a consumer from `replay_from` on, and returns its seat and the current head. It
    /// must read the file up to that head, and receives later records through its queue.
    pub(crate) fn join(
        &self,
        consumer: &Arc<dyn Consumer>,
        replay_from: Sequence,
        bounds: QueueBounds,
    ) -> Result<(usize, ChainHead), SubscribeError> {
        let mut state = self.lock();
        if state.closing {
            return Err(SubscribeError::Closed);
        }

        let address = Arc::as_ptr(consumer);
        let mut subscribers = state.subscribers.iter();
        if subscribers.any(|subscriber| std::ptr::addr_eq(subscriber.consumer.as_ptr(), address)) {
            return Err(SubscribeError::Duplicate);
        }

        let head = state.head;
        let progress =
            Progress::registered(replay_from, head.records()).map_err(SubscribeError::Range)?;
        state.subscribers.push(Subscriber {
            consumer: Arc::downgrade(consumer),
            queue: Queue::joined(bounds),
            progress,
            awaited: None,
        });
        Ok((state.subscribers.len() - 1, head))
    }

    /// Blocks until the subscription has a next step.
    pub(crate) fn next(&self, seat: usize) -> Next {
        let mut state = self.lock();
        loop {
            if state.is_closed() {
                return Next::Closed;
            }

            match state.subscribers[seat].queue.take() {
                Taken::Batch(batch) => return Next::Batch(batch),
                // The queue had overflowed, and collects commits again from now on.
                Taken::Rejoined => {
                    return Next::InFile { through: state.head };
                }
                Taken::Nothing => {}
            }
            state = wait(&self.changed, state);
        }
    }

    /// Stops queueing records for a subscription, which stays registered.
    pub(crate) fn leave(&self, seat: usize) {
        self.lock().subscribers[seat].queue.leave();
    }

    pub(crate) fn progress(&self, seat: usize) -> Progress {
        self.lock().subscribers[seat].progress
    }

    /// Applies a step to a subscription's progress. Returns `false` once subscriptions have ended.
    pub(crate) fn step(&self, seat: usize, step: Step) -> Result<bool, IllegalStep> {
        let mut state = self.lock();
        let subscriber = &mut state.subscribers[seat];
        subscriber.progress = subscriber.progress.next(step)?;
        let processed_through = subscriber.progress.processed_through();
        if step == Step::Failed
            || subscriber.awaited.is_some_and(|least| least <= processed_through)
        {
            // Wake all waiters. Those that need a later record register again.
            subscriber.awaited = None;
            self.progressed.notify_all();
        }
        Ok(!state.is_closed())
    }

    /// Waits until a subscription's cursor reaches `minimum`, or can no longer reach it. `may_wait`
    /// is false on the subscription's own thread.
    pub(crate) fn barrier(
        &self,
        seat: usize,
        minimum: Sequence,
        may_wait: bool,
    ) -> Result<(), BarrierError> {
        let mut state = self.lock();
        loop {
            let progress = state.subscribers[seat].progress;
            let processed_through = progress.processed_through();
            match progress.barrier(minimum) {
                Barrier::Reached => return Ok(()),
                Barrier::Degraded => return Err(BarrierError::Degraded { processed_through }),
                Barrier::Pending => {}
            }

            let head = state.head.records();
            if state.latched && minimum.value() > head {
                return Err(BarrierError::Latched { head });
            }
            if state.is_closed() {
                return Err(BarrierError::Closed { processed_through });
            }
            if !may_wait {
                return Err(BarrierError::OwnCallback);
            }

            let awaited = &mut state.subscribers[seat].awaited;
            *awaited = Some(awaited.map_or(minimum.value(), |least| least.min(minimum.value())));
            state = wait(&self.progressed, state);
        }
    }

    /// Whether a thread is waiting in a barrier.
    #[cfg(test)]
    pub(crate) fn is_awaited(&self, seat: usize) -> bool {
        self.lock().subscribers[seat].awaited.is_some()
    }

    /// Waits for a head of more than `records` records, at most `patience` long.
    pub(crate) fn wait_beyond(&self, records: u64, patience: Duration) -> ChainHead {
        let begun = Instant::now();
        let mut state = self.lock();
        loop {
            let left = patience.saturating_sub(begun.elapsed());
            let is_head_final = state.latched || state.ended;
            if state.head.records() > records || is_head_final || left.is_zero() {
                return state.head;
            }
            state =
                self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn update_and_notify(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
        self.progressed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_closed(&self) -> bool {
        self.closing && self.ended
    }
}

fn wait<'a>(condition: &Condvar, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
    condition.wait(state).unwrap_or_else(PoisonError::into_inner)
}
