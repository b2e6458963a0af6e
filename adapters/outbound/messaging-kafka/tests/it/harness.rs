//! Runs the production relay between an in-memory store and real brokers.
//!
//! Each test injects its own broker faults. This harness checks the delivered events as a
//! deduplicating consumer would see them.

use crate::brokers::{BROKER_TIMEOUT, Brokers, Listener};
use application_core::clock::{Clock, Timer};
use application_core::relay::ports::RelayBroker as _;
use application_core::relay::{Observation, Relay, RelayObserver, Settings};
use conformance::fixture::{DESTINATIONS, FixtureContracts};
use conformance::store::FakeStore;
use conformance::suite::Append;
use domain_core::envelope::Envelope;
use domain_core::failure::{Failure, FailureClass};
use domain_core::hashing::PartitionKey;
use domain_core::identity::{ClaimToken, LogicalDestinationId, SYSTEM_SCOPE};
use domain_core::instant::MonotonicInstant;
use domain_core::lane::{Lane, Limits, partition_of};
use library_kafka::read_back_topic;
use outbound_messaging_kafka::{Configuration, Connection, Kafka, Options, Security, TopicBinding};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The broker request timeout. A batch may take three times as long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// The fixture lists two destinations as (name, partitions). The tests send to the second,
/// `shop-events`, whose lanes are numbered after those of the first.
const FIRST_LANE: i32 = DESTINATIONS[0].1;

/// The number of partitions of `shop-events`.
pub(crate) const PARTITIONS: i32 = DESTINATIONS[1].1;

struct RealTime(Instant);

impl Clock for RealTime {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

#[async_trait::async_trait]
impl Timer for RealTime {
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// Collects the relay's reports, except those of routine polls and deliveries.
#[derive(Default)]
struct Observations(Mutex<Vec<Observation>>);

impl RelayObserver for Observations {
    fn observe(&self, observation: Observation) {
        if !matches!(observation, Observation::Polled | Observation::Recorded { .. }) {
            println!("{observation:?}");
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(observation);
        }
    }
}

pub(crate) struct RelayHarness {
    pub(crate) topic: String,
    pub(crate) kafka: Arc<Kafka>,
    store: Arc<FakeStore>,
    observations: Arc<Observations>,
    /// Each aggregate's sequence numbers, in append order.
    appended: BTreeMap<String, Vec<i64>>,
    /// The number of events appended so far. Event N has the id `e-N` and the sequence N.
    events: i64,
    /// The lane number of each event, by its position in the outbox.
    lanes: BTreeMap<i64, i32>,
    /// Dropping this stops the relay.
    stop: Option<oneshot::Sender<()>>,
    relaying: JoinHandle<()>,
}

/// An adapter configuration. Each topic is given as (destination, topic, maximum message bytes).
pub(crate) fn configuration(
    brokers: Vec<String>,
    security: Security,
    topics: &[(&str, &str, u32)],
) -> Configuration {
    let destinations = topics.iter().map(|(destination, topic, message_bytes)| {
        let binding = TopicBinding {
            topic: (*topic).to_owned(),
            message_bytes: *message_bytes,
            in_sync_replicas: 1,
        };
        (LogicalDestinationId::parse(*destination).expect("valid"), binding)
    });

    Configuration {
        connection: Connection { brokers, security, timeout: TIMEOUT },
        destinations: destinations.collect(),
        buffer_bytes: Configuration::BUFFER_BYTES,
        evidence: None,
    }
}

/// A plaintext configuration for one topic.
pub(crate) fn plain(brokers: &Brokers, listener: Listener, topic: &str) -> Configuration {
    let topics = [("shop-events", topic, TopicBinding::MESSAGE_BYTES)];
    configuration(brokers.addresses(listener), Security::Plaintext, &topics)
}

impl RelayHarness {
    pub(crate) fn start(brokers: &Brokers, listener: Listener, topic: &str) -> Self {
        Self::with(plain(brokers, listener, topic))
    }

