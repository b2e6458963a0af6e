//! The broker port on Kafka.
//!
//! Invariant: a window ends by itself, within its deadline, whether or not anybody waits for it; and a
//! producer that one ended with a fault takes nothing new.

mod best_effort;

use crate::cluster::{ClusterStatus, View, unbound};
use crate::configuration::{Configuration, ConfigurationError, Role, Setup};
use crate::producer::{Producer, Record, headers_of};
use crate::reports::{Landing, Trouble};
use crate::usage::{Told, Usage};
use application_core::relay::ports::{
    Batch, BatchOutcome, Broker, PublishResult, Routes, SendFailure, TopicCheck,
};
use application_core::wire::WireRecords;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use domain_core::topic::TopicIdentity;
use futures_util::future::{BoxFuture, FutureExt as _};
use library_kafka::{Options, names_record};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Lanes that had something acknowledged this long ago are served.
const RECENTLY: Duration = Duration::from_secs(3);

/// Kafka, as the relay sees it. Made and used inside a tokio runtime.
pub struct Kafka {
    parts: Arc<Parts>,
    /// Of each lane, the end of its last window.
    windows: Mutex<HashMap<i32, oneshot::Receiver<()>>>,
    watch: JoinHandle<()>,
}

struct Parts {
    setup: Mutex<Arc<Setup>>,
    shared: Mutex<Option<Arc<Producer>>>,
    aside: Mutex<Option<Arc<Producer>>>,
    /// Whether `aside` stays open while idle, as best-effort publishing needs it to.
    keep_aside: AtomicBool,
    cluster: Arc<ClusterStatus>,
}

impl Kafka {
    /// Begins to look for the brokers. Whether they let us in and topics are as they are bound, [`Self::look`]
    /// tells: await it once before the relay starts, or its lanes say that no broker has answered yet.
    ///
    /// # Errors
    /// Everything that is wrong with the configuration.
    pub fn start(configuration: Configuration) -> Result<Self, ConfigurationError> {
        Self::start_with(configuration, Options::default())
    }

    /// Like [`Self::start`], with compression and declared topic settings.
    ///
    /// # Errors
    /// Every problem in the configuration.
    pub fn start_with(
        configuration: Configuration,
        options: Options,
    ) -> Result<Self, ConfigurationError> {
        configuration.check()?;
        let parts = Arc::new(Parts {
            setup: Mutex::new(Arc::new(Setup {
                configuration,
                options,
            })),
            shared: Mutex::default(),
            aside: Mutex::default(),
            keep_aside: AtomicBool::new(false),
            cluster: Arc::new(ClusterStatus::new()),
        });
        parts.cluster.set_destinations(&parts.setup().configuration);
        let made = parts.producer(Role::Shared);
        made.map_err(|failure| ConfigurationError(vec![failure.reason]))?;
        let watch = tokio::spawn(watch(Arc::clone(&parts)));
        Ok(Self {
            parts,
            windows: Mutex::default(),
            watch,
        })
    }

