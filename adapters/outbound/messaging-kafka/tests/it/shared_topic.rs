//! Topics on the shared single broker, for tests that inject no broker fault.

use crate::brokers::BROKER_TIMEOUT;
use crate::harness::configuration;
use application_core::relay::ports::{Batch, OutboxEvent};
use conformance::suite::Arrived;
use domain_core::failure::{Failure, FailureClass};
use domain_core::hashing::envelope_sha256;
use domain_core::lane::Lane;
use library_kafka::read_back_topic;
use outbound_messaging_kafka::{Connection, Kafka, Options, Security, TopicBinding};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::kafka::topic::Topic;

/// The `max.message.bytes` of [`SharedTopic::with_low_limit`].
pub(crate) const LOW_LIMIT: u32 = 50_000;

pub(crate) struct SharedTopic {
    pub(crate) name: String,
    /// Administers the topic on the broker.
    pub(crate) kafka: Topic,
}

impl SharedTopic {
    pub(crate) async fn new(partitions: i32, settings: &[(&str, &str)]) -> Self {
        let name = format!("adapter.{:016x}", RandomState::new().hash_one(()));
        let kafka = Topic::new(&bootstrap(), &name);
        kafka.create(partitions, settings).await;
        Self { name, kafka }
    }

    /// A topic of two partitions and an adapter whose client-side limit is higher, so that the
    /// broker rejects a record above [`LOW_LIMIT`].
    pub(crate) async fn with_low_limit() -> (Self, Kafka) {
        let topic = Self::new(2, &[("max.message.bytes", &LOW_LIMIT.to_string())]).await;
        // The client's limit is the largest of its destinations', so a second topic raises it.
        let other = Self::new(1, &[]).await;
        let kafka = start(&[
            ("shop-events", &topic.name, LOW_LIMIT),
            ("customer-events", &other.name, TopicBinding::MESSAGE_BYTES),
        ]);
        probe_until(&kafka, None).await;
        (topic, kafka)
    }

    /// An adapter that binds this topic to the destination of [`lane`].
    pub(crate) fn adapter(&self) -> Kafka {
        start(&[("shop-events", &self.name, TopicBinding::MESSAGE_BYTES)])
    }

    /// A partition's records in offset order.
    pub(crate) fn records(&self, partition: i32) -> Vec<Arrived> {
        let mut records = Vec::new();
        let read = read_back_topic(&[bootstrap()], &self.name, BROKER_TIMEOUT, |record| {
            if record.partition == partition {
                records.push(Arrived {
                    event_id: record.id.unwrap_or_default().to_owned(),
                    key: String::from_utf8_lossy(record.key.unwrap_or_default()).into_owned(),
                    sha256: *envelope_sha256(record.value).as_bytes(),
                });
            }
        });
        read.expect("the topic is read to its end");
        records
    }

    pub(crate) fn event_ids(&self, partition: i32) -> Vec<String> {
        let records = self.records(partition).into_iter();
        records.map(|record| record.event_id).collect()
    }
}

/// The lane, or part of the outbox, that goes to this partition of the destination `shop-events`.
pub(crate) fn lane(partition: i32) -> Lane {
    Lane {
        number: partition,
        destination: "shop-events".parse().expect("a destination name"),
        partition,
    }
}

/// A batch for the shared producer that follows no other batch.
pub(crate) fn batch(partition: i32, events: Vec<OutboxEvent>) -> Batch {
    Batch {
        records: Default::default(),
        lane: lane(partition),
        batch_id: [1; 16],
        follows: None,
        alone: false,
        events: Arc::new(events),
    }
}

/// Probes until the result has this class, or is a success for `None`.
/// Brokers apply a change after they confirm it.
pub(crate) async fn probe_until(kafka: &Kafka, class: Option<FailureClass>) -> Option<Failure> {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    loop {
        let failure = kafka.probe().await.err();
        if failure.as_ref().map(|failure| failure.class) == class {
            return failure;
        }
        assert!(Instant::now() < deadline, "{failure:?}, not {class:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Starts an adapter. Each topic is given as (destination, topic, maximum message bytes).
fn start(topics: &[(&str, &str, u32)]) -> Kafka {
    let mut configuration = configuration(vec![bootstrap()], Security::Plaintext, topics);
    configuration.connection.timeout = Connection::TIMEOUT;
    Kafka::start(configuration, Options::default()).expect("a valid configuration")
}

pub(crate) fn bootstrap() -> String {
    testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")
}
