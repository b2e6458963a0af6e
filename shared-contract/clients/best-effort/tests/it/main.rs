//! The best-effort publisher sends an event straight to Kafka, without an outbox. It builds the
//! record as the relay would, reports and counts each outcome, and never sends a rejected event
//! later.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use countersign::Event;
use countersign_best_effort::{
    BestEffort, Configuration, Connection, Destination, Error, Format, KeySource, Metadata,
    Outcome, TenantMode,
};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Headers as _, Message as _, OwnedMessage};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde::Serialize;
use std::time::{Duration, Instant};

#[derive(Serialize, Event)]
#[event("site.page.viewed")]
struct Viewed {
    path: String,
}

/// Its contract requires ordered delivery, which a best-effort publisher refuses.
#[derive(Serialize, Event)]
#[event("site.visit.ended")]
struct Ordered {
    path: String,
}

/// Its contract names the destination `mail-events`, which the publisher does not have.
#[derive(Serialize, Event)]
#[event("site.mail.opened")]
struct Unbound {
    path: String,
}

const TIMEOUT: Duration = Duration::from_secs(60);

fn viewed(path: &str) -> Viewed {
    Viewed { path: path.to_owned() }
}

fn bootstrap() -> String {
    testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")
}

fn client_config() -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap());
    config
}

/// The destination `site-events`, with a new topic name. The topic does not exist yet.
fn destination() -> Destination {
    Destination::new("site-events", &format!("best-effort-{}", uuid::Uuid::new_v4()))
}

async fn start(destination: &Destination) -> BestEffort {
    let contracts = concat!(env!("CARGO_MANIFEST_DIR"), "/messaging/contracts");
    let mut configuration = Configuration::new(Connection::plaintext(&[&bootstrap()]), contracts);
    configuration.destinations.push(destination.clone());
    BestEffort::start(configuration).await.unwrap()
}

/// Creates the topic and waits until the publisher sees it.
async fn create_topic(destination: &Destination, publisher: &BestEffort) {
    create_partitioned_topic(destination, publisher, 1).await;
}

async fn create_partitioned_topic(
    destination: &Destination,
    publisher: &BestEffort,
    partitions: i32,
) {
    let admin: AdminClient<_> = client_config().create().unwrap();
    let topic = NewTopic::new(&destination.topic, partitions, TopicReplication::Fixed(1));
    let created = admin.create_topics([&topic], &AdminOptions::new()).await;
    created.unwrap().remove(0).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let mut poll_interval = tokio::time::interval(Duration::from_millis(100));
    while let Err(failure) = publisher.check().await {
        assert!(Instant::now() < deadline, "{failure}");
        poll_interval.tick().await;
    }
}

fn first_record(topic: &str) -> OwnedMessage {
    records(topic).next().unwrap()
}

/// The records of partition 0, from its start. Each one is awaited.
fn records(topic: &str) -> impl Iterator<Item = OwnedMessage> {
    let consumer: BaseConsumer = client_config().set("group.id", topic).create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
    consumer.assign(&partitions).unwrap();
    std::iter::repeat_with(move || consumer.poll(TIMEOUT).unwrap().unwrap().detach())
}

