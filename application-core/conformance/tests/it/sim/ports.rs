//! The relay simulation's wrappers around the store, broker and contracts. They inject delays and
//! failures, and record a violation if a relay writes without its lease, fails a valid event, or
//! sends a blocked event or an unopened batch.
//!
//! `env.count` tallies the situations that a run has covered; its labels call a batch a "window"
//! and a fetch a "reading". `env.note` adds a line to the trace.

use super::executor::SimEnv;
use super::history::Bug;
use super::store_lock::StoreLock;
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, BatchOutcome, Contracts, FetchRequest, LaneWrite, LeaseRequest, PublishResult,
    RelayBroker, RelayStore, TopicCheck, WriteOutcome,
};
use application_core::relay::{LogProducer, Observation, RelayObserver};
use application_core::store::StoreError;
use application_core::wire::InvalidPayload;
use conformance::broker::FakeBroker;
use conformance::fixture::FixtureContracts;
use conformance::store::FakeStore;
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::ClaimToken;
use domain_core::lane::Lane;
use futures_util::future::{BoxFuture, FutureExt as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The longest delay of one network hop.
const NETWORK_DELAY: Duration = Duration::from_millis(4);
/// The connection breaks once in this many times, at each point where it can.
const DISCONNECT_ONE_IN: u64 = 60;

/// Invariant violations, recorded as they occur.
#[derive(Default)]
pub(crate) struct Findings(Mutex<Vec<String>>);

impl Findings {
    pub(crate) fn add(&self, finding: String) {
        self.0.lock().expect("one thread").push(finding);
    }

    pub(crate) fn first(&self) -> Option<String> {
        self.0.lock().expect("one thread").first().cloned()
    }
}

/// The connection to the store, with latency, disconnects and commits whose outcome is lost.
pub(crate) struct StoreLink {
    pub(crate) env: Arc<SimEnv>,
    pub(crate) store: Arc<FakeStore>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) faults_enabled: Arc<AtomicBool>,
    pub(crate) bug: Option<Bug>,
    pub(crate) lock: StoreLock,
    /// How long a call may hold the lock while faults are enabled.
    pub(crate) longest_delay: Duration,
    /// For [`Bug::SendsBeforeOpened`]: the entries deferred to the next call.
    pub(crate) later: Mutex<Vec<LaneWrite>>,
    pub(crate) name: String,
}

impl StoreLink {
    /// Delays a request or a response, and sometimes loses it.
    async fn cross_network(&self) -> Result<(), StoreError> {
        let longest = || {
            if self.faults_enabled.load(Ordering::Relaxed) {
                self.longest_delay
            } else {
                Duration::ZERO
            }
        };
        self.lock.pass(&self.env, longest).await;

        self.env.random_delay(NETWORK_DELAY).await;
        if self.fault(DISCONNECT_ONE_IN) {
            self.env.count("store away");
            return Err(StoreError::Unavailable("cut".into()));
        }
        Ok(())
    }

    fn fault(&self, one_in: u64) -> bool {
        self.faults_enabled.load(Ordering::Relaxed) && self.env.chance(one_in)
    }

    /// The injected bug: reports batches as opened, but writes them only with the next call.
    fn defer_opens(&self, entries: &[LaneWrite]) -> Vec<LaneWrite> {
        let mut immediate: Vec<_> = self.later.lock().expect("one thread").drain(..).collect();
        for entry in entries {
            match entry {
                LaneWrite::Open { .. } => {
                    self.later.lock().expect("one thread").push(entry.clone())
                }
                _ => immediate.push(entry.clone()),
            }
        }
        immediate
    }

    /// Only an invalid or rejected event may be marked as failed.
    fn check_failures(&self, entries: &[LaneWrite]) {
        for entry in entries {
            if let LaneWrite::Trouble { failure, .. } = entry
                && failure.class != FailureClass::InvalidPayload
                && failure.class != FailureClass::RecordRefused
            {
                self.findings.add(format!("an innocent event is blamed: {failure}"));
            }
        }
    }

