//! Implements the relay's `RelayBroker` port on Kafka. Healthy lanes use *shared* producers. A lane
//! that has failed uses the *isolated* producer, which sends one record at a time, so that a
//! rejection identifies its record.
//!
//! Invariant: a batch completes within its deadline, even if the caller stops polling its future. A
//! producer on which a batch ends as [`BatchOutcome::Failed`] receives no further batches.

mod best_effort;
mod producers;

use crate::buffer::Buffer;
use crate::cluster::{ClusterStatus, View, unbound};
use crate::configuration::{Configuration, ConfigurationError, Role, Setup};
use crate::producer::{Producer, Record};
use crate::reports::{RecordError, SendOutcome};
use crate::usage::{ProducerStatistics, Usage};
use application_core::relay::ports::{
    Batch, BatchOutcome, PublishResult, RelayBroker, Routes, SendFailure, TopicCheck,
};
use application_core::wire::WireRecords;
use domain_core::failure::{Cause, Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use domain_core::topic::TopicIdentity;
use futures_util::future::{BoxFuture, FutureExt as _};
use library_kafka::{Options, names_record};
use producers::Producers;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A lane counts as making progress if it had a record acknowledged within this time.
const RECENT_ACK: Duration = Duration::from_secs(3);

/// The relay's Kafka adapter. Create and use it inside a tokio runtime.
pub struct Kafka {
    parts: Arc<SharedState>,
    /// By lane number, a channel that closes when the lane's latest batch completes.
    last_batches: Mutex<HashMap<i32, oneshot::Receiver<()>>>,
    watch: JoinHandle<()>,
}

/// The state that the adapter shares with each batch's task and with `watch`, the task that probes
/// the brokers.
struct SharedState {
    setup: Mutex<Arc<Setup>>,
    producers: Mutex<Producers>,
    buffer: Buffer,
    /// Whether the isolated producer stays open while idle, which best-effort publishing requires.
    keep_isolated: AtomicBool,
    cluster: Arc<ClusterStatus>,
}

impl Kafka {
    /// Starts connecting in the background. Await [`Self::probe`] before starting the relay, to
    /// check the credentials and topics. Until the first probe completes, lanes report that no
    /// broker has answered yet.
    ///
    /// # Errors
    /// Every problem in the configuration.
    pub fn start(
        configuration: Configuration,
        options: Options,
    ) -> Result<Self, ConfigurationError> {
        configuration.check()?;
        let parts = Arc::new(SharedState {
            setup: Mutex::new(Arc::new(Setup { configuration, options })),
            producers: Mutex::default(),
            buffer: Buffer::default(),
            keep_isolated: AtomicBool::new(false),
            cluster: Arc::new(ClusterStatus::new()),
        });
        parts.cluster.set_destinations(&parts.setup().configuration);

        parts.producer(Role::MAIN).map_err(|failure| ConfigurationError(vec![failure.reason]))?;
        let watch = tokio::spawn(watch(Arc::clone(&parts)));
        Ok(Self { parts, last_batches: Mutex::default(), watch })
    }

    /// Probes the brokers and topics now.
    ///
    /// # Errors
    /// The first failed check.
    pub async fn probe(&self) -> Result<(), Failure> {
        self.parts.probe().await;
        self.parts.cluster.check()
    }

    /// Probes the brokers and returns the partition count of each destination's topic.
    ///
    /// A missing topic is retried briefly, because a new one may not have reached every broker yet.
    /// Unavailable brokers are retried once, with a longer timeout.
    ///
    /// # Errors
    /// The first failed check.
    pub async fn partitions(&self) -> Result<BTreeMap<LogicalDestinationId, i32>, Failure> {
        let mut retry_interval = tokio::time::interval(Duration::from_millis(300));
        const ATTEMPTS: u32 = 10;
        // Each failure uses up attempts: one for a missing topic, half of them for unavailable
        // brokers, and all of them otherwise.
        let mut attempts = ATTEMPTS;
        while let Err(failure) = self.probe().await {
            attempts -= match failure.class {
                FailureClass::DestinationMissing => 1,
                FailureClass::BrokerUnavailable => attempts.min(ATTEMPTS / 2),
                _ => attempts,
            };
            if attempts == 0 {
                return Err(failure);
            }
            retry_interval.tick().await;
        }
        Ok(self.topics())
    }

    /// The partition count of each destination whose topic was usable at the last probe.
    pub fn topics(&self) -> BTreeMap<LogicalDestinationId, i32> {
        self.parts.cluster.partitions()
    }

    /// By destination, the settings of its topic that risk losing delivered records, as of the last
    /// probe.
    pub fn topic_warnings(&self) -> BTreeMap<LogicalDestinationId, String> {
        self.parts.cluster.warnings()
    }

    /// Asks the brokers for a topic's current incarnation.
    ///
    /// # Errors
    /// The brokers are unavailable or do not have the topic.
    pub async fn identify(&self, topic: &str) -> Result<TopicIdentity, Failure> {
        self.parts.cluster.reachable()?;
        let producer = self.parts.producer(Role::MAIN)?;
        let topic = topic.to_owned();
        let timeout = self.parts.cluster.probe_timeout(Duration::ZERO);

        let identify = move || {
            let (identity, _) = library_kafka::identify(producer.client(), &topic, timeout)?;
            producer.reports().watch.verify(producer.client())?;
            Ok(identity)
        };
        tokio::task::spawn_blocking(identify).await.map_err(|_| closed())?
    }

    /// The producers' current load.
    pub fn usage(&self) -> Usage {
        let limit = self.parts.setup().configuration.buffer_bytes;
        let producers = lock(&self.parts.producers);
        let each = || producers.all();

        Usage {
            generation: producers.get(Role::MAIN).map_or(0, |main| main.number),
            in_flight: each().map(|producer| producer.in_flight()).sum(),
            statistics: each()
                .filter_map(|producer| producer.reports().statistics())
                .reduce(ProducerStatistics::and)
                .map(|combined| ProducerStatistics {
                    throttled: self.throttling().unwrap_or_default(),
                    room: combined.room.min(self.parts.buffer.free_bytes(limit)),
                }),
        }
    }

    /// The declared topic settings in force, by topic.
    pub fn declared_settings(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        self.parts.setup().options.declared_settings.clone()
    }

    /// Each destination with its topic, as last configured.
    pub fn destination_topics(&self) -> Vec<(String, String)> {
        let setup = self.parts.setup();
        setup
            .configuration
            .destinations
            .iter()
            .map(|(id, binding)| (id.to_string(), binding.topic.clone()))
            .collect()
    }

    /// When the brokers last returned the topics' metadata.
    pub fn metadata_read_at(&self) -> Option<Instant> {
        self.parts.cluster.answered_at()
    }

    /// The longest quota delay in force during the last 15 seconds.
    pub fn throttling(&self) -> Option<Duration> {
        self.parts.cluster.throttle.recent(Instant::now())
    }

    /// Switches to new credentials, CAs, topic bindings or options.
    /// Batches in flight finish with the old configuration.
    ///
    /// # Errors
    /// The configuration is invalid, or the brokers deny it access that the current one has. The
    /// current configuration then stays in use. Unavailable brokers do not count as a denial.
    pub async fn renew(
        &self,
        configuration: Configuration,
        options: Options,
    ) -> Result<(), Failure> {
        let refused = |reason| Failure::new(Certainty::NotAccepted, FailureClass::Unknown, reason);
        configuration.check().map_err(|error| refused(error.to_string()))?;

        let setup = Arc::new(Setup { configuration, options });
        let parts = &self.parts;
        let producer = Producer::start(&setup, Role::MAIN, &parts.cluster)?;
        let timeout = parts.cluster.probe_timeout(setup.configuration.connection.timeout);
        let view = probe(&producer, &setup, timeout).await;
        if let Some(failure) = parts.cluster.would_lose(&view) {
            return Err(failure);
        }

        *lock(&parts.setup) = setup;
        lock(&parts.producers).replace_all(producer);
        parts.cluster.update(view);
        parts.cluster.set_destinations(&parts.setup().configuration);
        Ok(())
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

#[async_trait::async_trait]
impl RelayBroker for Kafka {
    fn publish(&self, mut batch: Batch) -> BoxFuture<'static, PublishResult> {
        let records = std::mem::take(&mut batch.records);
        let called = Instant::now();
        let routes = self.parts.cluster.routes();
        let parts = Arc::clone(&self.parts);
        let (ended, end) = oneshot::channel::<()>();
        let previous_batch = lock(&self.last_batches).insert(batch.lane.number, end);

        // A separate task enforces the deadline even while the caller is too busy to poll the
        // future.
        let task = tokio::spawn(async move {
            // Wait for the lane's previous batch here. librdkafka would also hold this batch back
            // until that one is acknowledged, but it busy-waits while doing so.
            if let Some(previous_batch) = previous_batch {
                let _ = previous_batch.await;
            }
            let published = parts.publish(&batch, &records, &routes, called).await;
            drop(ended);
            published
        });

        async move {
            task.await
                .unwrap_or_else(|_| PublishResult::nothing(cluster_failure(closed())))
        }
        .boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.parts.cluster.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.parts.cluster.ready(lane)
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        Some(self.parts.cluster.routes())
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.parts.probe().await;
        match self.parts.cluster.ready(lane) {
            Ok(()) => TopicCheck::AsBound,
            Err(failure) => TopicCheck::Changed(failure),
        }
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }
}

impl SharedState {
    fn setup(&self) -> Arc<Setup> {
        Arc::clone(&lock(&self.setup))
    }

    fn topic(&self, destination: &LogicalDestinationId) -> Result<String, Failure> {
        let setup = self.setup();
        let binding = setup.configuration.destinations.get(destination);
        binding.map(|binding| binding.topic.clone()).ok_or_else(|| unbound(destination))
    }

    fn producer(&self, role: Role) -> Result<Arc<Producer>, Failure> {
        lock(&self.producers)
            .get_or_start(role, || Producer::start(&self.setup(), role, &self.cluster))
    }

    fn retire(&self, producer: &Arc<Producer>) {
        lock(&self.producers).retire(|_, running| Arc::ptr_eq(running, producer));
    }

    /// Sends a batch and classifies the result. `records` holds the events that are already
    /// formatted, and `routes` names the cluster that the batch is meant for.
    async fn publish(
        &self,
        batch: &Batch,
        records: &WireRecords,
        routes: &Routes,
        called: Instant,
    ) -> PublishResult {
        let role = if batch.alone {
            Role::Isolated
        } else {
            lock(&self.producers).role_of(batch.lane.number)
        };

        let ready = self.topic(&batch.lane.destination);
        let (topic, producer) = match ready.and_then(|topic| Ok((topic, self.producer(role)?))) {
            Ok(ready) => ready,
            Err(failure) => return PublishResult::nothing(cluster_failure(failure)),
        };
        if let Err(failure) = self.check_cluster(&producer, routes, Certainty::NotAccepted) {
            return PublishResult::nothing(cluster_failure(failure));
        }

        let since = Instant::now();
        let (send, outcome) = if batch.alone {
            let outcome = self.send_one_by_one(&producer, &topic, batch, records);
            (called.elapsed(), outcome.await)
        } else {
            let limit = self.setup().configuration.buffer_bytes;
            let reserved = self.buffer.reserve(limit, &batch.events, records);
            let pending = producer.send_batch(&topic, batch, records, reserved.events);
            (called.elapsed(), pending.outcome().await)
        };

        // Acknowledgements count only if they came from the expected cluster.
        if !outcome.offsets.is_empty() {
            producer.confirm_leader(&topic, batch.lane.partition).await;
        }

        if let Err(failure) = self.check_cluster(&producer, routes, Certainty::Indeterminate) {
            return PublishResult::nothing(cluster_failure(failure));
        }

        let end = match outcome.record_error {
            None if outcome.offsets.len() == batch.events.len() => BatchOutcome::Complete,
            None => BatchOutcome::Short,
            Some(record_error) => {
                let unacknowledged = batch
                    .events
                    .iter()
                    .skip(outcome.offsets.len())
                    .filter_map(|event| records.get(&event.position));
                let record_error = record_error.blame_timestamp(unacknowledged);
                self.handle_failure(&producer, role, batch.lane.number, since, record_error)
            }
        };

        PublishResult {
            offsets: outcome.offsets,
            end,
            producer: Arc::clone(&producer.name),
            send,
            took: called.elapsed(),
        }
    }

    /// Fails, and retires the producer, if it has reconnected to another cluster at the same
    /// address. Callers check before and after a send, because that cluster's acknowledgements must
    /// not count.
    fn check_cluster(
        &self,
        producer: &Arc<Producer>,
        routes: &Routes,
        certainty: Certainty,
    ) -> Result<(), Failure> {
        let ids = routes.cluster_id.as_ref().zip(producer.cluster_id());
        if !producer.is_foreign() && ids.is_none_or(|(expected, actual)| *expected == actual) {
            return Ok(());
        }
        let reason = "a broker's address has led to another Kafka cluster; reconnecting through the listed brokers";
        let failure = Failure::new(certainty, FailureClass::BrokerUnavailable, reason);
        self.retire(producer);
        self.cluster.request_probe(Some(failure.clone()));
        Err(failure)
    }

    /// Sends one record that belongs to no lane.
    async fn send_one(
        &self,
        producer: &Arc<Producer>,
        record: Record<'_>,
    ) -> Result<SendOutcome, Failure> {
        let routes = self.cluster.routes();
        self.check_cluster(producer, &routes, Certainty::NotAccepted)?;
        let outcome = producer.send_one(record).outcome().await;
        self.check_cluster(producer, &routes, Certainty::Indeterminate)?;
        Ok(outcome)
    }

    /// Sends each record only after the previous one is acknowledged. A rejection therefore
    /// identifies its record, and no later record has been sent.
    async fn send_one_by_one(
        &self,
        producer: &Arc<Producer>,
        topic: &str,
        batch: &Batch,
        records: &WireRecords,
    ) -> SendOutcome {
        let since = Instant::now();
        let partition = batch.lane.partition;
        let time_limit = self.setup().configuration.deadline() / 2;

        let mut combined = SendOutcome { offsets: Vec::new(), record_error: None };
        for event in batch.events.iter() {
            let event = std::slice::from_ref(event);
            let outcome =
                producer.enqueue(None, topic, partition, event, records, 1).outcome().await;
            let acknowledged = outcome.record_error.is_none() && !outcome.offsets.is_empty();
            combined.offsets.extend(outcome.offsets);
            combined.record_error = outcome.record_error;
            // The relay sends the remaining events in the next batch.
            if !acknowledged || since.elapsed() > time_limit {
                break;
            }
        }
        combined
    }

    /// Attributes a missing acknowledgement to the record, another lane, this lane or the whole
    /// cluster. In the last two cases it also retires the producer and requests a probe.
    fn handle_failure(
        &self,
        producer: &Arc<Producer>,
        role: Role,
        lane: i32,
        since: Instant,
        RecordError { code, mut failure }: RecordError,
    ) -> BatchOutcome {
        // The record itself caused the error.
        if names_record(code) {
            return BatchOutcome::Refused(failure);
        }
        if purged_by_other_lane(code, producer) {
            return BatchOutcome::Short;
        }

        // The partition's leader alone may be unreachable, which no probe shows.
        if failure.class == FailureClass::DeadlineExceeded
            && let Some(diagnosis) = producer.reports().watch.connections.failure()
        {
            let reason = format!("{}; {diagnosis}", failure.reason);
            failure =
                Failure::new(failure.certainty, failure.class, reason).caused_by(Cause::Connection);
        }

        self.retire(producer);
        // Count only recent acknowledgements: an outage may have begun while this batch was waiting
        // to time out.
        let recently = since.max(since + since.elapsed().saturating_sub(RECENT_ACK));
        let delivers_other_lanes =
            |producer: &Arc<Producer>| producer.reports().other_lane_acknowledged(lane, recently);
        let lane_only = role == Role::Isolated
            || delivers_other_lanes(producer)
            || lock(&self.producers).all().any(delivers_other_lanes);
        self.cluster.request_probe((!lane_only).then(|| failure.clone()));
        BatchOutcome::Failed(SendFailure { failure, lane_only })
    }

    async fn probe(&self) {
        let setup = self.setup();
        let timeout = self.cluster.probe_timeout(setup.configuration.connection.timeout);
        let partitions_before = self.cluster.reachable().map(|()| self.cluster.partitions());
        match self.producer(Role::MAIN) {
            Ok(producer) => self.cluster.update(probe(&producer, &setup, timeout).await),
            Err(failure) => self.cluster.request_probe(Some(failure)),
        }

        // A probe refreshes only the main producer's metadata.
        // The others could miss new partitions or brokers.
        if partitions_before.ok() != Some(self.cluster.partitions()) {
            lock(&self.producers).retire(|role, _| matches!(role, Role::Shared(1..)));
        }
    }
}

/// Whether librdkafka purged this record only because another lane's record was rejected. The
/// rejected record gets its own error code, so this one can be resent immediately.
fn purged_by_other_lane(code: Code, producer: &Producer) -> bool {
    matches!(code, Code::Fatal | Code::PurgeQueue | Code::PurgeInflight)
        && matches!(producer.fatal(), Some(Code::GaplessGuarantee | Code::OutOfOrderSequenceNumber))
}

async fn probe(producer: &Arc<Producer>, setup: &Arc<Setup>, timeout: Duration) -> View {
    let producer = Arc::clone(producer);
    let setup = Arc::clone(setup);
    let run_probe = move || View::probe(&producer, &setup, timeout);
    let probed = tokio::task::spawn_blocking(run_probe).await;
    probed.unwrap_or_else(|_| View::of(closed()))
}

/// Probes the cluster periodically, and closes the isolated producer when no lane needs it.
async fn watch(parts: Arc<SharedState>) {
    loop {
        parts.probe().await;
        parts.cluster.next_probe().await;
        let has_failing_lanes = parts.cluster.reachable().is_ok() && parts.cluster.check().is_err();
        if has_failing_lanes || parts.keep_isolated.load(Ordering::Relaxed) {
            continue;
        }
        // Close the isolated producer when it is idle. Starting another takes about half a second.
        lock(&parts.producers)
            .retire(|role, producer| role == Role::Isolated && Arc::strong_count(producer) == 1);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn closed() -> Failure {
    let reason = "the Kafka producer is shutting down";
    Failure::new(Certainty::Indeterminate, FailureClass::ClientClosed, reason)
}

fn cluster_failure(failure: Failure) -> BatchOutcome {
    BatchOutcome::Failed(SendFailure { failure, lane_only: false })
}
