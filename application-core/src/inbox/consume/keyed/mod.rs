//! Delivers a subscription's keys in parallel, each in order. The domain's `Scheduler` decides what
//! to send; this file feeds it records, fetched from the broker or stored in the database for a
//! retry, and runs the tasks that it starts.
//!
//! An `Assignment` is the scheduler's handle for one owned partition, and a record's `scope` is its
//! ordering key. All times are durations since the clock's origin.
//!
//! Invariant: a partition's tasks run inside that partition's future, so dropping the future
//! cancels exactly those.

mod attempt;
mod pace;
mod stall;

pub use pace::Pace;

use super::batch::Consume;
use super::ports::Reading;
use crate::clock::Clock;
use crate::inbox::ports::{Decisions, DueRecord, Record, RetryStore};
use crate::store::StoreError;
use domain_core::inbox::schedule::{Assignment, Entry, Origin, Policy, Scheduler, Task};
use domain_core::instant::MonotonicInstant;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use stall::{Blocker, Stall};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// How often stored records are polled while none are being delivered, and while some are.
const IDLE_POLL: Duration = Duration::from_secs(1);
const BUSY_POLL: Duration = Duration::from_millis(50);
/// The records that are read ahead at once in search of another key.
const READ_AHEAD: usize = 256;

/// One partition at the broker.
#[async_trait::async_trait]
pub trait Feed: Send + Sync {
    /// Waits for the next records and returns up to `limit`. MUST lose none when cancelled.
    async fn fetch(&self, limit: usize) -> Vec<Record>;

    /// Everything before this offset is finished.
    fn finished(&self, offset: i64);

    /// Returns up to `limit` next records without waiting, although the partition's buffer is full.
    /// The feed MUST limit the memory that they take. If it returns any, a pending
    /// [`fetch`](Self::fetch) is cancelled.
    fn read_ahead(&self, _limit: usize) -> Vec<Record> {
        Vec::new()
    }

    /// Whether a fetched record is to be delivered. `is_decided` says that it has been dead-lettered,
    /// skipped or stored before.
    fn selects(&self, _record: &Record, is_decided: bool) -> bool {
        !is_decided
    }

    /// Prepares a stored record for reading. Returns `false` if it has to stay stored for now.
    fn admit(&self, _record: &mut Record) -> bool {
        true
    }

    /// About how many stored records the memory budget has room for.
    fn stored_room(&self) -> usize {
        usize::MAX
    }

    /// Reports the bytes of the unfinished fetched and stored records. Returns whether the memory
    /// budget keeps further fetched records waiting.
    fn holds(&self, _fetched: usize, _stored: usize) -> bool {
        false
    }
}

/// Delivers one subscription's keys in parallel, across all partitions that the process owns.
pub struct Keyed {
    consume: Arc<Consume>,
    retries: Arc<dyn RetryStore>,
    clock: Arc<dyn Clock>,
    shared: Mutex<Shared>,
}

struct Shared {
    scheduler: Scheduler<Item>,
    /// The rate limit that this scheduler shares with another, and the turn that it has reserved.
    pace: Option<Arc<Pace>>,
    turn: Option<Duration>,
    mailboxes: BTreeMap<Assignment, Mailbox>,
    last_failure: String,
    /// Whether `last_failure` was the receiver's rejection of an event.
    is_rejecting: bool,
    /// The record that a stall's text advises the operator to skip.
    blocker: Option<Blocker>,
    /// When the receiver's `Retry-After` ends, as the stall's text gives it.
    throttled_until: Option<String>,
    /// Partitions with an attempt that got no response since the last success. They are reported as
    /// stalled even if too few keys have failed to open the circuit.
    unanswered: BTreeSet<Assignment>,
    /// When each partition last reported a failure of the store, until that report is withdrawn.
    store_failed_at: BTreeMap<i32, Duration>,
}

