//! How a batch is sent: its records on the wire, partial sends, and the choice of producer.
//!
//! A batch ends as `Short` if some events were left unsent without an error. `follows` names the
//! previous batch in flight, and `alone` selects the isolated producer. A producer's first record
//! to a partition is sent by itself, because the broker accepts any first sequence number and could
//! not detect a gap before it.

use crate::brokers::{Brokers, Listener};
use crate::harness::configuration;
use application_core::relay::best_effort::BestEffortBroker as _;
use application_core::relay::ports::{
    Batch, BatchOutcome, OutboxEvent, PublishResult, RelayBroker as _, TopicCheck,
};
use application_core::wire::WireRecord;
use domain_core::envelope::Envelope;
use domain_core::failure::FailureClass;
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use outbound_messaging_kafka::{Kafka, Options, Security, TopicBinding};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Headers as _, Message as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// The event `e-{number}`, with a payload of about `bytes`.
pub(crate) fn event(number: i64, bytes: usize) -> OutboxEvent {
    let event_id = format!("e-{number}");
    let envelope = Envelope {
        event_id: &event_id,
        contract_id: "shop.order.placed",
        payload_version: 3,
        destination: "shop-events",
        aggregate_type: "order",
        aggregate_id: Cow::Borrowed("a-1"),
        sequence: number,
        index: 0,
        // The record's timestamp must be the send time, not this one.
        occurred_at: "2999-01-01T00:00:00.000Z",
        correlation_id: "c",
        causation_id: None,
        tenant_id: None,
        payload: &format!(r#"{{"text":"{}"}}"#, "x".repeat(bytes)),
    }
    .write()
    .into_bytes();

    OutboxEvent {
        position: number,
        event_id,
        key: "b".repeat(64),
        envelope,
        envelope_sha256: [0; 32],
        traceparent: Some(TRACEPARENT.to_owned()),
        tracestate: None,
    }
}

/// Sends batches to one partition of the destination `shop-events`.
struct Sender {
    kafka: Kafka,
    partition: i32,
}

/// A batch's id, the id of the batch that it follows, and whether it uses the isolated producer.
#[derive(Clone, Copy)]
struct Sending {
    id: u8,
    follows: Option<u8>,
    alone: bool,
}

fn batch_id(id: u8) -> Sending {
    Sending { id, follows: None, alone: false }
}

impl Sending {
    fn following(self, previous_id: u8) -> Self {
        Self { follows: Some(previous_id), ..self }
    }
}

impl Sender {
    fn send(
        &self,
        Sending { id, follows, alone }: Sending,
        events: Vec<OutboxEvent>,
    ) -> BoxFuture<'static, PublishResult> {
        self.kafka.publish(Batch {
            records: Default::default(),
            lane: Lane {
                number: self.partition,
                destination: LogicalDestinationId::parse("shop-events").expect("valid"),
                partition: self.partition,
            },
            batch_id: [id; 16],
            follows: follows.map(|id| [id; 16]),
            alone,
            events: Arc::new(events),
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spreads_many_lanes_over_producers_and_reloads_them_all() {
    // A lane sends to one partition, and a producer serves 16 lanes, so these need two producers.
    const LANES: i32 = 17;
    let (brokers, _lock) = Brokers::exclusive().await;
    // The closure gives each partition's replicas.
    let topic = brokers.topic(17, |_| vec![1, 2]).await;
    let topics = [("shop-events", topic.as_str(), TopicBinding::MESSAGE_BYTES)];
    let plain = configuration(brokers.addresses(Listener::Plain), Security::Plaintext, &topics);
    let kafka = Kafka::start(plain.clone(), Options::default()).expect("a configuration");
    kafka.partitions().await.expect("a usable topic");

    let mut sender = Sender { kafka, partition: 0 };
    // Sends one event on each lane, and returns the names of the producers that were used.
    let producers = async |sender: &mut Sender| {
        let mut names = Vec::new();
        for partition in 0..LANES {
            sender.partition = partition;
            let sent = sender.send(batch_id(1), vec![event(1, 10)]).await;
            assert_eq!(sent.end, BatchOutcome::Complete);
            names.push(sent.producer);
        }
        names.dedup();
        names
    };
    let first = producers(&mut sender).await;
    assert_eq!(first.len(), 2, "{first:?}");

    sender.kafka.renew(plain, Options::default()).await.expect("a reload");
    let reloaded = producers(&mut sender).await;
    assert!(reloaded.iter().all(|name| !first.contains(name)), "{reloaded:?}");
    assert_eq!(reloaded.len(), 2, "{reloaded:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_the_first_record_alone_and_later_batches_in_order() {
    let (brokers, _lock) = Brokers::exclusive().await;
    let topic = brokers.topic(2, |_| vec![1, 2]).await;
    let topics = [("shop-events", topic.as_str(), TopicBinding::MESSAGE_BYTES)];
    let mut plain = configuration(brokers.addresses(Listener::Plain), Security::Plaintext, &topics);
    plain.buffer_bytes = 2 << 20;

    let sender = Sender {
        kafka: Kafka::start(plain, Options::default()).expect("a configuration"),
        partition: 1,
    };
    let destination = LogicalDestinationId::parse("shop-events").expect("valid");
    let partitions = sender.kafka.partitions().await.expect("a usable topic");
    assert_eq!(partitions, [(destination.clone(), 2)].into());

    // Each step continues at the offset at which the previous one ended.
    sends_only_the_first_record(&sender).await;
    sends_whole_batches_in_order(&sender).await;
    let next = cuts_a_batch_to_the_buffer(&sender).await;
    stops_at_a_rejected_record(&sender, next).await;

    let lane = Lane { number: 1, destination: destination.clone(), partition: 1 };
    assert_eq!(sender.kafka.check_topic(&lane).await, TopicCheck::AsBound);

    // A best-effort record, which bypasses the outbox, is acknowledged with its offset.
    let best_effort_record = WireRecord {
        key: Some(b"k".into()),
        value: Some(b"hint".into()),
        headers: vec![("id".to_owned(), Some("h-1".to_owned()))],
        timestamp: None,
    };
    let best_effort_offset = sender.kafka.send_once(&destination, &best_effort_record).await;
    assert!(best_effort_offset.expect("sent") >= 0);

    // Event 2 was stored at offset 2.
    let (servers, offset) = (brokers.addresses(Listener::Plain), 2);
    let record =
        tokio::task::block_in_place(|| read_one(&servers, &topic, sender.partition, offset));
    assert_is_recent_record_of_event_2(&record);
}

/// The events with these numbers, each with a payload of about `bytes`.
fn events(numbers: std::ops::Range<i64>, bytes: usize) -> Vec<OutboxEvent> {
    numbers.map(|number| event(number, bytes)).collect()
}

/// Stores event 0 on a new producer.
async fn sends_only_the_first_record(sender: &Sender) {
    // A batch is not sent if its predecessor is unknown or was only partly sent.
    let stray = sender.send(batch_id(1).following(9), events(0..3, 10)).await;
    assert_eq!((stray.offsets, stray.end), (vec![], BatchOutcome::Short));

    let (first, follower) = tokio::join!(
        sender.send(batch_id(2), events(0..3, 10)),
        sender.send(batch_id(3).following(2), events(3..6, 10))
    );
    assert_eq!((first.offsets, first.end), (vec![0], BatchOutcome::Short));
    assert_eq!((follower.offsets, follower.end), (vec![], BatchOutcome::Short));
}

/// Now that a record is acknowledged, whole batches are sent. Stores events 1 to 5.
async fn sends_whole_batches_in_order(sender: &Sender) {
    let called = Instant::now();
    let whole = sender.send(batch_id(4), events(1..4, 10));
    let follower = sender.send(batch_id(5).following(4), events(4..6, 10));
    let time_to_call = called.elapsed();
    let (whole, follower) = tokio::join!(whole, follower);

    // A batch reaches the client only after its predecessor ends.
    // That wait counts as send time, not broker time.
    assert!(time_to_call + follower.send >= whole.took);
    assert!(follower.took > follower.send);
    assert_eq!((whole.offsets, whole.end), (vec![1, 2, 3], BatchOutcome::Complete));
    assert_eq!((follower.offsets, follower.end), (vec![4, 5], BatchOutcome::Complete));
    assert_eq!(whole.producer, follower.producer);
}

/// A batch that exceeds the buffer is cut to the prefix that fits. Returns the number of the first
/// event that was not stored.
async fn cuts_a_batch_to_the_buffer(sender: &Sender) -> i64 {
    let large = sender.send(batch_id(6), events(6..16, 500_000)).await;
    assert_eq!(large.end, BatchOutcome::Short);
    assert!((1..10).contains(&large.offsets.len()), "{:?}", large.offsets);
    6 + i64::try_from(large.offsets.len()).expect("few")
}

/// When the client rejects a record, earlier records are acknowledged and later ones are not sent.
async fn stops_at_a_rejected_record(sender: &Sender, next: i64) {
    let mut with_giant = events(next..next + 3, 10);
    with_giant[1] = event(next + 1, 1_100_000);

    for alone in [false, true] {
        let refused = sender.send(Sending { alone, ..batch_id(7) }, with_giant.clone()).await;
        assert_eq!(refused.offsets.len(), 1, "{refused:?}");
        let BatchOutcome::Refused(failure) = refused.end else {
            panic!("{:?}", refused.end);
        };
        assert_eq!(failure.class, FailureClass::RecordTooLarge);
    }
}

/// Checks the record's value, key and headers, and that its timestamp is under two minutes old.
fn assert_is_recent_record_of_event_2(record: &rdkafka::message::OwnedMessage) {
    let sent = event(2, 10);
    assert_eq!(record.payload(), Some(sent.envelope.as_slice()));
    assert_eq!(record.key(), Some(sent.key.as_bytes()));

    let headers: Vec<_> = record.headers().expect("headers").iter().collect();
    let headers: Vec<_> = headers
        .iter()
        .map(|header| {
            (header.key, std::str::from_utf8(header.value.expect("a value")).expect("UTF-8"))
        })
        .collect();
    assert_eq!(
        headers,
        [
            ("id", "e-2"),
            ("contract-id", "shop.order.placed"),
            ("payload-version", "3"),
            ("traceparent", TRACEPARENT),
        ]
    );

    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
    let sent_at = record.timestamp().to_millis().and_then(|at| u128::try_from(at).ok());
    assert!(sent_at.is_some_and(|at| at <= now && now - at < 120_000), "{sent_at:?}");
}

fn read_one(
    servers: &[String],
    topic: &str,
    partition: i32,
    offset: i64,
) -> rdkafka::message::OwnedMessage {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", servers.join(","))
        .set("group.id", "reader")
        .create()
        .expect("consumer");

    let mut assignment = TopicPartitionList::new();
    let from = Offset::Offset(offset);
    assignment.add_partition_offset(topic, partition, from).expect("a partition");
    consumer.assign(&assignment).expect("assigned");
    let read = consumer.poll(Duration::from_secs(60)).expect("in time");
    read.expect("a record").detach()
}
