//! Runs the consumer's delivery by key in virtual time, against a simulated topic, receiver and
//! database. [`play`] records a violation if an event overtakes another of its key, a concurrency
//! limit is exceeded, or an offset is committed past an event that is neither accepted nor stored.
//!
//! The receiver stands for a webhook endpoint, unless the plan has workers.
//!
//! A key is a number, and selects its partition modulo `PARTITIONS`.

mod workers;

pub(crate) use workers::WorkerPlan;

use super::executor::{Executor, SimEnv};
use application_core::clock::Timer as _;
use application_core::inbox::consume::{Consume, Feed, Keyed, Observation, Observer, Reading};
use application_core::inbox::ports::Decisions;
use application_core::inbox::ports::Outstanding;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, DeadLetter, DueRecord, FailedAttempt, HoldOutcome, Inbox, Later,
    Received, Record, Response, RetryStore,
};
use application_core::inbox::workers::WorkerDelivery;
use application_core::store::StoreError;
use conformance::inbox::{FakeInbox, FakeInboxes};
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::schedule::{FailureKind, Policy, Retry};
use domain_core::inbox::{Answer, Tries, Trouble};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const PARTITIONS: usize = 3;
const DATABASE_LATENCY: Duration = Duration::from_millis(2);
/// The period of the database's stalls.
const STALL_PERIOD_MICROS: u64 = 3_000_000;
/// The longest life of a process that a fault ends.
const LONGEST_LIFETIME_MILLIS: u64 = 4_000;
/// While faults remain, one step in this many makes the next `OUTAGE_CALLS` database calls fail.
const OUTAGE_ONE_IN: u64 = 300;
const OUTAGE_CALLS: u32 = 3;
/// A crash takes a committed offset back by less than this.
const LOST_COMMITS: u64 = 20;

/// Decides the receiver's answer to an event of a key at a time; `None` accepts it.
pub(crate) type Receiver =
    Box<dyn Fn(&SimEnv, usize, Duration) -> Option<FailureKind> + Send + Sync>;

/// A defect planted around the scheduler, which the checks must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    CommitsWhatWasFetched,
    IgnoresKeys,
    BackoffIsNotDurable,
    SuccessorsOvertakeBackoff,
}

pub(crate) struct Plan {
    /// The key and the arrival time of each event, in order of arrival.
    pub(crate) events: Vec<(usize, Duration)>,
    pub(crate) receiver: Receiver,
    /// If there are any, they get the events in place of the receiver.
    pub(crate) workers: Vec<WorkerPlan>,
    pub(crate) latency: Duration,
    /// A key whose requests take a second longer.
    pub(crate) slow_key: Option<usize>,
    /// How long the database stalls, once every three seconds.
    pub(crate) stall: Duration,
    /// Whether failures come with a response, rather than a timeout.
    pub(crate) responds: bool,
    pub(crate) policy: Policy,
    /// The maximum number of stored records.
    pub(crate) storage: u32,
    /// How many times the process is killed or stopped, or the database fails.
    pub(crate) faults: u32,
    /// How long the last process runs, after the faults.
    pub(crate) duration: Duration,
    pub(crate) bug: Option<Bug>,
}

/// What happened. Events are named by their index in the plan, which is also their offset.
#[derive(Default)]
pub(crate) struct History {
    /// The event and the start time of each request.
    pub(crate) requests: Vec<(usize, Duration)>,
    /// When the receiver first accepted each event.
    pub(crate) accepted: BTreeMap<usize, Duration>,
    pub(crate) holds: usize,
    /// How often an event was offered to workers.
    pub(crate) offers: usize,
    /// How often the outcomes of the offers were polled.
    pub(crate) polls: usize,
    /// The reasons that partitions gave for waiting.
    pub(crate) pauses: BTreeSet<String>,
    /// The partitions that are reported as stalled at the end.
    pub(crate) stalled: BTreeSet<i32>,
    /// When a stall last ended.
    pub(crate) resumed_at: Duration,
    pub(crate) violations: Vec<String>,
    pub(crate) fetched: usize,
    pub(crate) committed: [usize; PARTITIONS],
    stored: BTreeSet<usize>,
    /// The keys that have a request in flight.
    in_flight: BTreeSet<usize>,
}

