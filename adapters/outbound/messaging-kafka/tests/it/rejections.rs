//! A rejection that the record caused ends its batch as `Refused`, which can fail the event. One
//! with another cause, such as the relay's clock, ends it as `Failed`, which is retried. Sending
//! continues after a fatal producer error.
//!
//! `event(number, payload_bytes)` builds an event, and `batch(partition, events)` a batch. A
//! batch's `records` replace the Kafka records of the events with those numbers, and `alone` sends
//! each record in its own request.

use crate::harness::configuration;
use crate::sending::event;
use crate::shared_topic::{LOW_LIMIT, SharedTopic, batch, lane, probe_until};
use application_core::relay::best_effort::BestEffortBroker as _;
use application_core::relay::ports::{Batch, BatchOutcome, RelayBroker as _};
use application_core::wire::WireRecord;
use domain_core::failure::{Certainty, Failure, FailureClass};
use outbound_messaging_kafka::{Connection, Kafka, Options, Security, TopicBinding};
use rdkafka::mocking::MockCluster;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_record_whose_own_timestamp_is_rejected() {
    let topic = SharedTopic::new(1, &[("message.timestamp.before.max.ms", "3600000")]).await;
    let kafka = topic.adapter();
    probe_until(&kafka, None).await;

    let old = WireRecord { timestamp: Some(1_000), ..WireRecord::default() };
    let expected = Failure::new(
        Certainty::NotAccepted,
        FailureClass::RecordRefused,
        "InvalidTimestamp: the timestamp in the event's payload is outside the topic's \
         message.timestamp.before.max.ms or message.timestamp.after.max.ms",
    );
    let sent = kafka.send_once(&lane(0).destination, &old).await;
    assert_eq!(sent, Err(expected.clone()));

    for alone in [false, true] {
        let request = Batch { alone, records: Default::default(), ..batch(0, vec![event(1, 10)]) };
        let published = kafka.publish(Batch { records: [(1, old.clone())].into(), ..request });
        assert_eq!(published.await.end, BatchOutcome::Refused(expected.clone()));
    }
    assert_eq!(topic.records(0), []);
}

/// The mock broker's answer stands in for a host with a wrong clock.
#[tokio::test(flavor = "multi_thread")]
async fn reports_a_rejected_timestamp_with_its_remedy() {
    let cluster = MockCluster::new(1).expect("mock cluster");
    cluster.create_topic("events", 1, 1).expect("created");
    let errors = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP; 2];
    cluster.request_errors(RDKafkaApiKey::Produce, &errors);
    let topics = [("shop-events", "events", TopicBinding::MESSAGE_BYTES)];
    let brokers = vec![cluster.bootstrap_servers()];
    let mut configuration = configuration(brokers, Security::Plaintext, &topics);
    configuration.connection.timeout = Connection::TIMEOUT;

    let kafka = Kafka::start(configuration, Options::default()).expect("valid");
    let expected = Failure::new(
        Certainty::NotAccepted,
        FailureClass::DestinationChanged,
        "InvalidTimestamp (Broker: Invalid timestamp): the record's timestamp is outside the topic's \
         message.timestamp.before.max.ms or message.timestamp.after.max.ms; correct the clock or raise the limit",
    );

    // librdkafka replaces both with the host's current time.
    for timestamp in [None, Some(0)] {
        let record = WireRecord { timestamp, ..WireRecord::default() };
        let isolated =
            Batch { alone: true, records: Default::default(), ..batch(0, vec![event(1, 10)]) };
        let published = kafka.publish(Batch { records: [(1, record)].into(), ..isolated });
        match published.await.end {
            BatchOutcome::Failed(fault) => assert_eq!(fault.failure, expected),
            end => panic!("{end:?}"),
        }
    }
}

/// The valid records of the batch fail too, which must not read as an outage.
#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_record_within_a_batch_is_a_refusal() {
    let topic = SharedTopic::new(1, &[("cleanup.policy", "compact")]).await;
    let kafka = topic.adapter();
    probe_until(&kafka, Some(FailureClass::DestinationChanged)).await;

    // A producer's first record is sent on its own.
    let first = kafka.publish(batch(0, vec![event(0, 10)])).await;
    assert_eq!(first.end, BatchOutcome::Complete);

    let events = (1..=100).map(|number| event(number, 10)).collect();
    // A compacted topic rejects a record without a key.
    let without_key = [(90, WireRecord::default())].into();
    let published = kafka.publish(Batch { records: without_key, ..batch(0, events) }).await;
    let BatchOutcome::Refused(failure) = published.end else {
        panic!("{published:?}");
    };
    assert_eq!(
        (failure.certainty, failure.class),
        (Certainty::NotAccepted, FailureClass::RecordRefused)
    );

    let acknowledged = (0..=published.offsets.len()).map(|number| format!("e-{number}"));
    assert_eq!(topic.event_ids(0), acknowledged.collect::<Vec<_>>());
}

/// With the gapless guarantee, a broker's rejection is fatal to librdkafka's producer, and a local
/// one is not.
#[tokio::test(flavor = "multi_thread")]
async fn replaces_the_producer_after_a_fatal_error() {
    let (topic, kafka) = SharedTopic::with_low_limit().await;
    let send = |number, bytes| kafka.publish(batch(0, vec![event(number, bytes)]));
    let first = send(1, 10).await;
    // Above the client's own size limit.
    let rejected_locally = send(2, 1_100_000).await;
    let second = send(3, 10).await;
    let rejected_by_broker = send(4, LOW_LIMIT as usize).await;
    let third = send(5, 10).await;

    for rejected in [&rejected_locally, &rejected_by_broker] {
        assert!(matches!(rejected.end, BatchOutcome::Refused(_)), "{rejected:?}");
    }

    for published in [&rejected_locally, &second, &rejected_by_broker] {
        assert_eq!(published.producer, first.producer);
    }
    assert_ne!(third.producer, first.producer);
    assert_eq!((third.offsets, third.end), (vec![2], BatchOutcome::Complete));
    assert_eq!(topic.event_ids(0), ["e-1", "e-3", "e-5"]);
}