    /// Counts and traces each write with its outcome.
    fn record_writes(&self, entries: &[LaneWrite], outcomes: &[WriteOutcome]) {
        for (entry, written) in entries.iter().zip(outcomes) {
            self.env.count(match (entry, written) {
                (_, WriteOutcome::Stale) => "stale write",
                (LaneWrite::Settle { positions, .. }, WriteOutcome::Fenced)
                    if !positions.is_empty() =>
                {
                    "late acknowledgement"
                }
                (_, WriteOutcome::Fenced) => "fenced write",
                (LaneWrite::Open { .. }, _) => "window",
                (LaneWrite::Trouble { .. }, _) => "event given up",
                (LaneWrite::Park { .. }, _) => "parking",
                (LaneWrite::Settle { .. }, _) => "settlement",
            });
            self.env.note(|| format!("{} writes {}: {written:?}", self.name, describe(entry)));
        }
    }
}

#[async_trait::async_trait]
impl RelayStore for StoreLink {
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        self.cross_network().await?;
        let held = self.store.lease(lease, routes).await?;
        self.env.note(|| {
            let lanes: Vec<_> = held.lanes.iter().map(|held| held.number).collect();
            format!("{} holds {lanes:?}, busy {:?}", self.name, lease.busy)
        });
        self.cross_network().await?;
        Ok(held)
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        self.env.count("reading");
        self.cross_network().await?;
        let mut requests = requests.to_vec();
        for request in &mut requests {
            // Return fewer events than were found, as happens with large envelopes.
            if self.fault(2) {
                let returned = 1 + self.env.draw(3) as u32;
                request.ahead += request.records - returned;
                request.records = returned;
            }
            if request.rest.is_some() {
                self.env.count("rest of a reading");
            }
        }

        let reads = self.store.read(&requests, activity).await?;
        for read in &reads.lanes {
            self.env.note(|| {
                // `!` marks a blocked event.
                let events = read.events.iter();
                let events: Vec<_> = events
                    .map(|waiting| {
                        format!(
                            "{}{}",
                            waiting.event.event_id,
                            if waiting.blocked { "!" } else { "" }
                        )
                    })
                    .collect();
                format!("{} reads lane {}: {events:?}", self.name, read.lane)
            });
        }

        self.cross_network().await?;
        Ok(reads)
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        self.cross_network().await?;
        if self.fault(DISCONNECT_ONE_IN) {
            return Err(StoreError::OutcomeUnknown("cut before the commit".into()));
        }

        // A write without any lease must leave the pending events as they are.
        let has_no_lease = entries.iter().all(|entry| !self.store.owns(entry.lane(), token));
        let before = has_no_lease.then(|| self.store.waiting());
        let written = if self.bug == Some(Bug::SendsBeforeOpened) {
            self.store.write(token, &self.defer_opens(entries)).await?;
            vec![WriteOutcome::Done; entries.len()]
        } else {
            self.store.write(token, entries).await?
        };
        if before.is_some_and(|before| before != self.store.waiting()) {
            self.findings.add(format!("{} wrote without a lease", self.name));
        }

        self.check_failures(entries);
        self.record_writes(entries, &written);

        if self.fault(DISCONNECT_ONE_IN) {
            self.env.count("commit without an answer");
            return Err(StoreError::OutcomeUnknown("cut after the commit".into()));
        }

        self.env.random_delay(NETWORK_DELAY).await;
        Ok(written)
    }
}

/// A batch's name in the trace: the last byte of its id.
fn short_name(batch_id: &[u8; 16]) -> u8 {
    let [.., last] = batch_id;
    *last
}

/// A line for the trace.
fn describe(entry: &LaneWrite) -> String {
    match entry {
        LaneWrite::Open { batch_id, positions, .. } => {
            format!("OPEN {} {positions:?}", short_name(batch_id))
        }
        LaneWrite::Settle { batch_id, positions, failure, .. } => {
            let failure = failure.as_ref().map(ToString::to_string);
            format!("SETTLE {} {positions:?} {failure:?}", short_name(batch_id))
        }
        LaneWrite::Trouble { position, state, .. } => format!("{state} {position}"),
        LaneWrite::Park { positions, .. } => format!("PARK {positions:?}"),
    }
}

