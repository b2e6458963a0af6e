//! Runs real NATS executors on a simulated store and broker, in virtual time. Tests start
//! operations and answer their requests in place of the peers. Every commit goes to the
//! [`Checker`], and dropping the harness asserts that no invariant was violated.
//!
//! An operation sends a request to each peer of a crew on the subject `crew.PEER.ask`. Executor
//! processes are numbered, and times are in milliseconds.

use crate::broker::{Broker, Client, Message};
use crate::checker::Checker;
use crate::contract::{PlainSchemas, contract};
use crate::scheduler::{EPOCH_MS, Scheduler, Time, lock};
use application_core::store::StoreError;
use async_trait::async_trait;
use futures_util::FutureExt as _;
use nats_core::definition::Interaction;
use nats_core::interaction::{BranchState, Unit};
use nats_core::ports::*;
use nats_core::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A defect planted around the shipped executor, with the effect of omitting one of its safeguards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    NoCompareAndSet,
    CountBranchesForPeers,
    NoFenceCheck,
    TrustPayloadForPeer,
    AcknowledgeBeforeCommit,
    DeadlineIgnoresBacklog,
    NoMessageId,
}

/// The simulated world, which all executors and the test share.
pub(crate) struct Shared {
    pub(crate) time: Arc<Time>,
    pub(crate) broker: Mutex<Broker>,
    pub(crate) checker: Mutex<Checker>,
    pub(crate) bug: Option<Bug>,
    /// Whether calls are randomly slow or fail.
    pub(crate) faulty: AtomicBool,
    pub(crate) store_down: AtomicBool,
    /// Whether the evidence of the peers' NATS permissions is valid.
    pub(crate) attested: AtomicBool,
}

impl Shared {
    /// Whether to inject a fault that has this probability.
    pub(crate) fn fault(&self, percent: u64) -> bool {
        self.faulty.load(Relaxed) && self.time.chance(percent)
    }

    /// Network latency: 1 ms, or with faults often tens and rarely hundreds of milliseconds.
    pub(crate) async fn delay(&self) {
        let longest_ms = if self.fault(3) {
            600
        } else if self.fault(50) {
            30
        } else {
            1
        };
        self.time.pass(1 + self.time.below(longest_ms)).await;
    }

    /// The subject and payload that an executor sees, which differ from the real ones under some
    /// bugs.
    pub(crate) fn distort(&self, message: &Message) -> (String, String) {
        let (mut subject, mut payload) = (message.subject.clone(), message.payload.clone());
        if self.bug == Some(Bug::TrustPayloadForPeer)
            && let Some(peer) = message.json()["peer"].as_str()
        {
            subject = format!("crew.{peer}.{}", message.kind());
        } else if self.bug == Some(Bug::NoFenceCheck) {
            // Every answer gets the current attempt and fence, as if they were not checked.
            let (mut value, checker) = (message.json(), lock(&self.checker));
            let operation = value["op"].as_str().and_then(|id| checker.operations.get(id));
            if let Some(branch) = operation.and_then(|operation| {
                operation.branches.iter().find(|branch| value["branch"] == branch.id)
            }) {
                (value["attempt"], value["fence"]) = (branch.attempt.into(), branch.fence.into());
                payload = value.to_string();
            }
        }
        (subject, payload)
    }

    /// Publishes an answer on a peer's subject, numbered for the checker.
    pub(crate) fn answer_as(&self, peer: &str, mut answer: Value) {
        answer["serial"] = lock(&self.broker).messages.len().into();
        self.send(&format!("crew.{peer}.answer"), answer);
    }
}

impl Evidence for Shared {
    fn publisher_identity(&self, _: &str, _: &str, now_ms: u64) -> Result<(), NoEvidence> {
        self.request_reply("", now_ms)
    }

    fn request_reply(&self, _: &str, _: u64) -> Result<(), NoEvidence> {
        self.attested
            .load(Relaxed)
            .then_some(())
            .ok_or_else(|| NoEvidence::Invalid("the evidence has expired".into()))
    }
}

impl Observer for Shared {
    fn observe(&self, event: Event<'_>) {
        if let Event::Decided { id, .. } = event {
            lock(&self.checker).announced(id);
        }
    }
}

/// The shared store, with latency, failures and lost commit replies.
/// It shows each commit to the checker.
struct FaultyStore {
    shared: Arc<Shared>,
    /// Reads the underlying store directly.
    direct: Setup,
}

impl FaultyStore {
    async fn reach(&self) -> Result<&dyn InteractionStore, StoreError> {
        self.shared.delay().await;
        if self.shared.store_down.load(Relaxed) || self.shared.fault(3) {
            return Err(StoreError::Unavailable("the database is unreachable".into()));
        }
        Ok(self.direct.store.as_ref())
    }
}

