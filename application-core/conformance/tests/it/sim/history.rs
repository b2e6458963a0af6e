//! One seeded run (a history) of three relays, three writers and an operator on the fake store and
//! broker. For five virtual seconds, relays crash or freeze and their calls fail. Afterwards every
//! event must be resolved, and `check.rs` verifies the broker's log.
//!
//! Writers append events to a few aggregates, whose ordering keys are referred to by index.
//! `env.chance(n)` is true once in `n` calls, and `env.draw(n)` is below `n`.

use super::check;
use super::executor::{Executor, SimEnv};
use super::ports::{
    ContractsLink, Findings, INVALID, LogLink, StoreLink, TraceObserver, WatchedBroker,
};
use super::store_lock::StoreLock;
use application_core::clock::Timer as _;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, DispositionRequest, OperatorAction, OperatorStore as _,
    OperatorView as _, PauseTarget, Refusal,
};
use application_core::relay::ports::RelayBroker;
use application_core::relay::{LogProducer, Polling, Relay, Settings};
use conformance::broker::{BrokerBug, Cluster, FakeBroker, Faults, UNACCEPTABLE};
use conformance::store::{FakeStore, StoreBug};
use conformance::suite::Append;
use domain_core::delivery::{Disposition, State};
use domain_core::hashing::PartitionKey;
use domain_core::identity::{
    ActReference, ClaimToken, CommandId, EventId, LogicalDestinationId, OperatorId, ReasonCode,
    ReasonText,
};
use domain_core::lane::{Limits, partition_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// How long faults are injected, in microseconds.
const FAULT_PERIOD: u64 = 5_000_000;
/// The deadline for all events to be resolved afterwards, in microseconds.
const RECOVERY_DEADLINE: u64 = 300_000_000;
pub(crate) const LEASE: Duration = Duration::from_secs(1);
const WRITERS: usize = 3;
const ORDERING_KEYS: usize = 12;
/// The task that injects faults, and the operator.
const DISRUPTING_TASKS: usize = 2;
/// The partitions of `shop-events`, to which the orders go.
const TOPIC_PARTITIONS: i32 = 12;
/// The lane of its partition 0. The other destination's lanes come first.
const FIRST_LANE: i32 = 7;
/// One in this many of a relay's steps is followed by a crash, and as many by a freeze.
const PROCESS_FAULT_ONE_IN: u64 = 250;
/// A transaction draws its number of events from these.
const TRANSACTION_SIZES: [usize; 5] = [1, 1, 1, 3, 10];
/// The longest pause after an append. The slow writer's events commit long after later ones.
const SLOW_WRITER_PAUSE: Duration = Duration::from_millis(600);
const WRITER_PAUSE: Duration = Duration::from_millis(5);
/// An operator picks among this many of the latest events.
const RECENT_EVENTS: u64 = 30;
/// How long the last batches may take to settle, in microseconds.
const SETTLEMENT_GRACE: u64 = 3_000_000;
/// The ordering keys map to this many partitions, so that they share lanes.
const PARTITIONS: i32 = 3;

/// An injected bug, in any component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    Store(StoreBug),
    Broker(BrokerBug),
    /// Sends records before their batch is recorded as opened.
    SendsBeforeOpened,
    /// Fetches a log's next batch before the previous one has settled.
    OverlapsLogBatches,
}

/// The parameters of a history.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) bug: Option<Bug>,
    /// The maximum number of events in a batch.
    pub(crate) records: u32,
    pub(crate) relays: usize,
    /// How long a store call may hold the lock that a relay's calls share.
    pub(crate) longest_store_delay: Duration,
    /// Whether the store's log is the broker. Failovers then replace the broker's faults.
    pub(crate) uses_log: bool,
    /// Disables faults and operator actions.
    pub(crate) fault_free: bool,
    /// Whether the steps are kept for the report.
    pub(crate) traced: bool,
}

impl Plan {
    /// A history with every kind of fault.
    pub(crate) fn with_faults(seed: u64) -> Self {
        Self {
            seed,
            bug: None,
            records: 8,
            relays: 3,
            longest_store_delay: Duration::ZERO,
            uses_log: false,
            fault_free: false,
            traced: false,
        }
    }
}

