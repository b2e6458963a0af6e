//! The adapter follows added partitions, stops a lane while its topic is missing or unsafe, and
//! never creates a topic. A *lane* sends to one partition.
//!
//! `topic.kafka` administers the test's topic, and `kafka` is the adapter under test.
//! `SharedTopic::new` takes the partition count and the settings, `batch` a partition and its
//! events, and `event` a number and a payload size. `probe_until` waits until the adapter's check
//! of its topics fails with the given class, or succeeds for `None`.

use crate::brokers::BROKER_TIMEOUT;
use crate::harness::configuration;
use crate::sending::event;
use crate::shared_topic::bootstrap;
use crate::shared_topic::{SharedTopic, batch, lane, probe_until};
use application_core::relay::ports::{BatchOutcome, RelayBroker as _, TopicCheck};
use domain_core::failure::FailureClass;
use outbound_messaging_kafka::{Connection, Kafka, LogWatch, Options, Security, TopicBinding};
use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, Producer as _};
use std::time::{Duration, Instant};
use testkit::kafka::gateway::{Gateway, METADATA, find};

#[tokio::test(flavor = "multi_thread")]
async fn follows_added_partitions_and_stops_the_lanes_of_removed_ones() {
    let topic = SharedTopic::new(2, &[]).await;
    let kafka = topic.adapter();
    await_partitions(&kafka, 2).await;
    assert!(kafka.ready(&lane(2)).is_err());

    topic.kafka.grow(3).await;
    await_partitions(&kafka, 3).await;
    let published = kafka.publish(batch(2, vec![event(1, 10)])).await;
    assert_eq!(published.end, BatchOutcome::Complete);
    assert_eq!(topic.event_ids(2), ["e-1"]);

    topic.kafka.delete().await;
    probe_until(&kafka, Some(FailureClass::DestinationMissing)).await;
    topic.kafka.create(1, &[]).await;
    await_partitions(&kafka, 1).await;
    assert_eq!(kafka.ready(&lane(0)), Ok(()));

    let TopicCheck::Changed(failure) = kafka.check_topic(&lane(2)).await else {
        panic!("the lane of a removed partition is ready");
    };
    assert_eq!(failure.class, FailureClass::DestinationChanged);
    assert!(failure.reason.contains("partition 2 does not exist"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stops_lanes_while_a_topic_setting_is_unsafe() {
    let topic = SharedTopic::new(1, &[]).await;
    let kafka = topic.adapter();
    probe_until(&kafka, None).await;

    for (name, value) in [
        ("cleanup.policy", "compact"),
        ("max.message.bytes", "1000"),
        ("unclean.leader.election.enable", "true"),
    ] {
        topic.kafka.configure(&[(name, value)]).await;
        let failure = probe_until(&kafka, Some(FailureClass::DestinationChanged)).await;
        let reason = failure.expect("a failure").reason;
        assert!(reason.contains(&format!("{name} is {value},")), "{reason}");
        assert!(matches!(kafka.check_topic(&lane(0)).await, TopicCheck::Changed(_)));
        topic.kafka.configure(&[]).await;
        probe_until(&kafka, None).await;
    }
}

/// The test brokers never create topics. librdkafka's mock cluster does whenever a client allows
/// it.
#[tokio::test(flavor = "multi_thread")]
async fn never_asks_the_broker_to_create_a_topic() {
    let cluster = MockCluster::new(1).expect("mock cluster");
    let topics = [("shop-events", "missing", TopicBinding::MESSAGE_BYTES)];
    let brokers = vec![cluster.bootstrap_servers()];
    let kafka =
        Kafka::start(configuration(brokers, Security::Plaintext, &topics), Options::default())
            .expect("valid");
    assert!(kafka.probe().await.is_err());

    let published = kafka.publish(batch(0, vec![event(1, 10)])).await;
    assert!(matches!(published.end, BatchOutcome::Failed(_)), "{published:?}");

    // A default client creates the topic `control` by asking for it, which shows that the cluster
    // would have created `missing` too.
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers());
    let default_producer: BaseProducer = config.create().expect("producer");
    let client = default_producer.client();
    client.fetch_metadata(Some("control"), BROKER_TIMEOUT).expect("metadata");
    let all = client.fetch_metadata(None, BROKER_TIMEOUT).expect("metadata");
    let names: Vec<_> = all.topics().iter().map(|topic| topic.name()).collect();
    assert_eq!(names, ["control"]);
}

/// Waits until the adapter reports its only topic as usable, with this many partitions.
async fn await_partitions(kafka: &Kafka, count: i32) {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    while kafka.probe().await.is_err() || !kafka.topics().into_values().eq([count]) {
        assert!(Instant::now() < deadline, "timed out waiting for {count} partitions");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Amazon MSK logs each operation that a principal lacks as a denial when they are requested. The
/// gateway is a proxy, which copies the metadata responses for the test.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_watch_does_not_ask_for_authorized_operations() {
    let topic = SharedTopic::new(1, &[]).await;
    let gateway = Gateway::to(&bootstrap()).await;
    let (name, (sender, responses)) = (topic.name.clone(), std::sync::mpsc::channel());
    gateway.edit(move |key, response| {
        if key == METADATA && find(response, name.as_bytes()).is_some() {
            sender.send(response.clone()).unwrap();
        }
    });

    let connection = Connection::plaintext(&[&gateway.address.to_string()]);
    let watch = LogWatch::new(&connection).unwrap();
    assert_eq!(watch.bounds(&topic.name, &Options::default()).unwrap().ends, [0]);

    let responses: Vec<_> = responses.try_iter().collect();
    assert!(!responses.is_empty());
    // The operations are a topic's last field, and have this value unless they were requested.
    for response in responses {
        let end = &response[response.len() - 10..];
        assert!(find(end, &i32::MIN.to_be_bytes()).is_some(), "{end:?}");
    }
}