/// A partition's dispatched tasks. Any partition may dispatch a task, but only its own runs it.
struct Mailbox {
    tasks: Vec<Task<Item>>,
    waker: Waker,
}

/// A decoded record in the scheduler.
struct Item {
    reading: Reading,
    /// How long the record had been failing when it was loaded, and the time of that load.
    failing_for: (Duration, Duration),
    /// Whether an operator has asked for this held record to be tried again.
    released: bool,
    record_time: Option<i64>,
}

/// The effect of a finished task on its partition.
struct Ended {
    /// How soon a stored record may be due as a result.
    next_due: Duration,
    will_retry: bool,
}

/// One partition's work in progress. `fetch` reads from the broker, `load` reads the stored records
/// that are due, and `alarm` wakes the future at its next deadline. Once it is `draining`, only the
/// `tasks` in flight continue.
struct Run<'a> {
    keyed: &'a Keyed,
    assignment: Assignment,
    topic: &'a str,
    partition: i32,
    feed: &'a dyn Feed,
    decisions: Decisions,
    draining: bool,
    fetch: Option<BoxFuture<'a, Vec<Record>>>,
    load: Option<BoxFuture<'a, Result<Vec<DueRecord>, StoreError>>>,
    next_load: Duration,
    tasks: FuturesUnordered<BoxFuture<'a, Result<Ended, StoreError>>>,
    alarm: Option<(Duration, BoxFuture<'a, ()>)>,
    stall: Stall<'a>,
}

impl Keyed {
    /// Creates the scheduler, with no partitions yet. `seed` drives the jitter of its delays.
    pub fn new(
        consume: Arc<Consume>,
        retries: Arc<dyn RetryStore>,
        clock: Arc<dyn Clock>,
        policy: Policy,
        seed: u64,
    ) -> Self {
        let shared = Mutex::new(Shared {
            scheduler: Scheduler::new(policy, consume.tries, seed),
            pace: None,
            turn: None,
            mailboxes: BTreeMap::new(),
            last_failure: String::new(),
            is_rejecting: false,
            blocker: None,
            throttled_until: None,
            unanswered: BTreeSet::new(),
            store_failed_at: BTreeMap::new(),
        });
        Self { consume, retries, clock, shared }
    }

    /// Shares a rate limit with other schedulers that have the same clock.
    #[must_use]
    pub fn paced_by(self, pace: Option<Arc<Pace>>) -> Self {
        self.shared().pace = pace;
        self
    }

    /// Consumes one partition until `stop` completes and the attempts in flight have ended.
    ///
    /// # Errors
    /// [`StoreError::Refused`] only; other store errors are retried.
    pub async fn run(
        &self,
        topic: &str,
        partition: i32,
        feed: &dyn Feed,
        stop: impl Future<Output = ()>,
    ) -> Result<(), StoreError> {
        let mut stop = pin!(stop);
        let decisions = self.consume.decisions(topic, partition).boxed();
        let decisions = match select(decisions, stop.as_mut()).await {
            Either::Left((decisions, _)) => decisions?,
            Either::Right(_) => return Ok(()),
        };

        let assignment = self.shared().scheduler.assign();
        let mut run = Run {
            keyed: self,
            assignment,
            topic,
            partition,
            feed,
            decisions,
            draining: false,
            fetch: None,
            load: None,
            next_load: Duration::ZERO,
            tasks: FuturesUnordered::new(),
            alarm: None,
            stall: Stall::default(),
        };

        poll_fn(|context| {
            if !run.draining && stop.as_mut().poll(context).is_ready() {
                run.draining = true;
                run.fetch = None;
                run.load = None;
                self.shared().scheduler.drain(assignment);
            }
            run.poll(context)
        })
        .await
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Duration {
        MonotonicInstant::since_origin(Duration::ZERO).until(self.clock.now())
    }
}

impl Shared {
    /// The next task that may start now, within the shared rate limit.
    fn dispatch(&mut self, now: Duration) -> Option<Task<Item>> {
        if let Some(pace) = &self.pace
            && self.scheduler.next_deadline().is_some_and(|at| at <= now)
            && *self.turn.get_or_insert_with(|| pace.reserve(now)) > now
        {
            return None;
        }
        self.scheduler.dispatch(now).inspect(|_| self.turn = None)
    }