/// The result of a history.
pub(crate) struct Report {
    /// The violated invariant, if any.
    pub(crate) finding: Option<String>,
    pub(crate) steps: Vec<String>,
    /// How often each situation occurred.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

/// A committed event, as its writer knows it.
#[derive(Debug, Clone)]
pub(crate) struct Committed {
    pub(crate) event_id: String,
    pub(crate) ordering_key: usize,
    pub(crate) sequence: i64,
    /// The broker refuses it, and its whole batch.
    unacceptable: bool,
    /// It violates its schema and was not prevalidated.
    invalid: bool,
}

/// The application's own record of its events.
#[derive(Default)]
pub(crate) struct Business {
    pub(crate) committed: Vec<Committed>,
    /// Events that an operator disposed of. They may or may not have been sent.
    pub(crate) disposed: BTreeSet<String>,
    /// The latest committed sequence of each ordering key.
    sequences: BTreeMap<usize, i64>,
    /// The ordering keys that an open transaction has locked.
    locked: BTreeSet<usize>,
}

/// Everything that the tasks share.
pub(crate) struct History {
    pub(crate) env: Arc<SimEnv>,
    pub(crate) store: Arc<FakeStore>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) business: Mutex<Business>,
    faults_enabled: Arc<AtomicBool>,
    pub(crate) plan: Plan,
    /// The number of writer, fault and operator tasks still running.
    active: AtomicUsize,
    commands: AtomicUsize,
}

/// Runs one history and checks its invariants.
pub(crate) fn play(plan: Plan) -> Report {
    let env = SimEnv::new(plan.seed, plan.traced);
    let store_bug = match plan.bug {
        Some(Bug::Store(bug)) => Some(bug),
        _ => None,
    };

    let history = Arc::new(History {
        store: FakeStore::new(env.clone(), store_bug),
        cluster: Cluster::new(env.clone(), plan.seed),
        findings: Arc::default(),
        business: Mutex::default(),
        faults_enabled: Arc::new(AtomicBool::new(!plan.fault_free)),
        plan,
        active: AtomicUsize::new(WRITERS + if plan.fault_free { 0 } else { DISRUPTING_TASKS }),
        commands: AtomicUsize::new(0),
        env: env.clone(),
    });
    let finding = history.clone().run().err();
    Report { finding, steps: env.notes(), counts: env.counts() }
}

impl History {
    fn run(self: Arc<Self>) -> Result<(), String> {
        let mut executor = Executor::new(self.env.clone());
        let mut relays: Vec<_> = (0..self.plan.relays)
            .map(|number| executor.spawn(Box::pin(self.clone().relay(number))))
            .collect();
        for writer in 0..WRITERS {
            let pause = if writer == 0 { SLOW_WRITER_PAUSE } else { WRITER_PAUSE };
            executor.spawn(Box::pin(self.clone().write(pause)));
        }

        if self.has_faults() {
            if self.plan.uses_log {
                executor.spawn(Box::pin(self.clone().inject_failovers()));
            } else {
                executor.spawn(Box::pin(self.clone().inject_broker_faults()));
            }
            executor.spawn(Box::pin(self.clone().operate()));
        }

        let is_finished = Arc::new(AtomicBool::new(false));
        executor.spawn(Box::pin(self.clone().resolve_remaining_events(is_finished.clone())));

        while !is_finished.load(Ordering::Relaxed) {
            let stepped = executor.step()?;
            if let Some(finding) = self.findings.first() {
                return Err(finding);
            }
            let Some(number) = relays.iter().position(|task| Some(*task) == stepped) else {
                continue;
            };

            let task = relays[number];
            if self.has_faults() {
                self.maybe_crash_or_stop(&mut executor, task, number);
            }

            // A relay that has crashed or shut down is replaced.
            if !executor.lives(task) {
                relays[number] = executor.spawn(Box::pin(self.clone().relay(number)));
            }
        }
        check::everything(&self)
    }

    fn maybe_crash_or_stop(&self, executor: &mut Executor, task: usize, relay: usize) {
        if self.env.chance(PROCESS_FAULT_ONE_IN) {
            self.env.count("crash");
            self.env.note(|| format!("relay {relay} crashes"));
            executor.kill(task);
        } else if self.env.chance(PROCESS_FAULT_ONE_IN) {
            self.env.count("stop");
            self.env.note(|| format!("relay {relay} is stopped"));
            // Up to three leases, so that the relay often resumes without its lease.
            executor.stop(task, Duration::from_millis(self.env.draw(3_000)));
        }
    }

    fn has_faults(&self) -> bool {
        self.faults_enabled.load(Ordering::Relaxed)
    }

