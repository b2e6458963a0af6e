//! Who takes part in a history, and what happens to them.

use super::check;
use super::executor::{Executor, World};
use super::ports::{ContractsLink, Findings, INVALID, Notebook, StoreLink, WatchedBroker};
use application_core::clock::Timer as _;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, DispositionRequest, Fence, OperatorAction, OperatorStore as _,
    OperatorView as _, Refusal,
};
use application_core::relay::{Polling, Relay, Settings};
use conformance::broker::{BrokerBug, Cluster, FakeBroker, Faults, UNACCEPTABLE};
use conformance::store::{FakeStore, StoreBug};
use conformance::suite::Append;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{
    ActReference, ClaimToken, CommandId, EventId, LogicalDestinationId, OperatorId, ReasonCode,
    ReasonText,
};
use domain_core::lane::{Limits, partition_of};
use domain_core::trouble::{Disposition, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// How long things go wrong.
const STORM: u64 = 5_000_000;
/// When everything must have come to an end afterwards.
const CALM: u64 = 300_000_000;
const RELAYS: usize = 3;
const WRITERS: usize = 3;
const SCOPES: usize = 12;
/// Partitions that these scopes fall into, so that they share lanes.
const PARTITIONS: i32 = 3;

/// A planted mistake, wherever it sits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    Store(StoreBug),
    Broker(BrokerBug),
    /// Records leave before their window is written down.
    SendsBeforeOpened,
}

/// What is played.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) bug: Option<Bug>,
    /// Events of a window, at most.
    pub(crate) records: u32,
    /// Nothing goes wrong, and nobody interferes.
    pub(crate) fair: bool,
    /// Whether the steps are kept for the report.
    pub(crate) told: bool,
}

impl Plan {
    /// Everything goes wrong that can.
    pub(crate) fn storm(seed: u64) -> Self {
        Self {
            seed,
            bug: None,
            records: 8,
            fair: false,
            told: false,
        }
    }
}

/// What a history leaves.
pub(crate) struct Report {
    /// What is wrong, if anything is.
    pub(crate) finding: Option<String>,
    pub(crate) steps: Vec<String>,
    /// How often what happened.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

/// A committed event, as its writer knows it.
#[derive(Debug, Clone)]
pub(crate) struct Committed {
    pub(crate) event_id: String,
    pub(crate) scope: usize,
    pub(crate) sequence: i64,
    /// The broker refuses it, and its whole batch.
    unacceptable: bool,
    /// It does not satisfy its schema, and nobody looked before.
    invalid: bool,
}

/// What the business knows.
#[derive(Default)]
pub(crate) struct Business {
    pub(crate) committed: Vec<Committed>,
    /// Events that an operator gave up: they may or may not have been sent.
    pub(crate) disposed: BTreeSet<String>,
    sequences: BTreeMap<usize, i64>,
    locked: BTreeSet<usize>,
}

/// Everything that the tasks share.
pub(crate) struct History {
    pub(crate) world: Arc<World>,
    pub(crate) store: Arc<FakeStore>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) business: Mutex<Business>,
    stormy: Arc<AtomicBool>,
    bug: Option<Bug>,
    records: u32,
    /// Writers, weather and operators that have not ended yet.
    active: AtomicUsize,
    commands: AtomicUsize,
}

/// Plays one history and judges it.
pub(crate) fn play(plan: Plan) -> Report {
    let world = World::new(plan.seed, plan.told);
    let store_bug = match plan.bug {
        Some(Bug::Store(bug)) => Some(bug),
        _ => None,
    };
    let history = Arc::new(History {
        store: FakeStore::new(world.clone(), store_bug),
        cluster: Cluster::new(world.clone(), plan.seed),
        findings: Arc::default(),
        business: Mutex::default(),
        stormy: Arc::new(AtomicBool::new(!plan.fair)),
        bug: plan.bug,
        records: plan.records,
        active: AtomicUsize::new(WRITERS + if plan.fair { 0 } else { 2 }),
        commands: AtomicUsize::new(0),
        world: world.clone(),
    });
    let finding = history.clone().run().err();
    Report {
        finding,
        steps: world.notes(),
        counts: world.counts(),
    }
}

