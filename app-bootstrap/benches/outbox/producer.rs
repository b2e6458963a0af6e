//! Two baselines for the relay's throughput.
//!
//! The *bare producer* sends the outbox's events from memory. It has the relay's client library,
//! broker, keys, bytes and partitions, and does nothing else. The *bare copy* streams the table's
//! rows into the same producer, without validating them or storing the acknowledgements. That is
//! the minimum work of any relay.
//!
//! Invariant: the producer is idempotent, waits for all replicas and is tuned for throughput. Every
//! record is acknowledged before the clock stops.

use crate::setup::{BenchOutbox, Topic, bootstrap, settle};
use futures_util::StreamExt as _;
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use std::time::{Duration, Instant};

/// Key, document, id and partition. The column `lane` numbers the partitions of all topics, so with
/// a single topic it is the partition.
type Record = (String, Vec<u8>, String, i32);
const RECORDS: &str =
    "SELECT partition_key_text, envelope_bytes, event_id, lane FROM countersign.outbox_event";

/// Records a second of the bare producer.
pub(crate) async fn rate(bench: &BenchOutbox) -> f64 {
    let mut connection = bench.database.connect().await;
    let records = sqlx::query_as(RECORDS).fetch_all(&mut connection).await;
    measure(records.expect("events").into_iter()).await
}

/// Records a second of the bare copy.
pub(crate) async fn copy_rate(bench: &BenchOutbox) -> f64 {
    let mut connection = bench.database.connect().await;
    let (sender, mut parts) = tokio::sync::mpsc::channel(4);
    let read = async move {
        let rows = sqlx::query_as(RECORDS).fetch(&mut connection);
        let mut rows = rows.map(|row| row.expect("an event")).chunks(1_000);
        while let Some(part) = rows.next().await {
            sender.send(part).await.expect("the producer takes it");
        }
    };

    let records = std::iter::from_fn(move || parts.blocking_recv()).flatten();
    let ((), rate) = tokio::join!(read, measure(records));
    rate
}

/// Sends the records to a new topic, and returns their number per second.
async fn measure(records: impl Iterator<Item = Record> + Send + 'static) -> f64 {
    let topic = Topic::create().await;
    let name = topic.name.clone();
    // Flush earlier writes to disk, so that they do not slow the measurement.
    settle();
    let sent = tokio::task::spawn_blocking(move || send(&name, records)).await;
    let (total, took) = sent.expect("sent");
    assert_eq!(topic.records(), total);
    topic.remove().await;
    total as f64 / took.as_secs_f64()
}

/// Returns the number of records, and the time from the first acknowledgement to the last.
fn send(topic: &str, records: impl Iterator<Item = Record>) -> (u64, Duration) {
    let mut settings = ClientConfig::new();
    for (key, value) in [
        ("bootstrap.servers", bootstrap().as_str()),
        ("acks", "all"),
        ("enable.idempotence", "true"),
        ("linger.ms", "20"),
        ("batch.size", "1000000"),
        ("batch.num.messages", "10000"),
        ("queue.buffering.max.messages", "200000"),
    ] {
        settings.set(key, value);
    }

    let producer: ThreadedProducer<DefaultProducerContext> = settings.create().expect("a producer");
    // A flush would poll only ten times a second.
    // The client's own timeout bounds each delivery report.
    let wait_for_acknowledgements = || {
        while producer.in_flight_count() > 0 {
            std::thread::park_timeout(Duration::from_millis(1));
        }
    };

    let (mut total, mut began) = (0, Instant::now());
    for (key, value, id, partition) in records {
        // As for the relay, the clock starts once the first record is in the topic. A new producer
        // needs half a second for that.
        if total == 1 {
            wait_for_acknowledgements();
            began = Instant::now();
        }

        total += 1;
        let headers =
            [("id", id.as_str()), ("contract-id", "bench.order.placed"), ("payload-version", "1")];
        let headers = headers.into_iter().fold(
            OwnedHeaders::new_with_capacity(headers.len()),
            |headers, (key, value)| {
                let value = Some(value);
                headers.insert(Header { key, value })
            },
        );
        let mut next =
            BaseRecord::to(topic).partition(partition).key(&key).payload(&value).headers(headers);
        while let Err((error, refused)) = producer.send(next) {
            let full = KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull);
            assert_eq!(error, full);
            producer.poll(Duration::from_millis(1));
            next = refused;
        }
    }

    wait_for_acknowledgements();
    (total, began.elapsed())
}