struct Simulation {
    plan: Plan,
    env: Arc<SimEnv>,
    inbox: FakeInbox,
    history: Mutex<History>,
    requests: Mutex<workers::Requests>,
    /// That of the current process, if the plan has workers.
    delivery: Mutex<Option<Arc<WorkerDelivery>>>,
}

struct Partition {
    simulation: Arc<Simulation>,
    number: usize,
    next_offset: AtomicUsize,
}

/// Runs one consumer process for each fault, which stops or kills it, and then a final one.
pub(crate) fn play(seed: u64, plan: Plan) -> History {
    let env = SimEnv::new(seed, false);
    let database = FakeInboxes::new(env.clone());
    let simulation = Arc::new(Simulation {
        inbox: database.inbox(&consumer("a"), plan.storage),
        env: env.clone(),
        plan,
        history: Mutex::default(),
        requests: Mutex::default(),
        delivery: Mutex::default(),
    });

    let mut executor = Executor::new(env.clone());
    for worker in 0..simulation.plan.workers.len() {
        let simulation = simulation.clone();
        executor.spawn(Box::pin(async move { simulation.work(worker).await }));
    }

    for faults_left in (0..=simulation.plan.faults).rev() {
        let lifetime = match faults_left {
            0 => simulation.plan.duration,
            _ => Duration::from_millis(env.draw(LONGEST_LIFETIME_MILLIS)),
        };

        // A process starts to shut down at `end`. Half of the faults kill it then instead.
        let end = simulation.now() + lifetime;
        let killed = faults_left > 0 && env.chance(2);
        let tasks = simulation.start(&mut executor, lifetime);
        while tasks.iter().any(|task| executor.lives(*task)) && !(killed && simulation.now() >= end)
        {
            executor.step().expect("the consumer neither spins nor hangs");
            if faults_left > 0 && env.chance(OUTAGE_ONE_IN) {
                database.go_away(OUTAGE_CALLS);
            }
        }

        tasks.into_iter().for_each(|task| executor.kill(task));
        let mut history = simulation.history();
        if !std::mem::take(&mut history.in_flight).is_empty() && !killed {
            history.violations.push("stopped with requests in flight".to_owned());
        }
        if killed {
            // The last commits may not have reached the broker.
            history.committed = history
                .committed
                .map(|offset| offset.saturating_sub(env.draw(LOST_COMMITS) as usize));
        }
    }
    std::mem::take(&mut *simulation.history())
}