impl History {
    fn run(self: Arc<Self>) -> Result<(), String> {
        let mut executor = Executor::new(self.world.clone());
        let mut relays: Vec<_> = (0..RELAYS)
            .map(|number| executor.spawn(Box::pin(self.clone().relay(number))))
            .collect();
        for writer in 0..WRITERS {
            executor.spawn(Box::pin(self.clone().write(writer == 0)));
        }
        if self.storm() {
            executor.spawn(Box::pin(self.clone().weather()));
            executor.spawn(Box::pin(self.clone().operate()));
        }
        let calm = Arc::new(AtomicBool::new(false));
        executor.spawn(Box::pin(self.clone().settle(calm.clone())));
        while !calm.load(Ordering::Relaxed) {
            let stepped = executor.step()?;
            if let Some(finding) = self.findings.first() {
                return Err(finding);
            }
            let Some(number) = relays.iter().position(|task| Some(*task) == stepped) else {
                continue;
            };
            let task = relays[number];
            if self.storm() && self.world.chance(250) {
                self.world.count("crash");
                self.world.note(|| format!("relay {number} crashes"));
                executor.kill(task);
            } else if self.storm() && self.world.chance(250) {
                self.world.count("stop");
                self.world.note(|| format!("relay {number} is stopped"));
                executor.stop(task, Duration::from_millis(self.world.draw(3_000)));
            }
            if !executor.lives(task) {
                relays[number] = executor.spawn(Box::pin(self.clone().relay(number)));
            }
        }
        check::everything(&self)
    }

    fn storm(&self) -> bool {
        self.stormy.load(Ordering::Relaxed)
    }

    /// One process of the relay, from its start to its orderly end.
    async fn relay(self: Arc<Self>, number: usize) {
        self.world.dawdle(Duration::from_millis(500)).await;
        let mut token = [0; 16];
        token[..8].copy_from_slice(&self.world.draw(u64::MAX).to_le_bytes());
        let token = ClaimToken::from_random(token);
        let name = format!("relay {number}");
        let (world, store, findings) = (&self.world, &self.store, &self.findings);
        let broker_bug = match self.bug {
            Some(Bug::Broker(bug)) => Some(bug),
            _ => None,
        };
        let relay = Relay {
            store: Arc::new(StoreLink {
                world: world.clone(),
                store: store.clone(),
                findings: findings.clone(),
                stormy: self.stormy.clone(),
                bug: self.bug,
                later: Mutex::default(),
                name: name.clone(),
            }),
            broker: Arc::new(WatchedBroker {
                world: world.clone(),
                store: store.clone(),
                findings: findings.clone(),
                broker: FakeBroker::new(self.cluster.clone(), broker_bug),
                token,
                name: name.clone(),
            }),
            contracts: Arc::new(ContractsLink {
                world: world.clone(),
                stormy: self.stormy.clone(),
                read: AtomicBool::new(false),
            }),
            clock: world.clone(),
            timer: world.clone(),
            observer: Arc::new(Notebook {
                world: world.clone(),
                name: name.clone(),
            }),
            worker: name,
            workers: 1,
            token,
            settings: Settings {
                limits: Limits {
                    records: self.records,
                    first_wait: Duration::from_millis(50),
                    longest_wait: Duration::from_secs(1),
                },
                look_every: Duration::from_millis(30),
                lease: Duration::from_secs(1),
            },
        };
        let life = match self.storm() {
            true => Duration::from_millis(1_000 + world.draw(8_000)),
            false => Duration::from_secs(3_600),
        };
        let polling = [Polling::Fixed, Polling::Adaptive][usize::from(world.draw(2) == 1)];
        relay.run_with(polling, world.sleep(life)).await;
        self.world.count("orderly end");
        self.world.note(|| format!("{} has ended", relay.worker));
    }