    /// When [`Self::dispatch`] has work if nothing else happens.
    fn next_deadline(&self) -> Option<Duration> {
        self.scheduler.next_deadline().map(|at| at.max(self.turn.unwrap_or_default()))
    }

    /// Notes that a task ended without a request, so it does not count against the rate limit.
    fn not_attempted(&mut self) {
        self.scheduler.not_attempted();
        self.pace.iter().for_each(|pace| pace.refund());
    }
}

impl Run<'_> {
    /// One round of work. It asks for another round instead of looping, so that it cannot
    /// monopolize its thread.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StoreError>> {
        let keyed = self.keyed;
        keyed
            .shared()
            .mailboxes
            .entry(self.assignment)
            .or_insert_with(|| Mailbox { tasks: Vec::new(), waker: context.waker().clone() })
            .waker
            .clone_from(context.waker());

        // Collect the finished tasks.
        while let Poll::Ready(Some(ended)) = self.tasks.poll_next_unpin(context) {
            let ended = ended?;
            self.next_load = self.next_load.min(keyed.now() + ended.next_due);
            if ended.will_retry {
                self.stall.retry_scheduled();
            }
            // The last task may have reported a stall of its own, so make `report_stall` clear it.
            self.stall.is_reported |= self.tasks.is_empty();
        }

        // Feed the scheduler. `|` polls both sources, even if the first has records.
        let bytes = |origin| keyed.shared().scheduler.bytes(self.assignment, origin);
        let is_crowded = self.feed.holds(bytes(Origin::Fetched), bytes(Origin::Stored));
        let mut progressed =
            !self.draining && self.poll_fetch(context) | self.poll_load(context)?;

        // Dispatch the tasks of all partitions, and start this partition's.
        let mut shared = keyed.shared();
        let now = keyed.now();
        shared.scheduler.set_crowded(self.assignment, is_crowded);
        while let Some(task) = shared.dispatch(now) {
            if let Some(mailbox) = shared.mailboxes.get_mut(&task.assignment()) {
                mailbox.tasks.push(task);
                mailbox.waker.wake_by_ref();
            }
        }

        if let Some(mailbox) = shared.mailboxes.get_mut(&self.assignment) {
            progressed |= !mailbox.tasks.is_empty();
            self.tasks.extend(mailbox.tasks.drain(..).map(|task| keyed.execute(task).boxed()));
        }

        let offset = shared.scheduler.offset(self.assignment);
        let reads_ahead = !self.draining && shared.scheduler.should_read_ahead(self.assignment);
        let load = (!self.draining && self.load.is_none()).then_some(self.next_load);
        let dispatch = shared.next_deadline();
        keyed.consume.inbox.set_backlog(shared.scheduler.has_backlog());
        drop(shared);

        if let Some(offset) = offset {
            self.feed.finished(offset);
        }

        progressed |= reads_ahead && self.read_ahead();
        let store_check = self.report_stall(context, now);
        if self.draining && self.tasks.is_empty() {
            return Poll::Ready(Ok(()));
        }

        // Set the alarm for the earliest deadline.
        if let Some(deadline) = [dispatch, load, store_check].into_iter().flatten().min()
            && self.alarm.as_ref().is_none_or(|(at, _)| deadline < *at)
        {
            self.alarm = Some((deadline, keyed.consume.timer.sleep(deadline.saturating_sub(now))));
        }

