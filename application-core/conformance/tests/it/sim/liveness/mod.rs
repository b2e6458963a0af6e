//! Hours of a subscription's life in virtual time: poison messages, outages, restarts and
//! operators.
//!
//! The real consumer, which delivers each key's events in order to a webhook receiver, must keep
//! making progress. It must page (report a stall) exactly while it cannot. Each run (a history)
//! ends with a repaired receiver and the runbook's commands, after which no work may be left.
//!
//! A key's first stored record is its *head*. `Simulation` implements all the consumer's ports, and
//! an event is named by its index in the plan.

mod checks;
mod database;
mod feed;
pub(crate) mod plan;
mod receiver;
pub(crate) mod state;
pub(crate) mod store;

use super::executor::{Executor, SimEnv};
use super::store_lock::StoreLock;
use application_core::clock::Timer as _;
use application_core::inbox::consume::{Consume, DeadLetters, Keyed, Reading};
use application_core::inbox::ports::{Headers, Received, Record};
use conformance::suite::inbox::event;
use domain_core::inbox::Tries;
use domain_core::inbox::schedule::Policy;
use feed::PartitionFeed;
use plan::{Bug, Incident, Plan};
use state::{History, Partition, Process, State};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;
use store::RecordState;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_mins(1);
pub(crate) const HOUR: Duration = Duration::from_hours(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause that every 429 asks for.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The records and bytes that the scheduler buffers for a partition.
const BUFFER_RECORDS: usize = 1_024;
const BUFFER_BYTES: usize = 8 << 20;
/// The stored records of one key that a poll loads, as in the PostgreSQL adapter's `due.sql`.
const LOADED_PER_KEY: usize = 50;
const DATABASE_OUTAGE: Duration = Duration::from_secs(20);
/// A crash takes a committed offset back by less than this.
const LOST_COMMITS: u64 = 20;
/// How long the consumers are stopped for a rebalance, and by an operator's pause.
const REBALANCE_TIME: Duration = Duration::from_secs(25);
const PAUSE_TIME: Duration = Duration::from_mins(20);

struct Simulation {
    plan: Plan,
    env: Arc<SimEnv>,
    /// The memory of each record.
    record_size: usize,
    store_lock: StoreLock,
    state: Mutex<State>,
}

/// Runs the processes, and causes the incidents.
struct Driver {
    simulation: Arc<Simulation>,
    executor: Executor,
    tasks: Vec<usize>,
}

/// Runs one history. With `is_verbose`, prints the last steps and the final state.
pub(crate) fn play(plan: Plan, is_verbose: bool) -> History {
    let (env, mut state) = (SimEnv::new(plan.seed, is_verbose), State::default());
    state.partitions.resize_with(plan.partitions, Partition::default);
    for (index, event) in plan.events.iter().enumerate() {
        state.unfinished.entry(event.key).or_default().insert(index);
    }

    let mut simulation = Simulation {
        plan,
        env: env.clone(),
        record_size: 0,
        store_lock: StoreLock::default(),
        state: Mutex::new(state),
    };
    simulation.record_size = simulation.record(0).memory();

    let simulation = Arc::new(simulation);
    let mut driver = Driver {
        simulation: simulation.clone(),
        executor: Executor::new(env.clone()),
        tasks: Vec::new(),
    };
    driver.run();

    let (plan, now, mut state) = simulation.parts();
    if is_verbose {
        state.partitions.iter_mut().for_each(|one| one.unread.truncate(1));
        eprintln!("{:?}\n{}", Plan { events: Vec::new(), ..plan.clone() }, env.notes().join("\n"));
        eprintln!("at {now:?}: {:?}\n{:?}", state.partitions, state.processes);
    }
    std::mem::take(&mut state.history)
}

impl Simulation {
    fn now(&self) -> Duration {
        Duration::from_micros(self.env.micros())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().expect("one thread, and no nested use")
    }

    /// The plan, the current time and the locked state.
    fn parts(&self) -> (&Plan, Duration, MutexGuard<'_, State>) {
        (&self.plan, self.now(), self.state())
    }

    /// The stored records that fit into a partition's memory: an equal share of a third of it all.
    fn stored_memory(&self) -> usize {
        (self.plan.memory / 3).div_ceil(self.plan.partitions)
    }

    fn record(&self, event: usize) -> Record {
        Record {
            topic: "t".into(),
            partition: self.plan.partition_of(event) as i32,
            offset: event as i64,
            key: Some(self.plan.events[event].key.to_be_bytes().to_vec()),
            // The memory budget counts the capacity, so the bytes need not be written.
            value: Vec::with_capacity(self.plan.record_bytes),
            headers: Headers::default(),
            timestamp: None,
        }
    }

    fn consumer(self: &Arc<Self>) -> Arc<Keyed> {
        let plan = &self.plan;
        // Only the record matters here, so every event shares its other fields.
        let template = event("e", "k", 0);

        let mut policy = Policy::default();
        policy.concurrency = plan.concurrency;
        policy.attempt_timeout =
            Some(if plan.has(Bug::WaitsForAHungProbe) { HOUR * 24 } else { plan.timeout });
        if plan.has_short_schedule {
            policy.retry_schedule.truncate(3);
        }

        let consume = Arc::new(Consume {
            inbox: self.clone(),
            reader: Arc::new(move |record| {
                Reading::Event(Arc::new(Received { record, ..template.clone() }))
            }),
            dead_letters: plan.has_dead_letters.then(|| self.clone() as Arc<dyn DeadLetters>),
            tries: Tries::DEFAULT,
            timer: self.env.clone(),
            observer: self.clone(),
        });

        Arc::new(Keyed::new(
            consume,
            self.clone(),
            self.env.clone(),
            policy,
            self.env.draw(u64::MAX),
        ))
    }

    /// Applies an incident to the receiver, the store or the offsets.
    fn apply(&self, incident: Incident) {
        let (plan, now, mut state) = self.parts();
        self.env.note(|| format!("{incident:?}"));
        state.note_change(now);

        match incident {
            Incident::Outage(failure) => state.outage = failure,
            Incident::DatabaseOutage => state.database_returns_at = Some(now + DATABASE_OUTAGE),
            // The last commits may not have reached the broker.
            Incident::Crash => {
                for partition in &mut state.partitions {
                    partition.committed =
                        partition.committed.saturating_sub(self.env.draw(LOST_COMMITS) as usize);
                }
            }
            Incident::Rebalance => {}
            Incident::Pause => {
                state.store.unpaused_at = now;
                state.store.heads_mut().for_each(|row| row.make_due(now));
            }
            Incident::RetryNow => state.store.heads_mut().for_each(|row| row.make_due(now)),
            Incident::Hold(count) => {
                for row in state.store.heads_mut().filter(|row| row.is_outstanding()).take(count) {
                    (row.state, row.held_by_operator) = (RecordState::Held, true);
                    (row.retry_at, row.attempts, row.stored_at) = (None, 0, now);
                }
            }
            Incident::Release(count) => {
                for row in state.store.heads_mut().filter(|row| row.is_held()).take(count) {
                    (row.state, row.held_by_operator) = (RecordState::Released, false);
                    row.make_due(now);
                }
            }
            Incident::Skip(count) => {
                let failed = state.store.heads().filter(|row| row.state != RecordState::Queued);
                for event in Vec::from_iter(failed.take(count).map(|row| row.event)) {
                    state.store.applied.insert(event, now);
                    state.decided.insert(event);
                    state.finish(plan, event);
                }
            }
        }
    }

    /// Whether every event is finished and committed, with nothing left in the store, in memory or
    /// on a pager.
    fn is_settled(&self) -> bool {
        let (plan, _, state) = self.parts();
        state.store.keys.is_empty()
            && state
                .partitions
                .iter()
                .all(|one| one.fetched + one.loaded == 0 && one.stall.is_none())
            && state.unfinished.values().all(|events| events.is_empty())
            && (0..plan.events.len())
                .all(|event| event < state.partitions[plan.partition_of(event)].committed)
    }
}

impl Driver {
    /// Returns `None` at the first violation.
    fn run(&mut self) -> Option<()> {
        let simulation = self.simulation.clone();
        let plan = &simulation.plan;
        self.start();

        for &(at, incident) in &plan.incidents {
            self.check_until(at, || false)?;
            self.sample();
            match incident {
                Incident::Crash => self.stop(Duration::ZERO),
                Incident::Rebalance => self.stop(REBALANCE_TIME),
                Incident::Pause => self.stop(PAUSE_TIME),
                _ => {}
            }

            simulation.apply(incident);
            if self.tasks.is_empty() {
                self.start();
            }
        }

        self.check_until(plan.end, || simulation.is_settled())?;
        self.sample();

        self.follow_runbook()
    }

    /// Repairs the receiver, retries every stored record, and requires that all work finishes.
    fn follow_runbook(&mut self) -> Option<()> {
        let simulation = self.simulation.clone();
        let plan = &simulation.plan;

        simulation.state().is_fixed = true;
        // The requests that began before the fix end first.
        self.check_until(simulation.now() + plan.timeout + MINUTE, || simulation.is_settled())?;
        simulation.apply(Incident::Release(usize::MAX));
        simulation.apply(Incident::RetryNow);
        let time_to_drain = MINUTE + (plan.latency + SECOND) * plan.events.len() as u32;
        self.check_until(simulation.now() + time_to_drain, || simulation.is_settled())?;

        let is_settled = simulation.is_settled();
        simulation.state().require(is_settled, || {
            "Accounting: work remains after the runbook's commands".to_owned()
        });
        Some(())
    }

    /// Adds a copy of the store to the history.
    fn sample(&self) {
        let (_, now, mut state) = self.simulation.parts();
        let store = state.store.clone();
        state.history.samples.push((now, store));
    }

    /// Runs until `end` or `is_done`, checking the rules at intervals and the health report every
    /// minute. Returns `None` at the first violation.
    fn check_until(&mut self, end: Duration, is_done: impl Fn() -> bool) -> Option<()> {
        let simulation = self.simulation.clone();
        while simulation.now() < end && !is_done() {
            let before = simulation.now();
            self.pass(CHECK_INTERVAL.min(end - before));
            simulation.check_deadlines();
            if simulation.now().as_secs() / 60 > before.as_secs() / 60 {
                simulation.check_health();
            }

            let (plan, now, mut state) = simulation.parts();
            let arrived = |by: Duration| plan.events.partition_point(|event| event.at <= by);
            if arrived(before) < arrived(now) {
                state.note_change(now);
            }
            if state.history.violation.is_some() {
                return None;
            }
        }
        Some(())
    }

    /// Runs the tasks for this much virtual time.
    fn pass(&mut self, time: Duration) {
        let env = self.simulation.env.clone();
        let timer = self.executor.spawn(Box::pin(async move { env.sleep(time).await }));
        while self.executor.lives(timer) {
            if let Err(error) = self.executor.step() {
                return self.simulation.state().require(false, || error);
            }
        }
    }

    /// Starts new processes, and divides the partitions among them.
    fn start(&mut self) {
        let simulation = &self.simulation;
        let (plan, _, mut state) = simulation.parts();
        let consumers = Vec::from_iter((0..plan.processes).map(|_| simulation.consumer()));
        state.processes = consumers.iter().map(|_| Process::default()).collect();
        state.is_stopping = false;
        state.pending.clear();

        for (number, partition) in state.partitions.iter_mut().enumerate() {
            let unread = (partition.committed..plan.events.len())
                .filter(|event| plan.partition_of(*event) == number);
            *partition = Partition {
                process: simulation.env.draw(plan.processes as u64) as usize,
                committed: partition.committed,
                unread: unread.collect(),
                ..Partition::default()
            };

            let keyed = consumers[partition.process].clone();
            let feed = PartitionFeed { simulation: simulation.clone(), number };
            self.tasks.push(self.executor.spawn(Box::pin(async move {
                let stop = poll_fn(|context| {
                    let mut state = feed.simulation.state();
                    state.partitions[number].task = Some(context.waker().clone());
                    if state.is_stopping { Poll::Ready(()) } else { Poll::Pending }
                });
                keyed.run("t", number as i32, &feed, stop).await.expect("no fatal error");
            })));
        }

        let is_shared =
            state.partitions.iter().any(|one| one.process != state.partitions[0].process);
        state.note_coverage("two processes", is_shared);
    }

    /// Asks the processes to stop, and kills them after this time.
    fn stop(&mut self, grace: Duration) {
        let mut state = self.simulation.state();
        state.is_stopping = true;
        state.partitions.iter_mut().filter_map(|one| one.task.take()).for_each(Waker::wake);
        drop(state);
        self.pass(grace);
        self.tasks.drain(..).for_each(|task| self.executor.kill(task));
    }
}