#[async_trait]
impl InteractionStore for FaultyStore {
    async fn load(&self, id: &str, after: u64) -> Result<Loaded, StoreError> {
        let loaded = self.reach().await?.load(id, after).await;
        self.shared.delay().await;
        loaded
    }

    async fn commit(&self, commit: &Commit) -> Result<Committed, StoreError> {
        let (store, shared) = (self.reach().await?, &self.shared);
        let unknown = || StoreError::OutcomeUnknown("the connection broke".into());
        // The connection breaks before the commit here, and after it at the end.
        if shared.fault(3) {
            return Err(unknown());
        }

        let mut commit = commit.clone();
        if shared.bug == Some(Bug::NoCompareAndSet) {
            commit.expected = store.load(&commit.summary.id, 0).await?.revision;
        }

        let outcome = store.commit(&commit).await?;
        if outcome == Committed::Saved {
            let operation = read(&self.direct, &commit.summary.id);
            let (broker, mut checker) = (lock(&shared.broker), lock(&shared.checker));
            checker.commits += 1;
            checker.committed_bytes += commit.entry.len();
            if let Some(operation) = operation {
                checker.committed(operation, &broker.messages);
            }
        }

        shared.delay().await;
        if shared.fault(5) { Err(unknown()) } else { Ok(outcome) }
    }

    async fn take_due(
        &self,
        digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>, StoreError> {
        self.reach().await?.take_due(digest, limit, postpone_ms).await
    }

    async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, StoreError> {
        self.reach().await?.list(filter).await
    }

    async fn purge(&self, age_ms: u64, limit: u32) -> Result<u64, StoreError> {
        self.reach().await?.purge(age_ms, limit).await
    }
}

/// Reads an operation from its stored entries, with no cache.
fn read(direct: &Setup, id: &str) -> Option<Operation> {
    let executor = Executor::new(direct.clone());
    executor
        .show(id)
        .now_or_never()
        .expect("a memory store does not wait")
        .expect("readable entries")
}

pub(crate) struct ExecutorHarness {
    pub(crate) shared: Arc<Shared>,
    pub(crate) scheduler: Scheduler,
    pub(crate) directory: Arc<Directory>,
    /// The setup of the next executor to start.
    pub(crate) setup: Setup,
    pub(crate) executors: BTreeMap<usize, Arc<Executor>>,
    pub(crate) store: Arc<MemoryStore>,
}

pub(crate) const CREW: [&str; 3] = ["ada", "bob", "cyd"];

/// A valid input for the interaction.
pub(crate) fn site_input() -> Value {
    json!({"crew": "north", "site": "hall 7"})
}

pub(crate) fn answer(request: &Value, approved: bool) -> Value {
    if approved { approval(request) } else { rejection(request) }
}

/// A request turned into an answer that approves it.
pub(crate) fn approval(request: &Value) -> Value {
    let mut answer = request.clone();
    answer["approved"] = true.into();
    answer
}

/// A request turned into an answer that rejects it.
pub(crate) fn rejection(request: &Value) -> Value {
    let mut answer = request.clone();
    answer["approved"] = false.into();
    answer
}

impl ExecutorHarness {
    /// One running executor and no faults.
    pub(crate) fn new(interaction: Interaction) -> Self {
        let mut harness = Self::seeded(0, None, interaction);
        harness.restart(0);
        harness
    }

    /// A harness in which no executor runs yet.
    pub(crate) fn seeded(seed: u64, bug: Option<Bug>, mut interaction: Interaction) -> Self {
        let time = Arc::new(Time::new(seed));
        let shared = Arc::new(Shared {
            time: time.clone(),
            broker: Mutex::default(),
            checker: Mutex::new(Checker::new(interaction.rule)),
            bug,
            faulty: false.into(),
            store_down: false.into(),
            attested: true.into(),
        });

        if bug == Some(Bug::CountBranchesForPeers) {
            interaction.rule.unit = Unit::Branch;
        }

        let directory = Arc::new(Directory::new(BTreeMap::new(), [].into()));
        let store = Arc::new(MemoryStore::new(time.clone(), EPOCH_MS));
        let name = || "planner".to_owned();

        let mut setup = Setup {
            contract: contract(interaction),
            identity: Identity {
                principal: name(),
                sender_peer: name(),
                system: name(),
                account: name(),
                jetstream_domain: name(),
            },
            adapters: Adapters::shipped(directory.clone()),
            store: store.clone(),
            memory: Arc::new(MemoryStore::new(time.clone(), EPOCH_MS)),
            transport: Arc::new(Client(shared.clone())),
            schemas: Arc::new(PlainSchemas),
            evidence: shared.clone(),
            timer: time.clone(),
            observer: shared.clone(),
            retention: Duration::from_secs(600),
        };
        setup.store = Arc::new(FaultyStore { shared: shared.clone(), direct: setup.clone() });

        let harness = Self {
            shared,
            scheduler: Scheduler::new(time),
            directory,
            setup,
            executors: BTreeMap::new(),
            store,
        };
        harness.set_crew(&CREW, &[]);
        harness
    }

