//! The dead letter of an outbox event keeps its trace context, but no unknown header. If the
//! dead-letter topic rejects a record, the record is held.

use crate::fixture::{ConsumerFixture, LIMIT, document, eventually};
use rdkafka::admin::{AdminOptions, NewTopic, TopicReplication};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, Headers as _, Message as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use shared_contract::header;
use std::sync::{Arc, OnceLock};

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwards_the_trace_context_but_no_unknown_header() {
    let fixture = ConsumerFixture::new().await;
    let dead_letters = format!("{}.dead", fixture.topic);
    fixture.create_topic(&dead_letters, 1).await;
    let mut client = ClientConfig::new();
    client.set("bootstrap.servers", &fixture.brokers);

    // Send a valid event with a known and an unknown header.
    let headers = [(header::TRACEPARENT, TRACEPARENT), ("x-unknown", "1")];
    let headers = headers.iter().fold(OwnedHeaders::new(), |all, &(key, value)| {
        let value = Some(value);
        all.insert(Header { key, value })
    });
    let (sequence, payload_version) = (1, 2);
    let envelope = document("a", sequence, payload_version, r#"{"total":1}"#);
    let record = FutureRecord::to(&fixture.topic).key("a").payload(&envelope);
    let producer: FutureProducer = client.create().unwrap();
    producer.send(record.headers(headers), LIMIT).await.unwrap();

    // The handler notes the trace context that it receives, and rejects the event.
    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(dead_letters.clone());
    let received = Arc::new(OnceLock::new());
    let traceparent = Arc::clone(&received);
    let consumer = fixture.consume_with(configuration, move |_, order| {
        traceparent.get_or_init(|| order.event.record.headers.traceparent.clone());
        async { Err("rejected".into()) }
    });

    eventually("a dead letter", async || {
        (consumer.status.progress().dead_letters == 1).then_some(())
    })
    .await;
    consumer.stop().await;
    assert_eq!(received.get(), Some(&Some(TRACEPARENT.to_owned())));

    // Read the dead letter, and check its headers.
    let reader: BaseConsumer = client.set("group.id", &dead_letters).create().unwrap();
    let mut start = TopicPartitionList::new();
    start.add_partition_offset(&dead_letters, 0, Offset::Beginning).unwrap();
    reader.assign(&start).unwrap();

    let letter = reader.poll(LIMIT).unwrap().unwrap();
    let value_of = |name| {
        let mut headers = letter.headers().unwrap().iter();
        headers.find(|found| found.key == name)?.value
    };
    assert_eq!(value_of(header::TRACEPARENT), Some(TRACEPARENT.as_bytes()));
    assert_eq!(value_of("x-unknown"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_a_record_that_the_dead_letter_topic_rejects() {
    let fixture = ConsumerFixture::new().await;
    let dead_letters = format!("{}.dead", fixture.topic);
    // No dead letter fits this topic's size limit.
    let topic =
        NewTopic::new(&dead_letters, 1, TopicReplication::Fixed(1)).set("max.message.bytes", "100");
    let admin = fixture.admin();
    let created = admin.create_topics([&topic], &AdminOptions::new()).await;
    assert_eq!(created.unwrap(), [Ok(dead_letters.clone())]);

    fixture.send("a", b"malformed");
    fixture.flush();

    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(dead_letters);
    let consumer = fixture.consume(configuration);

    // The consumer reports the rejection, holds the record, and commits the offset after it.
    consumer.await_problem("Message size too large").await;
    fixture.await_holds(1).await;
    fixture.await_caught_up().await;
    assert_eq!(consumer.status.progress().dead_letters, 0);

    consumer.stop().await;
}