    /// Starts a relay whose adapter has this configuration, which must bind `shop-events`.
    pub(crate) fn with(configuration: Configuration) -> Self {
        let shop =
            configuration.destinations.iter().find(|(name, _)| name.as_str() == "shop-events");
        let topic = shop.expect("bound").1.topic.clone();
        let time = Arc::new(RealTime(Instant::now()));
        let store = FakeStore::new(time.clone(), None);
        let kafka =
            Arc::new(Kafka::start(configuration, Options::default()).expect("a configuration"));

        let observations = Arc::new(Observations::default());
        let relay = Relay {
            store: store.clone(),
            broker: kafka.clone(),
            contracts: Arc::new(FixtureContracts),
            clock: time.clone(),
            timer: time,
            observer: observations.clone(),
            worker: "test".to_owned(),
            workers: 1,
            token: ClaimToken::from_random([7; 16]),
            settings: Settings {
                limits: Limits {
                    records: 200,
                    first_wait: Duration::from_millis(50),
                    longest_wait: Duration::from_secs(1),
                },
                poll_interval: Duration::from_millis(20),
                lease: Duration::from_secs(60),
            },
        };

        let (stop, stopped) = oneshot::channel::<()>();
        let relaying = tokio::spawn(async move {
            relay
                .run(async {
                    let _ = stopped.await;
                })
                .await;
        });

        Self {
            topic,
            kafka,
            store,
            observations,
            appended: BTreeMap::new(),
            events: 0,
            lanes: BTreeMap::new(),
            stop: Some(stop),
            relaying,
        }
    }

    /// Appends events round-robin over enough aggregates to spread them across the partitions.
    pub(crate) fn append(&mut self, events: i64) {
        const AGGREGATES: i64 = 97;
        const PAYLOAD_BYTES: usize = 300;
        for _ in 0..events {
            let aggregate = format!("a-{}", self.events % AGGREGATES);
            self.append_one(&aggregate, PAYLOAD_BYTES);
        }
    }