fn outcome_count(publisher: &BestEffort, outcome: &str) -> u64 {
    let series = format!(
        r#"countersign_best_effort_publishes_total{{destination="site-events",outcome="{outcome}"}} "#
    );
    let metrics = publisher.metrics();
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    value.expect(&metrics).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_event_is_a_valid_envelope_and_a_rejected_one_is_not_replayed() {
    let destination = destination();
    let publisher = start(&destination).await;

    // Two events are rejected: one because the topic is missing, and one of 2 MiB for its size.
    assert_eq!(publisher.check().await.unwrap_err().code(), "DESTINATION_MISSING");

    let early = publisher.publish("v-1", &viewed("/early")).await.unwrap();
    assert!(matches!(early, Outcome::Rejected(_)), "{early:?}");

    create_topic(&destination, &publisher).await;
    let huge = viewed(&"/".repeat(2 << 20));
    let huge = publisher.publish("v-1", &huge).await.unwrap();
    assert_eq!((huge.name(), huge.failure().unwrap().code()), ("REJECTED", "RECORD_TOO_LARGE"));

    let metadata = Metadata {
        event_id: Some("e-1".into()),
        tenant_id: Some("acme".into()),
        // Invalid, so neither header is sent.
        traceparent: Some("00-1".into()),
        tracestate: Some("a=1".into()),
        ..Metadata::default()
    };
    // The quotes in the aggregate id test escaping. Offset 0 shows that no rejected event was sent.
    let outcome = publisher.publish_with("v \"1\"", &viewed("/"), &metadata).await;
    assert_eq!(outcome, Ok(Outcome::Acknowledged { offset: Some(0) }));

    let record = first_record(&destination.topic);
    contracts::decode(record.payload().unwrap()).unwrap();
    let envelope: serde_json::Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
    assert_eq!(envelope["payload"], serde_json::json!({"path": "/"}));
    assert_eq!(envelope["aggregate"]["id"], "v \"1\"");

    let key =
        domain_core::hashing::PartitionKey::derive("acme", "site-events", "visitor", "v \"1\"");
    assert_eq!(record.key(), Some(key.as_str().as_bytes()));

    let headers =
        record.headers().unwrap().iter().map(|header| (header.key, header.value.unwrap()));
    let expected: [(_, &[u8]); 3] =
        [("id", b"e-1"), ("contract-id", b"site.page.viewed"), ("payload-version", b"1")];
    assert_eq!(headers.collect::<Vec<_>>(), expected);

    // The names are ACKNOWLEDGED, ACKNOWLEDGED_MISMATCH, REJECTED and INDETERMINATE.
    assert_eq!(Outcome::NAMES.map(|name| outcome_count(&publisher, name)), [1, 0, 2, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_destination_sets_the_format_and_an_abandoned_call_is_indeterminate() {
    let mut destination = destination();
    (destination.format, destination.key) = (Format::Payload, KeySource::AggregateId);
    let publisher = start(&destination).await;
    create_topic(&destination, &publisher).await;

    // Polled once, which hands the record to the client, and then dropped.
    let event = viewed("/a");
    let outcome = tokio::select! {
        biased;
        outcome = publisher.publish("v-1", &event) => outcome.unwrap().name(),
        () = std::future::ready(()) => "INDETERMINATE",
    };
    assert_eq!(outcome_count(&publisher, outcome), 1);

    let record = first_record(&destination.topic);
    assert_eq!(record.key(), Some(&b"v-1"[..]));
    assert_eq!(record.payload(), Some(&br#"{"path":"/a"}"#[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_is_an_error_and_sends_nothing() {
    let disabled = BestEffort::disabled().publish("v-1", &viewed("/")).await;
    assert_eq!(disabled, Err(Error::Disabled));

    let mut destination = destination();
    destination.tenants = TenantMode::Forbidden;

    let publisher = start(&destination).await;
    let path = "/".to_owned();
    let secret = Some("secret value".to_owned());
    let invalid_metadata =
        Metadata { tenant_id: Some("acme".into()), causation_id: secret, ..Metadata::default() };

    // Each misuse, with words that its message must contain. No message may quote a value.
    for (result, expected) in [
        (
            publisher.publish("v-1", &Ordered { path: path.clone() }).await,
            &["ordered", "outbox"][..],
        ),
        (publisher.publish("v-1", &Unbound { path }).await, &["disabled", "mail-events"]),
        (publisher.publish("v-1", &viewed("secret value")).await, &["path"]),
        (publisher.publish("", &viewed("/")).await, &["aggregate"]),
        (
            publisher.publish_with("v-1", &viewed("/"), &invalid_metadata).await,
            &["tenant", "causation"],
        ),
    ] {
        let message = result.unwrap_err().to_string();
        assert!(expected.iter().all(|word| message.contains(word)), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
    assert_eq!(Outcome::NAMES.map(|name| outcome_count(&publisher, name)), [0; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn normalizes_request_ids_as_an_append_does() {
    let mut destination = destination();
    destination.normalize_request_ids = true;
    let publisher = start(&destination).await;
    create_topic(&destination, &publisher).await;

    let mut records = records(&destination.topic);
    let cases = include_str!("../../../../golden/request-ids.json");
    for case in serde_json::from_str::<Vec<serde_json::Value>>(cases).unwrap() {
        let id = case["given"].as_str().map(str::to_owned);
        let metadata =
            Metadata { correlation_id: id.clone(), causation_id: id, ..Metadata::default() };
        publisher.publish_with("v-1", &viewed("/"), &metadata).await.unwrap();
        let record = records.next().unwrap();
        let sent: serde_json::Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
        assert_eq!([&sent["correlationId"], &sent["causationId"]], [&case["stored"]; 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_partitioner() {
    let mut destination = destination();
    destination.key = KeySource::AggregateId;
    destination.partitioner = countersign_best_effort::Partitioner::Crc32;
    let publisher = start(&destination).await;
    create_partitioned_topic(&destination, &publisher, 7).await;
    let mut first_partition = records(&destination.topic);

    // Each key's CRC-32 is a multiple of 7.
    for key in ["v-0", "v-15", "v-17", "v-27"] {
        publisher.publish(key, &viewed("/")).await.unwrap();
        assert_eq!(first_partition.next().unwrap().key(), Some(key.as_bytes()));
    }
}