    /// One relay process, from startup to graceful shutdown.
    async fn relay(self: Arc<Self>, number: usize) {
        self.env.random_delay(Duration::from_millis(500)).await;
        let mut token = [0; 16];
        token[..8].copy_from_slice(&self.env.draw(u64::MAX).to_le_bytes());

        let token = ClaimToken::from_random(token);
        let name = format!("relay {number}");
        let (env, store, findings) = (&self.env, &self.store, &self.findings);

        let relay = Relay {
            store: Arc::new(StoreLink {
                env: env.clone(),
                store: store.clone(),
                findings: findings.clone(),
                faults_enabled: self.faults_enabled.clone(),
                bug: self.plan.bug,
                lock: StoreLock::default(),
                longest_delay: self.plan.longest_store_delay,
                later: Mutex::default(),
                name: name.clone(),
            }),
            broker: self.broker(token, &name),
            contracts: Arc::new(ContractsLink {
                env: env.clone(),
                faults_enabled: self.faults_enabled.clone(),
                read: AtomicBool::new(false),
            }),
            clock: env.clone(),
            timer: env.clone(),
            observer: Arc::new(TraceObserver { env: env.clone(), name: name.clone() }),
            worker: name,
            workers: 1,
            token,
            settings: Settings {
                limits: Limits {
                    records: self.plan.records,
                    first_wait: Duration::from_millis(50),
                    longest_wait: Duration::from_secs(1),
                },
                poll_interval: Duration::from_millis(30),
                lease: LEASE,
            },
        };

        let lifetime = if self.has_faults() {
            Duration::from_millis(1_000 + env.draw(8_000))
        } else {
            Duration::from_secs(3_600)
        };
        let polling = if env.chance(2) { Polling::Fixed } else { Polling::Adaptive };
        relay
            .run_watched(polling, &Default::default(), &Default::default(), env.sleep(lifetime))
            .await;
        self.env.count("orderly end");
        self.env.note(|| format!("{} has ended", relay.worker));
    }

    fn broker(&self, token: ClaimToken, name: &str) -> Arc<dyn RelayBroker> {
        if self.plan.uses_log {
            let overlaps = self.plan.bug == Some(Bug::OverlapsLogBatches);
            return Arc::new(LogLink { producer: LogProducer::default(), overlaps });
        }

        let bug = match self.plan.bug {
            Some(Bug::Broker(bug)) => Some(bug),
            _ => None,
        };
        Arc::new(WatchedBroker {
            env: self.env.clone(),
            store: self.store.clone(),
            findings: self.findings.clone(),
            broker: FakeBroker::new(self.cluster.clone(), bug),
            token,
            name: name.to_owned(),
        })
    }