/// Wraps the broker, and checks each batch against the one recorded in the store.
pub(crate) struct WatchedBroker {
    pub(crate) env: Arc<SimEnv>,
    pub(crate) store: Arc<FakeStore>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) broker: FakeBroker,
    pub(crate) token: ClaimToken,
    pub(crate) name: String,
}

#[async_trait::async_trait]
impl RelayBroker for WatchedBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let positions: Vec<_> = batch.events.iter().map(|event| event.position).collect();
        // A relay without the lease cannot know that an event is blocked. A pipelined batch is sent
        // only if its predecessor completes.
        let can_know_of_block =
            batch.follows.is_none() && self.store.owns(batch.lane.number, self.token);
        if can_know_of_block && positions.iter().any(|event| self.store.paused_by(*event)) {
            let name = &self.name;
            self.findings.add(format!("{name} sends a blocked event"));
        }

        if self.store.batch_id(&batch.batch_id) != Some(positions) {
            let name = &self.name;
            self.findings.add(format!("{name} sends a batch that was not opened"));
        }

        let (env, batch_id, name) = (Arc::clone(&self.env), batch.batch_id, self.name.clone());
        let follows = batch.follows.map(|previous| short_name(&previous));
        let alone = if batch.alone { ", alone" } else { "" };
        env.note(|| format!("{name} sends {}, after {follows:?}{alone}", short_name(&batch_id)));

        let published = self.broker.publish(batch);
        let result = published.inspect(move |published| {
            env.count(match &published.end {
                BatchOutcome::Complete => "whole window",
                BatchOutcome::Short => "short window",
                BatchOutcome::Refused(_) => "refused window",
                BatchOutcome::Failed(fault) if fault.lane_only => "failed lane",
                BatchOutcome::Failed(_) => "failed producer",
            });

            env.note(|| {
                let (count, end) = (published.offsets.len(), &published.end);
                format!(
                    "{name}: window {} ends, {count} acknowledged, {end:?}",
                    short_name(&batch_id)
                )
            });
        });
        result.boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.broker.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.broker.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.broker.check_topic(lane).await
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

/// Wraps the producer that publishes to a log in the store itself, in place of a broker.
pub(crate) struct LogLink {
    pub(crate) producer: LogProducer,
    /// For [`Bug::OverlapsLogBatches`]: lets the relay treat it like Kafka's.
    pub(crate) overlaps: bool,
}

#[async_trait::async_trait]
impl RelayBroker for LogLink {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        self.producer.publish(batch)
    }

    fn publishes_on_settle(&self) -> bool {
        self.producer.publishes_on_settle() && !self.overlaps
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.producer.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.producer.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.producer.check_topic(lane).await
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

/// A payload that contains this text does not satisfy its schema.
pub(crate) const INVALID: &str = "invalid";

/// Contracts that a new process does not know until it has loaded them.
pub(crate) struct ContractsLink {
    pub(crate) env: Arc<SimEnv>,
    pub(crate) faults_enabled: Arc<AtomicBool>,
    /// Whether they have been loaded.
    pub(crate) read: AtomicBool,
}

#[async_trait::async_trait]
impl Contracts for ContractsLink {
    fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration> {
        let read = self.read.load(Ordering::Relaxed);
        read.then(|| FixtureContracts.requeue_horizon(contract_id, version)).flatten()
    }

    fn check(&self, _: &str, _: u32, payload: &str) -> Result<(), InvalidPayload> {
        if payload.contains(INVALID) {
            Err("its schema does not allow it".to_owned().into())
        } else {
            Ok(())
        }
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        self.env.random_delay(NETWORK_DELAY).await;
        if self.faults_enabled.load(Ordering::Relaxed) && self.env.chance(3) {
            self.env.count("unread contracts");
            return Err(StoreError::Unavailable("cut".into()));
        }
        self.read.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Records the relay's observations in the trace.
pub(crate) struct TraceObserver {
    pub(crate) env: Arc<SimEnv>,
    pub(crate) name: String,
}

impl RelayObserver for TraceObserver {
    fn observe(&self, observation: Observation) {
        if !matches!(observation, Observation::Polled | Observation::Lanes(_)) {
            self.env.note(|| format!("{} says {observation:?}", self.name));
        }
    }
}