    /// Looks at brokers and topics now.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub async fn look(&self) -> Result<(), Failure> {
        self.parts.probe().await;
        self.parts.cluster.check()
    }

    /// Looks at brokers and topics now, and counts the partitions of each destination's topic. One that was
    /// made a moment ago may not be known to every broker yet, so a missing one is looked for a little longer. Brokers
    /// that do not answer are asked twice: the second time they may take longer.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub async fn partitions(&self) -> Result<BTreeMap<LogicalDestinationId, i32>, Failure> {
        let mut again = tokio::time::interval(Duration::from_millis(300));
        let mut looks = 10;
        while let Err(failure) = self.look().await {
            looks -= match failure.class {
                FailureClass::DestinationMissing => 1,
                FailureClass::BrokerUnavailable => looks.min(5),
                _ => looks,
            };
            if looks == 0 {
                return Err(failure);
            }
            again.tick().await;
        }
        Ok(self.topics())
    }

    /// The partitions of every topic that could be used at the last look.
    pub fn topics(&self) -> BTreeMap<LogicalDestinationId, i32> {
        self.parts.cluster.partitions()
    }

    /// By destination, the settings of its topic that risk losing delivered records, as of the last probe.
    #[doc(hidden)]
    pub fn topic_warnings(&self) -> BTreeMap<LogicalDestinationId, String> {
        self.parts.cluster.warnings()
    }

    /// Asks the brokers for a topic's current incarnation.
    ///
    /// # Errors
    /// The brokers are unavailable or do not have the topic.
    pub async fn identify(&self, topic: &str) -> Result<TopicIdentity, Failure> {
        self.parts.cluster.reachable()?;
        let (producer, topic) = (self.parts.producer(Role::Shared)?, topic.to_owned());
        let timeout = self.parts.cluster.probe_timeout(Duration::ZERO);
        let identify = move || library_kafka::identify(producer.client(), &topic, timeout);
        Ok(tokio::task::spawn_blocking(identify)
            .await
            .map_err(|_| closed())??
            .0)
    }

    /// How busy the producers are.
    pub fn usage(&self) -> Usage {
        let slots = [&self.parts.shared, &self.parts.aside];
        let producers = slots.map(|slot| lock(slot).clone());
        let each = || producers.iter().flatten();
        Usage {
            generation: producers[0].as_ref().map_or(0, |shared| shared.number),
            in_flight: each().map(|producer| producer.in_flight()).sum(),
            told: each()
                .filter_map(|producer| producer.reports().told())
                .reduce(Told::and)
                .map(|told| Told {
                    throttled: self.throttling().unwrap_or_default(),
                    ..told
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
        let destinations = setup.configuration.destinations.iter();
        destinations
            .map(|(id, binding)| (id.to_string(), binding.topic.clone()))
            .collect()
    }

    /// The longest quota delay in force during the last 15 seconds.
    pub fn throttling(&self) -> Option<Duration> {
        self.parts.cluster.throttle.recent(Instant::now())
    }

    /// Goes on with other secrets, authorities or bindings. Windows that are under way end with the old
    /// ones.
    ///
    /// # Errors
    /// Why the brokers refuse the new ones what they allow those at work, or what is wrong with them; then nothing
    /// changes. Brokers that do not answer refuse nothing.
    pub async fn renew(&self, configuration: Configuration) -> Result<(), Failure> {
        let options = self.parts.setup().options.clone();
        self.renew_with(configuration, options).await
    }

    /// Like [`Self::renew`], and replaces the options too.
    ///
    /// # Errors
    /// Those of [`Self::renew`].
    pub async fn renew_with(
        &self,
        configuration: Configuration,
        options: Options,
    ) -> Result<(), Failure> {
        let refused = |reason| Failure::new(Certainty::NotAccepted, FailureClass::Unknown, reason);
        configuration
            .check()
            .map_err(|error| refused(error.to_string()))?;
        let setup = Arc::new(Setup {
            configuration,
            options,
        });
        let parts = &self.parts;
        let producer = Producer::start(&setup, Role::Shared, &parts.cluster)?;
        let timeout = parts
            .cluster
            .probe_timeout(setup.configuration.connection.timeout);
        let view = probe(&producer, &setup, timeout).await;
        if let Some(failure) = parts.cluster.would_lose(&view) {
            return Err(failure);
        }
        *lock(&parts.setup) = setup;
        *lock(&parts.shared) = Some(producer);
        *lock(&parts.aside) = None;
        parts.cluster.update(view);
        parts.cluster.set_destinations(&parts.setup().configuration);
        Ok(())
    }

    /// Sends one record that no outbox holds, once, and tells its offset; −1 when the broker did not say.
    ///
    /// # Errors
    /// Why it is not known to be at the broker.
    pub async fn publish_best_effort(
        &self,
        destination: &LogicalDestinationId,
        key: &[u8],
        value: &[u8],
        headers: &[(&str, &str)],
    ) -> Result<i64, Failure> {
        let topic = self.parts.topic(destination)?;
        let flight = self.parts.producer(Role::Aside)?.send_one(Record {
            topic: &topic,
            partition: None,
            key: Some(key),
            value: Some(value),
            timestamp: None,
            headers: headers_of(headers.iter().copied()),
        });
        let landing = flight.landing().await;
        match (landing.offsets.first(), landing.trouble) {
            (Some(offset), _) => Ok(*offset),
            (None, Some(trouble)) => Err(trouble.failure),
            (None, None) => Err(closed()),
        }
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

#[async_trait::async_trait]
impl Broker for Kafka {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        self.publish_formatted(batch, WireRecords::new())
    }

    fn publish_formatted(
        &self,
        batch: Batch,
        records: WireRecords,
    ) -> BoxFuture<'static, PublishResult> {
        let (called, routes) = (Instant::now(), self.parts.cluster.routes());
        let parts = Arc::clone(&self.parts);
        let (ended, end) = oneshot::channel::<()>();
        let before = lock(&self.windows).insert(batch.lane.number, end);
        // Whoever waits may be busy for longer than the deadline; so the window ends in a task of its own.
        let ending = tokio::spawn(async move {
            // The client sends a partition's next batch when the last one is acknowledged, and keeps a core busy
            // while it has one that waits.
            if let Some(before) = before {
                let _ = before.await;
            }
            let published = parts.publish(&batch, &records, &routes, called).await;
            drop(ended);
            published
        });
        async move {
            ending
                .await
                .unwrap_or_else(|_| PublishResult::nothing(fault(closed())))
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
}

impl Parts {
    fn setup(&self) -> Arc<Setup> {
        Arc::clone(&lock(&self.setup))
    }

    fn topic(&self, destination: &LogicalDestinationId) -> Result<String, Failure> {
        let setup = self.setup();
        let binding = setup.configuration.destinations.get(destination);
        binding
            .map(|binding| binding.topic.clone())
            .ok_or_else(|| unbound(destination))
    }

    fn slot(&self, role: Role) -> &Mutex<Option<Arc<Producer>>> {
        match role {
            Role::Shared => &self.shared,
            Role::Aside => &self.aside,
        }
    }

    /// The producer at work, or the next one when the client gave it up.
    fn producer(&self, role: Role) -> Result<Arc<Producer>, Failure> {
        let setup = self.setup();
        let mut slot = lock(self.slot(role));
        if let Some(producer) = slot.as_ref().filter(|producer| producer.fatal().is_none()) {
            return Ok(Arc::clone(producer));
        }
        let producer = Producer::start(&setup, role, &self.cluster)?;
        *slot = Some(Arc::clone(&producer));
        Ok(producer)
    }

    /// Lets a producer end: it takes nothing new.
    fn retire(&self, producer: &Arc<Producer>, role: Role) {
        let mut slot = lock(self.slot(role));
        if slot
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, producer))
        {
            *slot = None;
        }
    }

    async fn publish(
        &self,
        batch: &Batch,
        records: &WireRecords,
        routes: &Routes,
        called: Instant,
    ) -> PublishResult {
        let role = match batch.alone {
            true => Role::Aside,
            false => Role::Shared,
        };
        let ready = self.topic(&batch.lane.destination);
        let (topic, producer) = match ready.and_then(|topic| Ok((topic, self.producer(role)?))) {
            Ok(ready) => ready,
            Err(failure) => return PublishResult::nothing(fault(failure)),
        };
        let since = Instant::now();
        let (send, landing) = if batch.alone {
            let landing = self.one_by_one(&producer, &topic, batch, records);
            (called.elapsed(), landing.await)
        } else {
            let flight = producer.depart(&topic, batch, records);
            (called.elapsed(), flight.landing().await)
        };
        // A client that reconnects can reach another cluster at the same address. Its acknowledgements do not count.
        if let (Some(expected), Some(actual)) = (&routes.cluster_id, producer.cluster_id())
            && *expected != actual
        {
            let reason =
                format!("the brokers now belong to cluster {actual} instead of {expected}");
            let failure = Failure::new(
                Certainty::Indeterminate,
                FailureClass::DestinationChanged,
                reason,
            );
            self.retire(&producer, role);
            self.cluster.request_probe(Some(failure.clone()));
            return PublishResult::nothing(fault(failure));
        }
        let end = match landing.trouble {
            None if landing.offsets.len() == batch.events.len() => BatchOutcome::Complete,
            None => BatchOutcome::Short,
            Some(trouble) => {
                let unacknowledged = batch.events.iter().skip(landing.offsets.len());
                let unacknowledged =
                    unacknowledged.filter_map(|event| records.get(&event.position));
                let trouble = trouble.blame_timestamp(unacknowledged);
                self.judge(&producer, role, batch.lane.number, since, trouble)
            }
        };
        PublishResult {
            offsets: landing.offsets,
            end,
            producer: Arc::clone(&producer.name),
            send,
            took: called.elapsed(),
        }
    }

    /// One record after the other: whoever is refused stood alone, and nothing behind it was sent.
    async fn one_by_one(
        &self,
        producer: &Arc<Producer>,
        topic: &str,
        batch: &Batch,
        records: &WireRecords,
    ) -> Landing {
        let (since, partition) = (Instant::now(), batch.lane.partition);
        let limit = self.setup().configuration.deadline() / 2;
        let mut whole = Landing {
            offsets: Vec::new(),
            trouble: None,
        };
        for event in batch.events.iter() {
            let event = std::slice::from_ref(event);
            let landing = producer
                .hand_over(None, topic, partition, event, records, 1)
                .landing()
                .await;
            let went = landing.trouble.is_none() && !landing.offsets.is_empty();
            whole.offsets.extend(landing.offsets);
            whole.trouble = landing.trouble;
            // The rest of a long window goes with the next one.
            if !went || since.elapsed() > limit {
                break;
            }
        }
        whole
    }

    /// Whose fault it was that a lane's record was not acknowledged.
    fn judge(
        &self,
        producer: &Arc<Producer>,
        role: Role,
        lane: i32,
        since: Instant,
        Trouble { code, failure }: Trouble,
    ) -> BatchOutcome {
        if names_record(code) {
            return BatchOutcome::Refused(failure);
        }
        if ended_for_another(code, producer) {
            return BatchOutcome::Short;
        }
        self.retire(producer, role);
        // Of a window that ran out of time only the end tells who still was served.
        let recently = since.max(since + since.elapsed().saturating_sub(RECENTLY));
        let lane_only = role == Role::Aside || producer.reports().others_go(lane, recently);
        self.cluster
            .request_probe((!lane_only).then(|| failure.clone()));
        BatchOutcome::Failed(SendFailure { failure, lane_only })
    }

    async fn probe(&self) {
        let setup = self.setup();
        let timeout = self
            .cluster
            .probe_timeout(setup.configuration.connection.timeout);
        match self.producer(Role::Shared) {
            Ok(producer) => self.cluster.update(probe(&producer, &setup, timeout).await),
            Err(failure) => self.cluster.request_probe(Some(failure)),
        }
    }
}

/// Whether the client only gave this record back because another lane's was refused: the guilty one has its
/// own code, and whoever was innocent goes again at once.
fn ended_for_another(code: Code, producer: &Producer) -> bool {
    matches!(code, Code::Fatal | Code::PurgeQueue | Code::PurgeInflight)
        && matches!(
            producer.fatal(),
            Some(Code::GaplessGuarantee | Code::OutOfOrderSequenceNumber)
        )
}

/// Probes on a thread that may block.
async fn probe(producer: &Arc<Producer>, setup: &Arc<Setup>, timeout: Duration) -> View {
    let (producer, setup) = (Arc::clone(producer), Arc::clone(setup));
    let looking = move || View::probe(&producer, &setup, timeout);
    let looked = tokio::task::spawn_blocking(looking).await;
    looked.unwrap_or_else(|_| View::of(closed()))
}

async fn watch(parts: Arc<Parts>) {
    loop {
        parts.probe().await;
        parts.cluster.next_probe().await;
        if parts.cluster.check().is_err() || parts.keep_aside.load(Ordering::Relaxed) {
            continue;
        }
        // A producer that no lane needs any more is closed; the next one takes half a second.
        let mut aside = lock(&parts.aside);
        if aside
            .as_ref()
            .is_some_and(|producer| Arc::strong_count(producer) == 1)
        {
            *aside = None;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn closed() -> Failure {
    let reason = "the Kafka producer is shutting down";
    Failure::new(Certainty::Indeterminate, FailureClass::ClientClosed, reason)
}

/// Nothing could be sent.
fn fault(failure: Failure) -> BatchOutcome {
    BatchOutcome::Failed(SendFailure {
        failure,
        lane_only: false,
    })
}