    /// A service: transactions that lock their aggregates, some slow, some rolled back.
    async fn write(self: Arc<Self>, longest_pause: Duration) {
        let env = &self.env;
        while env.micros() < FAULT_PERIOD {
            let mut transaction = self.store.begin();
            let (mut appended, mut locked) = (Vec::new(), BTreeSet::new());

            let mut failed = false;
            let size = TRANSACTION_SIZES[env.draw(TRANSACTION_SIZES.len() as u64) as usize];
            for _ in 0..size {
                let ordering_key = env.draw(ORDERING_KEYS as u64) as usize;
                if !locked.contains(&ordering_key) && !self.lock(ordering_key) {
                    continue;
                }

                locked.insert(ordering_key);
                let event = self.next_event(ordering_key, &appended);
                failed |= transaction.append(&append_for(&event)).is_err();
                appended.push(event);
                env.random_delay(longest_pause).await;
            }

            if env.chance(8) {
                env.count("rollback");
                drop(transaction);
            } else if !failed && transaction.commit().is_ok() {
                self.record_commit(appended);
            }

            self.unlock(&locked);
            env.random_delay(Duration::from_millis(200)).await;
        }
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns `false` if another transaction holds the lock.
    fn lock(&self, ordering_key: usize) -> bool {
        self.business.lock().expect("one thread").locked.insert(ordering_key)
    }

    fn unlock(&self, ordering_keys: &BTreeSet<usize>) {
        let mut business = self.business.lock().expect("one thread");
        business.locked.retain(|ordering_key| !ordering_keys.contains(ordering_key));
    }

    fn next_event(&self, ordering_key: usize, appended: &[Committed]) -> Committed {
        let before =
            self.business.lock().expect("one thread").sequences.get(&ordering_key).copied();
        let own = appended.iter().filter(|event| event.ordering_key == ordering_key).count();
        let sequence = before.unwrap_or(0) + 1 + own as i64;
        Committed {
            // The random suffix distinguishes a rolled-back event from its replacement.
            event_id: format!("s{ordering_key}.{sequence}-{}", self.env.draw(1_000_000)),
            ordering_key,
            sequence,
            unacceptable: self.has_faults() && !self.plan.uses_log && self.env.chance(40),
            invalid: self.has_faults() && self.env.chance(60),
        }
    }

    fn record_commit(&self, appended: Vec<Committed>) {
        let mut business = self.business.lock().expect("one thread");
        for event in appended {
            self.env.count("event");
            self.env.note(|| format!("{} is committed", event.event_id));
            business.sequences.insert(event.ordering_key, event.sequence);
            business.committed.push(event);
        }
    }

    /// Alternates rare background faults with an outage, a leaderless partition, a reconfigured
    /// topic or heavy packet loss.
    async fn inject_broker_faults(self: Arc<Self>) {
        let env = &self.env;
        let background_faults =
            Faults { lost_one_in: 30, late_one_in: 60, full_one_in: 40, ..Faults::default() };

        while env.micros() < FAULT_PERIOD {
            self.cluster.set_faults(background_faults.clone());
            env.sleep(Duration::from_millis(300)).await;
            env.random_delay(Duration::from_millis(700)).await;

            let mut faults = background_faults.clone();
            let lane = self.lane(env.draw(ORDERING_KEYS as u64) as usize);
            match env.draw(4) {
                0 => faults.away = true,
                1 => drop(faults.leaderless.insert(lane)),
                2 => drop(faults.changed.insert(lane)),
                _ => faults.lost_one_in = 2,
            }

            env.note(|| format!("the broker: {faults:?}"));
            self.cluster.set_faults(faults);
            env.random_delay(Duration::from_millis(2_500)).await;
        }

        self.cluster.set_faults(Faults::default());
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    /// Promotes standbys that lack the relays' last few writes.
    async fn inject_failovers(self: Arc<Self>) {
        let env = &self.env;
        while env.micros() < FAULT_PERIOD {
            let standby = self.store.standby();
            env.random_delay(Duration::from_millis(30)).await;
            if self.store.fail_over(standby) {
                env.count("failover");
                env.note(|| "a failover undoes a batch".to_owned());
            }
            env.random_delay(Duration::from_millis(60)).await;
        }
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    fn lane(&self, ordering_key: usize) -> i32 {
        FIRST_LANE + partition(&ordering_keys()[ordering_key])
    }

    /// Performs random operator actions, sometimes on events that do not allow them.
    async fn operate(self: Arc<Self>) {
        let env = &self.env;
        while env.micros() < FAULT_PERIOD {
            env.random_delay(Duration::from_millis(400)).await;
            match env.draw(8) {
                0 => self.pause_for_a_while().await,
                1 => self.freeze_appends_for_a_while().await,
                _ => self.dispose_of_a_recent_event().await,
            }
        }
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    async fn freeze_appends_for_a_while(&self) {
        // The freeze times out if a slow writer's transaction stays open.
        let wait = Duration::from_millis(200);
        let frozen = self.perform(OperatorAction::Admission { frozen: true, wait }).await;
        self.env.count("freeze");
        self.env.note(|| format!("appends are frozen: {frozen:?}"));
        self.env.random_delay(Duration::from_millis(300)).await;

        // This is rejected if the freeze did not take effect.
        let wait = Duration::from_secs(9);
        let _ = self.perform(OperatorAction::Admission { frozen: false, wait }).await;
    }

    async fn dispose_of_a_recent_event(&self) {
        let event = {
            let business = self.business.lock().expect("one thread");
            let count = business.committed.len() as u64;
            let recent = count.saturating_sub(self.env.draw(RECENT_EVENTS) + 1);
            business.committed.get(recent as usize).cloned()
        };
        if let Some(event) = event {
            let choice = self.env.draw(Disposition::ALL.len() as u64) as usize;
            self.dispose(&event, Disposition::ALL[choice]).await;
        }
    }

    async fn pause_for_a_while(&self) {
        let ordering_key =
            order_key(&ordering_keys()[self.env.draw(ORDERING_KEYS as u64) as usize]);
        let destination = LogicalDestinationId::parse("shop-events").expect("valid");
        let pause = match self.env.draw(3) {
            0 => PauseTarget::Everything,
            1 => PauseTarget::Destination(destination),
            _ => PauseTarget::Aggregate(ordering_key),
        };

        for paused in [true, false] {
            self.env.count("fence");
            self.env.note(|| format!("{pause:?} raised: {paused}"));
            let pause = pause.clone();
            let changed = self.perform(OperatorAction::Pause { pause, paused }).await;
            changed.expect("nobody else has fences");
            self.env.random_delay(Duration::from_millis(800)).await;
        }
    }

    async fn perform(&self, action: OperatorAction) -> Result<ActionOutcome, Refusal> {
        let id = format!("command-{}", self.commands.fetch_add(1, Ordering::Relaxed));
        let id = CommandId::parse(id).expect("valid");
        let done = self.store.perform(&id, &act(), &action).await;
        done.expect("fake store call")
    }

    /// Applies one disposition, using the event's current version.
    async fn dispose(&self, event: &Committed, disposition: Disposition) {
        let event_id = EventId::parse(event.event_id.as_str()).expect("valid");
        let details = self.store.event_details(&event_id).await.expect("fake store call");
        let delivery = details.expect("it is committed").delivery;
        let other = self.business.lock().expect("one thread").committed[0].event_id.clone();
        let request = DispositionRequest {
            event_id,
            generation: delivery.generation,
            row_version: delivery.row_version,
            disposition,
            compensating_event: EventId::parse(other).ok(),
        };

        if let Ok(done) = self.perform(OperatorAction::Dispose(request)).await {
            self.env.count("disposition");
            self.env.note(|| done.outcome);
            if disposition.is_destructive() {
                let mut business = self.business.lock().expect("one thread");
                business.disposed.insert(event.event_id.clone());
            }
        }
    }

    /// After the faults end, resolves failed events until none remain.
    async fn resolve_remaining_events(self: Arc<Self>, is_finished: Arc<AtomicBool>) {
        let env = &self.env;
        while self.active.load(Ordering::Relaxed) > 0 {
            env.sleep(Duration::from_millis(200)).await;
        }

        self.faults_enabled.store(false, Ordering::Relaxed);
        env.note(|| "faults have ended".to_owned());

        let mut unresolved = self.business.lock().expect("one thread").committed.clone();
        while env.micros() < RECOVERY_DEADLINE {
            env.sleep(Duration::from_millis(200)).await;
            let mut still_unresolved = Vec::new();
            for event in unresolved {
                let state = check::state(&self.store, &event).await;
                if state.needs_operator() {
                    self.resolve_failed_event(&event, state).await;
                }

                if !check::is_resolved(state) {
                    still_unresolved.push(event);
                }
            }

            if still_unresolved.is_empty() {
                // Batches still in flight are duplicates. Wait for them to be settled.
                let end = env.micros() + SETTLEMENT_GRACE;
                while self.store.in_flight() > 0 && env.micros() < end {
                    env.sleep(Duration::from_millis(100)).await;
                }
                break;
            }
            unresolved = still_unresolved;
        }
        is_finished.store(true, Ordering::Relaxed);
    }

    /// Skips an event that can never be sent, and requeues any other.
    async fn resolve_failed_event(&self, event: &Committed, state: State) {
        let is_exhausted = state == State::Exhausted;
        if is_exhausted && !event.unacceptable {
            self.findings.add(format!("{} was given up", event.event_id));
        }

        let cannot_be_sent = event.invalid || (event.unacceptable && is_exhausted);
        let disposition = if cannot_be_sent { Disposition::Skip } else { Disposition::Requeue };
        self.dispose(event, disposition).await;
    }
}

/// The append for an event, with a payload that causes the event's planned failure, if any.
fn append_for(event: &Committed) -> Append {
    let mut append = Append::order(&ordering_keys()[event.ordering_key]);
    append.sequence = Some(event.sequence);
    append.event_id = Some(event.event_id.clone());

    if event.invalid {
        append.payload = format!(r#"{{"{INVALID}":1}}"#);
        append.prevalidated = false;
    }
    if event.unacceptable {
        append.payload = format!(r#"{{"{UNACCEPTABLE}":1}}"#);
    }
    append
}

/// The operator, reason and approval of every action.
pub(crate) fn act() -> ActionContext {
    ActionContext {
        operator: OperatorId::parse("ada").expect("valid"),
        permission: "outbox:disposition",
        reason_code: ReasonCode::parse("test").expect("valid"),
        reason: ReasonText::parse("it is a test").expect("valid"),
        reference: ActReference::parse("change-1").expect("valid"),
        approval: Some(ActReference::parse("approval-1").expect("valid")),
    }
}

pub(crate) fn order_key(aggregate_id: &str) -> PartitionKey {
    PartitionKey::derive("system", "shop-events", "order", aggregate_id)
}

fn partition(aggregate_id: &str) -> i32 {
    partition_of(order_key(aggregate_id).as_bytes(), TOPIC_PARTITIONS)
}

/// Aggregates that share a few partitions.
pub(crate) fn ordering_keys() -> &'static [String] {
    static SHARED: OnceLock<Vec<String>> = OnceLock::new();
    SHARED.get_or_init(|| {
        let names = (0..).map(|number| format!("order-{number}"));
        let sharing = names.filter(|name| partition(name) < PARTITIONS);
        sharing.take(ORDERING_KEYS).collect()
    })
}