    /// A service: transactions that lock their aggregates, some slow, some rolled back.
    async fn write(self: Arc<Self>, slow: bool) {
        let world = &self.world;
        while world.micros() < STORM {
            let mut transaction = self.store.begin();
            let (mut appended, mut locked) = (Vec::new(), BTreeSet::new());
            let mut failed = false;
            for _ in 0..[1, 1, 1, 3, 10][world.draw(5) as usize] {
                let scope = world.draw(SCOPES as u64) as usize;
                if !locked.contains(&scope) && !self.lock(scope) {
                    continue;
                }
                locked.insert(scope);
                let event = self.next_event(scope, &appended);
                let mut append = Append::order(&scopes()[scope]);
                append.sequence = Some(event.sequence);
                append.event_id = Some(event.event_id.clone());
                if event.invalid {
                    append.payload = format!(r#"{{"{INVALID}":1}}"#);
                    append.vouched = false;
                }
                if event.unacceptable {
                    append.payload = format!(r#"{{"{UNACCEPTABLE}":1}}"#);
                }
                failed |= transaction.append(&append).is_err();
                appended.push(event);
                let pause = if slow { 600 } else { 5 };
                world.dawdle(Duration::from_millis(pause)).await;
            }
            if world.chance(8) {
                world.count("rollback");
                drop(transaction);
            } else if !failed && transaction.commit().is_ok() {
                self.committed(appended);
            }
            self.unlock(&locked);
            world.dawdle(Duration::from_millis(200)).await;
        }
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    fn lock(&self, scope: usize) -> bool {
        self.business
            .lock()
            .expect("one thread")
            .locked
            .insert(scope)
    }

    fn unlock(&self, scopes: &BTreeSet<usize>) {
        let mut business = self.business.lock().expect("one thread");
        business.locked.retain(|scope| !scopes.contains(scope));
    }

    fn next_event(&self, scope: usize, appended: &[Committed]) -> Committed {
        let before = self
            .business
            .lock()
            .expect("one thread")
            .sequences
            .get(&scope)
            .copied();
        let own = appended.iter().filter(|event| event.scope == scope).count();
        let sequence = before.unwrap_or(0) + 1 + own as i64;
        Committed {
            // One that was rolled back has another name than the one that takes its place.
            event_id: format!("s{scope}.{sequence}-{}", self.world.draw(1_000_000)),
            scope,
            sequence,
            unacceptable: self.storm() && self.world.chance(40),
            invalid: self.storm() && self.world.chance(60),
        }
    }

    fn committed(&self, appended: Vec<Committed>) {
        let mut business = self.business.lock().expect("one thread");
        for event in appended {
            self.world.count("event");
            self.world
                .note(|| format!("{} is committed", event.event_id));
            business.sequences.insert(event.scope, event.sequence);
            business.committed.push(event);
        }
    }

    /// The broker's bad days.
    async fn weather(self: Arc<Self>) {
        let world = &self.world;
        let drizzle = Faults {
            lost_one_in: 30,
            late_one_in: 60,
            full_one_in: 40,
            ..Faults::default()
        };
        while world.micros() < STORM {
            self.cluster.set_faults(drizzle.clone());
            world.sleep(Duration::from_millis(300)).await;
            world.dawdle(Duration::from_millis(700)).await;
            let mut faults = drizzle.clone();
            let lane = self.lane(world.draw(SCOPES as u64) as usize);
            match world.draw(4) {
                0 => faults.away = true,
                1 => drop(faults.leaderless.insert(lane)),
                2 => drop(faults.changed.insert(lane)),
                _ => faults.lost_one_in = 2,
            }
            world.note(|| format!("the broker: {faults:?}"));
            self.cluster.set_faults(faults);
            world.dawdle(Duration::from_millis(2_500)).await;
        }
        self.cluster.set_faults(Faults::default());
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    fn lane(&self, scope: usize) -> i32 {
        // The other destination's lanes come first.
        7 + partition(&scopes()[scope])
    }

    /// Operators at work, with the wrong event now and then.
    async fn operate(self: Arc<Self>) {
        let world = &self.world;
        while world.micros() < STORM {
            world.dawdle(Duration::from_millis(400)).await;
            match world.draw(8) {
                0 => self.fence_for_a_while().await,
                1 => {
                    let wait = Duration::from_millis(200);
                    let frozen = self
                        .perform(OperatorAction::Admission { frozen: true, wait })
                        .await;
                    world.count("freeze");
                    world.note(|| format!("appends are frozen: {frozen:?}"));
                    world.dawdle(Duration::from_millis(300)).await;
                    let (frozen, wait) = (false, Duration::from_secs(9));
                    let _ = self
                        .perform(OperatorAction::Admission { frozen, wait })
                        .await;
                }
                _ => {
                    let event = {
                        let business = self.business.lock().expect("one thread");
                        let count = business.committed.len() as u64;
                        let recent = count.saturating_sub(world.draw(30) + 1);
                        business.committed.get(recent as usize).cloned()
                    };
                    if let Some(event) = event {
                        let choice = world.draw(Disposition::ALL.len() as u64) as usize;
                        self.dispose(&event, Disposition::ALL[choice]).await;
                    }
                }
            }
        }
        self.active.fetch_sub(1, Ordering::Relaxed);
    }

    async fn fence_for_a_while(&self) {
        let scope = world_key(&scopes()[self.world.draw(SCOPES as u64) as usize]);
        let destination = LogicalDestinationId::parse("shop-events").expect("valid");
        let fence = match self.world.draw(3) {
            0 => Fence::Everything,
            1 => Fence::Destination(destination),
            _ => Fence::Scope(scope),
        };
        for raised in [true, false] {
            self.world.count("fence");
            self.world.note(|| format!("{fence:?} raised: {raised}"));
            let fence = fence.clone();
            let changed = self.perform(OperatorAction::Fence { fence, raised }).await;
            changed.expect("nobody else has fences");
            self.world.dawdle(Duration::from_millis(800)).await;
        }
    }

    async fn perform(&self, deed: OperatorAction) -> Result<ActionOutcome, Refusal> {
        let id = format!("command-{}", self.commands.fetch_add(1, Ordering::Relaxed));
        let id = CommandId::parse(id).expect("valid");
        let done = self.store.perform(&id, &act(), &deed).await;
        done.expect("the fake answers")
    }

    /// One act on one event, by what its story says.
    async fn dispose(&self, event: &Committed, disposition: Disposition) {
        let event_id = EventId::parse(event.event_id.as_str()).expect("valid");
        let story = self.store.story(&event_id).await.expect("the fake answers");
        let standing = story.expect("it is committed").standing;
        let other = self.business.lock().expect("one thread").committed[0]
            .event_id
            .clone();
        let request = DispositionRequest {
            event_id,
            generation: standing.generation,
            row_version: standing.row_version,
            disposition,
            compensating_event: EventId::parse(other).ok(),
        };
        if let Ok(done) = self.perform(OperatorAction::Dispose(request)).await {
            self.world.count("disposition");
            self.world.note(|| done.outcome);
            if disposition.is_destructive() {
                let mut business = self.business.lock().expect("one thread");
                business.disposed.insert(event.event_id.clone());
            }
        }
    }

    /// After the storm somebody works through everything in trouble, until nothing is left to do.
    async fn settle(self: Arc<Self>, calm: Arc<AtomicBool>) {
        let world = &self.world;
        while self.active.load(Ordering::Relaxed) > 0 {
            world.sleep(Duration::from_millis(200)).await;
        }
        self.stormy.store(false, Ordering::Relaxed);
        world.note(|| "the storm is over".to_owned());
        let mut unresolved = self.business.lock().expect("one thread").committed.clone();
        while world.micros() < CALM {
            world.sleep(Duration::from_millis(200)).await;
            let mut left = Vec::new();
            for event in unresolved {
                let state = check::state(&self.store, &event).await;
                if state.is_trouble() {
                    if state == State::Exhausted && !event.unacceptable {
                        self.findings
                            .add(format!("{} was given up", event.event_id));
                    }
                    let skip = event.invalid || event.unacceptable && state == State::Exhausted;
                    let act = if skip {
                        Disposition::Skip
                    } else {
                        Disposition::Requeue
                    };
                    self.dispose(&event, act).await;
                }
                if !check::is_resolved(state) {
                    left.push(event);
                }
            }
            if left.is_empty() {
                // What is still under way was sent twice; it ends like any other.
                let end = world.micros() + 3_000_000;
                while self.store.under_way() > 0 && world.micros() < end {
                    world.sleep(Duration::from_millis(100)).await;
                }
                break;
            }
            unresolved = left;
        }
        calm.store(true, Ordering::Relaxed);
    }
}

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

pub(crate) fn world_key(aggregate_id: &str) -> PartitionKey {
    PartitionKey::derive("system", "shop-events", "order", aggregate_id)
}

fn partition(aggregate_id: &str) -> i32 {
    partition_of(world_key(aggregate_id).as_bytes(), 12)
}

/// Aggregates that share a few partitions.
pub(crate) fn scopes() -> &'static [String] {
    static SHARED: OnceLock<Vec<String>> = OnceLock::new();
    SHARED.get_or_init(|| {
        let names = (0..).map(|number| format!("order-{number}"));
        let sharing = names.filter(|name| partition(name) < PARTITIONS);
        sharing.take(SCOPES).collect()
    })
}