        progressed |=
            self.alarm.take_if(|(_, sleep)| sleep.poll_unpin(context).is_ready()).is_some();
        if progressed {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns whether records arrived from the broker.
    fn poll_fetch(&mut self, context: &mut Context<'_>) -> bool {
        let room = self.keyed.shared().scheduler.room(self.assignment, Origin::Fetched);
        if room == 0 {
            return false;
        }
        let fetch = self.fetch.get_or_insert_with(|| self.feed.fetch(room));
        let Poll::Ready(records) = fetch.poll_unpin(context) else {
            return false;
        };
        self.push_fetched(records);
        true
    }

    /// Reads past the records of busy keys. Returns whether there were any more.
    fn read_ahead(&mut self) -> bool {
        let records = self.feed.read_ahead(READ_AHEAD);
        if records.is_empty() {
            return false;
        }
        self.push_fetched(records);
        true
    }

    fn push_fetched(&mut self, records: Vec<Record>) {
        self.fetch = None;
        for record in records {
            if !self.feed.selects(&record, self.decisions.contains(&record)) {
                self.keyed.shared().scheduler.skip(self.assignment, record.offset);
                continue;
            }

            let untried = DueRecord {
                record_time: record.timestamp,
                record,
                attempts: None,
                failing_for: Duration::ZERO,
                released: false,
            };
            self.push(Origin::Fetched, untried);
        }
    }

    /// Returns whether a read of the stored records completed.
    fn poll_load(&mut self, context: &mut Context<'_>) -> Result<bool, StoreError> {
        let keyed = self.keyed;
        let topic = self.topic;
        let partition = self.partition;
        if self.load.is_none() && self.next_load <= keyed.now() {
            self.next_load = keyed.now() + IDLE_POLL;
            let budget = self.feed.stored_room();
            let scheduler = &keyed.shared().scheduler;
            let room = scheduler.room(self.assignment, Origin::Stored).min(budget);
            let except = scheduler.stored_keys(self.assignment);
            self.load = (room > 0).then(|| {
                async move { keyed.retries.due(topic, partition, &except, room).await }.boxed()
            });
        }

        let Some(Poll::Ready(loaded)) = self.load.as_mut().map(|load| load.poll_unpin(context))
        else {
            return Ok(false);
        };

        self.load = None;
        match loaded {
            Ok(records) => {
                // A record that must stay stored keeps the later records of its key back too.
                let mut waiting_keys = BTreeSet::new();
                for mut due in records {
                    let key = due.record.scope();
                    if waiting_keys.contains(&key) || !self.feed.admit(&mut due.record) {
                        waiting_keys.insert(key);
                    } else {
                        self.push(Origin::Stored, due);
                    }
                }
            }
            Err(error @ StoreError::Refused { .. }) => return Err(error),
            // The next poll tries again, and attempts report the outage.
            Err(_) => {}
        }
        Ok(true)
    }

    fn push(&self, origin: Origin, due: DueRecord) {
        let DueRecord { record, attempts, failing_for, released, record_time } = due;
        let key = record.scope();
        let offset = record.offset;
        let bytes = record.memory();
        let reading = (self.keyed.consume.reader)(record);

        let scheduler = &mut self.keyed.shared().scheduler;
        if origin == Origin::Fetched && matches!(reading, Reading::NotSubscribed(_)) {
            return scheduler.skip(self.assignment, offset);
        }

        let item =
            Item { reading, failing_for: (failing_for, self.keyed.now()), released, record_time };
        scheduler.push(self.assignment, key, Entry { origin, offset, bytes, attempts, item });
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.tasks.clear();
        let mut shared = self.keyed.shared();
        shared.scheduler.revoke(self.assignment);
        shared.mailboxes.remove(&self.assignment);
        shared.unanswered.remove(&self.assignment);
        shared.blocker.take_if(|blocker| blocker.partition == self.partition);

        // The other partitions take over the freed capacity and the next deadline.
        shared.mailboxes.values().for_each(|mailbox| mailbox.waker.wake_by_ref());
    }
}