impl Simulation {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no task panicked")
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.env.micros())
    }

    fn has(&self, bug: Bug) -> bool {
        self.plan.bug == Some(bug)
    }

    /// Starts a consumer process, and returns the task of each partition.
    fn start(self: &Arc<Self>, executor: &mut Executor, lifetime: Duration) -> [usize; PARTITIONS] {
        *self.delivery.lock().expect("no task panicked") =
            (!self.plan.workers.is_empty()).then(|| {
                let (workers, env) = (Arc::new(workers::EmptyRequests), self.env.clone());
                Arc::new(WorkerDelivery::new(workers, self.timeout(), env.clone(), env))
            });

        let consume = Arc::new(Consume {
            inbox: self.clone(),
            reader: Arc::new(|record| {
                Reading::Event(Arc::new(Received {
                    record: record.clone(),
                    ..event(&format!("e{}", record.offset), "k", 0)
                }))
            }),
            dead_letters: None,
            tries: Tries::DEFAULT,
            timer: self.env.clone(),
            observer: self.clone(),
        });

        let keyed = Arc::new(Keyed::new(
            consume,
            self.clone(),
            self.env.clone(),
            self.plan.policy.clone(),
            self.env.draw(u64::MAX),
        ));

        std::array::from_fn(|number| {
            let keyed = keyed.clone();
            let next_offset = AtomicUsize::new(self.history().committed[number]);
            let feed = Partition { simulation: self.clone(), number, next_offset };
            executor.spawn(Box::pin(async move {
                let stop = feed.simulation.env.sleep(lifetime);
                keyed.run("shop.events", number as i32, &feed, stop).await.expect("no fatal error");
            }))
        })
    }

    fn key_of(&self, index: usize) -> usize {
        let (key, _arrival) = self.plan.events[index];
        key
    }

    /// Records that an event has reached its receiver, and checks its key's order.
    fn note_request(&self, history: &mut History, index: usize) {
        history.requests.push((index, self.now()));
        let previous = (0..index).rfind(|earlier| self.key_of(*earlier) == self.key_of(index));
        if previous.is_some_and(|previous| !history.accepted.contains_key(&previous)) {
            history.violations.push(format!("event {index} overtook"));
        }
    }

    /// Sends an event to the receiver, and checks the key's order and the concurrency limits.
    async fn post(&self, index: usize) -> Option<FailureKind> {
        let key = self.key_of(index);
        {
            let mut history = self.history();
            self.note_request(&mut history, index);
            if !history.in_flight.insert(key)
                || history.in_flight.len() > self.plan.policy.concurrency
            {
                history.violations.push(format!("event {index} exceeded a concurrency limit"));
            }
        }

        let is_slow = self.plan.slow_key == Some(key);
        let extra = if is_slow { Duration::from_secs(1) } else { Duration::ZERO };
        self.env.sleep(self.plan.latency + extra).await;

        let failure = (self.plan.receiver)(&self.env, key, self.now());
        let mut history = self.history();
        history.in_flight.remove(&key);
        if failure.is_none() {
            history.accepted.entry(index).or_insert(self.now());
        }
        failure
    }
}

#[async_trait::async_trait]
impl Feed for Partition {
    async fn fetch(&self, limit: usize) -> Vec<Record> {
        let Self { simulation, number, next_offset } = self;
        let arrival_of = |index: usize| {
            let (_key, arrival) = simulation.plan.events[index];
            arrival
        };

        let mut events: Vec<usize> = (next_offset.load(Ordering::Relaxed)
            ..simulation.plan.events.len())
            .filter(|index| simulation.key_of(*index) % PARTITIONS == *number)
            .take(limit)
            .collect();
        let Some(&first) = events.first() else {
            return std::future::pending().await;
        };

        // Waits for the first event, and returns all that have arrived by then.
        simulation.env.sleep(arrival_of(first).saturating_sub(simulation.now())).await;
        events.retain(|index| arrival_of(*index) <= simulation.now());
        simulation.history().fetched += events.len();

        let record = |index: usize| {
            next_offset.store(index + 1, Ordering::Relaxed);
            let key =
                if simulation.has(Bug::IgnoresKeys) { index } else { simulation.key_of(index) };
            Record {
                partition: *number as i32,
                ..event("e", &format!("k{key}"), index as i64).record
            }
        };
        events.into_iter().map(record).collect()
    }

    fn finished(&self, offset: i64) {
        let Self { simulation, number, next_offset } = self;
        let offset = if simulation.has(Bug::CommitsWhatWasFetched) {
            next_offset.load(Ordering::Relaxed)
        } else {
            offset as usize
        };

        let mut history = simulation.history();
        let previous_offset = std::mem::replace(&mut history.committed[*number], offset);
        for index in previous_offset..offset {
            let safe = history.accepted.contains_key(&index) || history.stored.contains(&index);
            if simulation.key_of(index) % PARTITIONS == *number && !safe {
                history.violations.push(format!("committed past event {index}"));
            }
        }
    }
}

#[async_trait::async_trait]
impl Inbox for Simulation {
    fn set_backlog(&self, has_backlog: bool) {
        if let Some(delivery) = &*self.delivery.lock().expect("no task panicked") {
            delivery.set_backlog(has_backlog);
        }
    }