    /// Replaces the peers of the crew `north`, and the names whose authorization is revoked.
    pub(crate) fn set_crew(&self, peers: &[&str], revoked: &[&str]) {
        let owned =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        self.directory
            .replace([("north".into(), owned(peers))].into(), owned(revoked).into_iter().collect());
    }

    /// Kills the process if it is running, and starts it with an empty memory.
    pub(crate) fn restart(&mut self, process: usize) {
        self.scheduler.kill(process);
        let time = &self.shared.time;
        let memory = Arc::new(MemoryStore::new(time.clone(), time.now_ms()));
        let executor = Arc::new(Executor::new(Setup { memory, ..self.setup.clone() }));
        self.executors.insert(process, executor.clone());
        self.scheduler.spawn(process, async move { executor.run().await });
    }

    pub(crate) fn pass(&mut self, ms: u64) {
        let time = self.shared.time.clone();
        self.scheduler.block_on(async move { time.pass(ms).await });
    }

    /// Makes a call to executor 0.
    pub(crate) fn call<T: 'static>(
        &mut self,
        call: impl AsyncFnOnce(&Executor) -> T + 'static,
    ) -> T {
        let executor = self.executors[&0].clone();
        self.scheduler.block_on(async move { call(&executor).await })
    }

    pub(crate) fn try_start(&mut self, invocation: Invocation) -> Result<String, Error> {
        self.call(async move |executor| executor.start(&invocation).await)
    }

    /// Starts an operation under a fixed idempotency key, and returns its id.
    pub(crate) fn start(&mut self, name: &str, input: Value) -> String {
        self.try_start(Invocation::new(name, "key", input)).expect("admitted")
    }

    /// The message of the error that rejects an invocation.
    pub(crate) fn rejection(&mut self, name: &str, input: Value) -> String {
        let error = self.try_start(Invocation::new(name, "key", input)).expect_err("rejected");
        assert!(error.is_rejection(), "{error}");
        error.to_string()
    }

    pub(crate) fn wait(&mut self, id: &str) -> Operation {
        let id = id.to_owned();
        self.call(async move |executor| executor.wait(&id).await).expect("readable").expect("known")
    }

    pub(crate) fn cancel(&mut self, id: &str) -> Operation {
        let id = id.to_owned();
        self.call(async move |executor| executor.cancel(&id).await)
            .expect("cancelled")
            .expect("known")
    }

    /// The operation after `ms` more milliseconds.
    pub(crate) fn show_after(&mut self, ms: u64, id: &str) -> Operation {
        self.pass(ms);
        let id = id.to_owned();
        self.call(async move |executor| executor.show(&id).await).expect("readable").expect("known")
    }

    /// The published payloads whose subject ends with this token.
    pub(crate) fn published(&self, kind: &str) -> Vec<Value> {
        let broker = lock(&self.shared.broker);
        broker.messages.iter().filter(|message| message.kind() == kind).map(Message::json).collect()
    }

    /// Answers the request that was published at this position with an approval.
    pub(crate) fn approve_request(&self, request: usize) {
        let request = &self.published("ask")[request];
        self.shared.answer_as(request["peer"].as_str().expect("a peer"), approval(request));
    }

    /// Like [`Self::approve_request`], with a rejection.
    pub(crate) fn reject_request(&self, request: usize) {
        let request = &self.published("ask")[request];
        self.shared.answer_as(request["peer"].as_str().expect("a peer"), rejection(request));
    }

    pub(crate) fn set_offline(&self, peers: &[&str]) {
        lock(&self.shared.broker).offline = peers.iter().map(|peer| (*peer).to_owned()).collect();
    }
}

/// Every scenario also has to keep the invariants.
impl Drop for ExecutorHarness {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let violations = std::mem::take(&mut lock(&self.shared.checker).violations);
            assert!(violations.is_empty(), "{violations:?}");
        }
    }
}

pub(crate) fn states(operation: &Operation) -> Vec<BranchState> {
    operation.branches.iter().map(|branch| branch.state).collect()
}