    /// Appends one event with a payload of about `bytes`, and returns its id.
    pub(crate) fn append_one(&mut self, aggregate: &str, bytes: usize) -> String {
        self.events += 1;
        let mut transaction = self.store.begin();
        let mut append = Append::order(aggregate).with_id(&format!("e-{}", self.events));
        append.sequence = Some(self.events);
        append.payload = format!(r#"{{"text":"{}"}}"#, "x".repeat(bytes));

        let id = transaction.append(&append).expect("appended");
        transaction.commit().expect("committed");
        let key = PartitionKey::derive(SYSTEM_SCOPE, "shop-events", "order", aggregate);
        let lane = self.lane(partition_of(key.as_bytes(), PARTITIONS)).number;

        // This is the only writer, so an event's position equals its number.
        self.lanes.insert(self.events, lane);
        let sequences = self.appended.entry(aggregate.to_owned()).or_default();
        sequences.push(self.events);
        id
    }

    /// Keeps appending small batches until `operation` completes.
    pub(crate) async fn append_during<T>(&mut self, operation: impl Future<Output = T>) -> T {
        let mut operation = std::pin::pin!(operation);
        loop {
            self.append(20);
            tokio::select! {
                done = &mut operation => return done,
                () = tokio::time::sleep(Duration::from_millis(50)) => {}
            }
        }
    }

    /// Keeps appending small batches for this long.
    pub(crate) async fn append_for(&mut self, time: Duration) {
        self.append_during(tokio::time::sleep(time)).await;
    }

    /// Waits until no event is pending.
    pub(crate) async fn settled(&self) {
        self.settled_except(0).await;
    }

    /// Waits until exactly `failed` events remain, all of which have failed.
    pub(crate) async fn settled_except(&self, failed: usize) {
        // `waiting` lists the positions of the undelivered events.
        let settled =
            || self.store.waiting().len() == failed && self.failed_events().len() == failed;
        self.until("everything is settled", settled).await;
    }

    pub(crate) async fn until(&self, description: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + BROKER_TIMEOUT;
        while !condition() {
            let waiting = self.store.waiting().len();
            assert!(
                Instant::now() < deadline,
                "timed out waiting until {description}; {waiting} events are pending"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn lane(&self, partition: i32) -> Lane {
        Lane {
            number: FIRST_LANE + partition,
            destination: LogicalDestinationId::parse("shop-events").expect("valid"),
            partition,
        }
    }

    /// The failure that currently blocks a partition, if any.
    pub(crate) fn unready(&self, partition: i32) -> Option<Failure> {
        self.kafka.ready(&self.lane(partition)).err()
    }

    /// Waits until a partition is blocked by a failure of this class.
    pub(crate) async fn becomes_unready(&self, partition: i32, class: FailureClass) {
        let has_class = || self.unready(partition).is_some_and(|failure| failure.class == class);
        self.until(class.as_str(), has_class).await;
    }

    /// The id and failure of each event that the relay has reported as failed.
    pub(crate) fn failed_events(&self) -> Vec<(String, Failure)> {
        let observations = self.observations.0.lock().unwrap_or_else(PoisonError::into_inner);
        let failed = observations.iter().filter_map(|observation| match observation {
            Observation::Trouble { event_id, failure, .. } => {
                Some((event_id.clone(), failure.clone()))
            }
            _ => None,
        });
        failed.collect()
    }

    /// The lanes that have pending events.
    pub(crate) fn pending_lanes(&self) -> BTreeSet<i32> {
        let waiting = self.store.waiting();
        let lanes = waiting.iter().filter_map(|position| self.lanes.get(position));
        lanes.copied().collect()
    }

    /// Stops expecting the events appended so far, after their topic has been deleted.
    pub(crate) fn forget_appended(&mut self) {
        self.appended.clear();
    }

    /// Drains and stops the relay. Asserts that the topic holds exactly the appended events except
    /// `missing`, each on its key's partition and first seen in its aggregate's order. Returns the
    /// number of duplicate records.
    pub(crate) async fn assert_delivered(mut self, brokers: &Brokers, missing: &[String]) -> usize {
        self.settled_except(missing.len()).await;
        drop(self.stop.take());
        (&mut self.relaying).await.expect("the relay ends");

        let (servers, topic) = (brokers.addresses(Listener::Plain), self.topic.clone());
        let read = move || {
            let mut delivered: BTreeMap<String, Vec<i64>> = BTreeMap::new();
            let (mut ids, mut records) = (BTreeSet::new(), 0);
            let read = read_back_topic(&servers, &topic, BROKER_TIMEOUT, |record| {
                let document = std::str::from_utf8(record.value).expect("UTF-8");
                let envelope = Envelope::read(document).expect("a valid envelope");
                assert_eq!(record.id, Some(envelope.event_id));
                assert_eq!(record.contract_id, Some("shop.order.placed"));

                let key = record.key.expect("a key");
                assert_eq!(record.partition, partition_of(key, PARTITIONS));
                records += 1;
                if ids.insert(envelope.event_id.to_owned()) {
                    let aggregate = envelope.aggregate_id.into_owned();
                    delivered.entry(aggregate).or_default().push(envelope.sequence);
                }
            });
            read.expect("read to the end");
            (delivered, records - ids.len())
        };
        let (mut delivered, repeated) = tokio::task::spawn_blocking(read).await.expect("read");

        for (aggregate, mut sequences) in std::mem::take(&mut self.appended) {
            sequences.retain(|sequence| !missing.contains(&format!("e-{sequence}")));
            let found = delivered.remove(&aggregate).unwrap_or_default();
            assert_eq!(found, sequences, "aggregate {aggregate}");
        }
        assert!(delivered.is_empty(), "unexpected events: {delivered:?}");

        println!("{} events, {repeated} records repeated", self.events);
        repeated
    }
}