    async fn attempt(
        &self,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        let delivery = self.delivery.lock().expect("no task panicked").clone();
        if let Some(delivery) = delivery {
            return delivery.attempt(self, event, info).await;
        }

        let index = event.record.offset as usize;
        self.env.random_delay(DATABASE_LATENCY).await;
        let phase = Duration::from_micros(self.env.micros() % STALL_PERIOD_MICROS);
        if phase < self.plan.stall {
            self.env.sleep(self.plan.stall - phase).await;
        }

        // A duplicate, or an event behind a stored one of its key, is not sent.
        let deliverable = self.inbox.would_apply(event) || self.has(Bug::SuccessorsOvertakeBackoff);
        if deliverable && let Some(kind) = self.post(index).await {
            let response =
                self.plan.responds.then(|| Response { status: 500, kind, excerpt: String::new() });
            return Err(FailedAttempt {
                error: ApplyError::Later(Later("failed".to_owned())),
                response,
            });
        }

        let answer = self.inbox.attempt(event, info).await?;
        if answer == Answer::Stored {
            self.history().stored.insert(index);
        }

        self.env.random_delay(DATABASE_LATENCY).await;
        Ok(answer)
    }

    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        self.inbox.apply(events).await
    }

    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError> {
        self.inbox.hold(record, failure).await
    }

    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError> {
        self.inbox.released(topic, partition).await
    }

    async fn forget(&self, older_than: Duration, most: u32) -> Result<u64, StoreError> {
        self.inbox.forget(older_than, most).await
    }

    async fn dead_lettered(&self, _: &Record, _: &DeadLetter) -> Result<(), StoreError> {
        Ok(())
    }

    async fn decisions(&self, _topic: &str, _partition: i32) -> Result<Decisions, StoreError> {
        Ok(Decisions::default())
    }

    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        Ok(vec![false; records.len()])
    }
}

#[async_trait::async_trait]
impl RetryStore for Simulation {
    fn of_generation(&self, _: i64) -> std::sync::Arc<dyn RetryStore> {
        unreachable!("this inbox lists no replays")
    }

    async fn store_failure(
        &self,
        record: &Record,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        self.env.random_delay(DATABASE_LATENCY).await;
        if self.has(Bug::BackoffIsNotDurable) {
            return Ok(HoldOutcome::Stored);
        }
        let held = self.inbox.store_failure(record, failure, response, retry).await?;
        if held == HoldOutcome::Stored {
            self.history().stored.insert(record.offset as usize);
        }
        Ok(held)
    }

    async fn postpone(
        &self,
        record: &Record,
        delay: Duration,
        patience: Duration,
    ) -> Result<HoldOutcome, StoreError> {
        self.inbox.postpone(record, delay, patience).await
    }

    async fn count_rejection(&self) -> Result<(), StoreError> {
        self.inbox.count_rejection().await
    }

    async fn due(
        &self,
        topic: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        let due = self.inbox.due(topic, partition, except, limit).await;
        // The result is stale by the time it arrives.
        self.env.random_delay(DATABASE_LATENCY * 10).await;
        due
    }

    async fn discard(&self, record: &Record) -> Result<(), StoreError> {
        self.inbox.discard(record).await
    }

    async fn reopen(&self, topic: &str, outage: Duration) -> Result<(), StoreError> {
        self.inbox.reopen(topic, outage).await
    }

    async fn outstanding(&self, _topic: &str, _partition: i32) -> Result<Outstanding, StoreError> {
        Ok(Outstanding::Unanswered)
    }

    async fn has_successor(&self, _record: &Record) -> Result<bool, StoreError> {
        Ok(false)
    }
}

impl Observer for Simulation {
    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Held(..) => self.history().holds += 1,
            Observation::Waits(partition, reason) => {
                let mut history = self.history();
                history.pauses.insert(reason.to_owned());
                history.stalled.insert(partition);
            }
            Observation::Applied(partition, _) => {
                let mut history = self.history();
                if history.stalled.remove(&partition) {
                    history.resumed_at = self.now();
                }
            }
            _ => {}
        }
    }
}
