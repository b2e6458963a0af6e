//! Measures how fast events are applied. The baseline is a bare consumer without an inbox, which
//! runs the same statements in transactions of the same size and commits the same offsets.
//! `--peers` adds Watermill, a common Go library, with its own deduplication table; this needs Go.
//!
//! All read the same topic on the same servers in one run. No figure can fail the benchmark.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends here")]
#![expect(clippy::disallowed_methods, reason = "polling needs a sleep")]

#[expect(dead_code, reason = "the tests use more of it")]
#[path = "../tests/it/fixture.rs"]
mod fixture;

use fixture::{ConsumerFixture, LIMIT, PARTITIONS, environment};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use serde_json::Value;
use sqlx::Executor as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const BATCH_RECORDS: usize = 500;
const AGGREGATES: u32 = 1_000;

/// The consumers that the benchmark compares.
#[derive(Clone, Copy)]
enum Subject {
    Bare,
    Inbox,
    /// The inbox with one transaction per event, as Watermill has.
    InboxOneByOne,
    Watermill,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::Bare => "bare",
            Self::Inbox => "inbox",
            Self::InboxOneByOne => "one by one",
            Self::Watermill => "watermill",
        }
    }
}

/// Each subject's best rate in events per second, or 0 if it was not measured.
#[derive(Default)]
struct BestRates {
    bare: f64,
    inbox: f64,
    one_by_one: f64,
    watermill: f64,
}

#[tokio::main]
async fn main() {
    let has_flag = |word: &str| std::env::args().any(|argument| argument == word);
    let quick = has_flag("--quick");
    let events = if quick { 2_000 } else { 100_000 };

    // The fixture is a new topic and database. Its handler inserts a row into the table `effect`
    // for each event, and `order` sends one event of an aggregate.
    let fixture = ConsumerFixture::new().await;
    for sequence in 1..=events / AGGREGATES {
        for aggregate in 0..AGGREGATES {
            fixture.order(&format!("a{aggregate}"), sequence);
        }
        fixture.flush();
    }

    let mut subjects = vec![Subject::Bare, Subject::Inbox];
    if has_flag("--peers") {
        subjects.extend([Subject::InboxOneByOne, Subject::Watermill]);
    }
    report(measure(&fixture, &subjects, events).await);
}

/// Runs the subjects in turn, for two rounds. The first round warms the servers up.
async fn measure(fixture: &ConsumerFixture, subjects: &[Subject], events: u32) -> BestRates {
    let mut best = BestRates::default();
    for round in 0..2 {
        for subject in subjects {
            fixture
                .pool
                .execute("TRUNCATE effect; TRUNCATE countersign.inbox_consumption")
                .await
                .unwrap();

            let (rate, best_rate) = match subject {
                Subject::Bare => (bare(fixture, events).await, &mut best.bare),
                Subject::Inbox => {
                    (inbox(fixture, events, round, BATCH_RECORDS).await, &mut best.inbox)
                }
                Subject::InboxOneByOne => {
                    (inbox(fixture, events, round, 1).await, &mut best.one_by_one)
                }
                Subject::Watermill => (watermill(fixture, events).await, &mut best.watermill),
            };
            println!("{:<10} {rate:>10.0} events/s", subject.name());
            *best_rate = f64::max(*best_rate, rate);
        }
    }
    best
}

/// Prints the rates and their ratios, and writes them to `target/bench/inbox.json`.
fn report(best: BestRates) {
    let BestRates { bare, inbox, one_by_one, watermill } = best;
    let mut rates =
        vec![("bare_consumer", bare), ("inbox", inbox), ("inbox_vs_bare_consumer", inbox / bare)];
    if watermill > 0.0 {
        rates.extend([
            ("inbox_one_by_one", one_by_one),
            ("watermill", watermill),
            ("inbox_vs_watermill", inbox / watermill),
            ("inbox_one_by_one_vs_watermill", one_by_one / watermill),
        ]);
    }

    let mut figures = serde_json::Map::new();
    for (name, value) in rates {
        println!("{name:<30} {value:>10.2}");
        figures.insert(name.to_owned(), value.into());
    }

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    std::fs::create_dir_all(&folder).unwrap();
    let text = serde_json::to_string_pretty(&figures).unwrap();
    std::fs::write(folder.join("inbox.json"), text).unwrap();
}

/// Events per second from the first applied event to the last, which excludes joining the group.
async fn await_rate(events: u32, count_applied: impl Fn() -> u64) -> f64 {
    let deadline = Instant::now() + LIMIT * 4;
    let mut first_progress = None;
    loop {
        let applied = count_applied();
        if applied > 0 && first_progress.is_none() {
            first_progress = Some((Instant::now(), applied));
        }
        if applied >= u64::from(events) {
            let (started, applied_before) = first_progress.unwrap();
            let count = u32::try_from(applied - applied_before).unwrap();
            return f64::from(count) / started.elapsed().as_secs_f64();
        }
        assert!(Instant::now() < deadline, "{applied} of {events}");

        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The rate of Countersign's deduplicating consumer, with up to `batch` events per transaction.
async fn inbox(fixture: &ConsumerFixture, events: u32, round: u32, batch: usize) -> f64 {
    let mut configuration = fixture.configuration();
    // A new group reads the topic from its start.
    configuration.group = Some(format!("{}-{round}-{batch}", fixture.topic));
    configuration.window_records = batch;
    let consumer = fixture.consume(configuration);
    let status = Arc::clone(&consumer.status);
    let rate = await_rate(events, || status.progress().applied).await;
    consumer.stop().await;
    rate
}

/// The same work in Go, with one transaction per event, as Watermill delivers them.
async fn watermill(fixture: &ConsumerFixture, events: u32) -> f64 {
    let database = environment("COUNTERSIGN_TEST_POSTGRES_URL");
    let (server, _) = database.rsplit_once('/').unwrap();
    let mut command = Command::new("go");
    command
        .args(["run", ".", &fixture.brokers, &fixture.topic])
        .arg(format!("{server}/{}", fixture.topic))
        .arg(events.to_string())
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/watermill"))
        .stderr(Stdio::inherit());

    let run = tokio::task::spawn_blocking(move || command.output().unwrap());
    let output = run.await.unwrap();
    assert!(output.status.success(), "{output:?}");

    let rate = String::from_utf8(output.stdout).unwrap();
    rate.trim().parse().unwrap()
}

/// The baseline: one plain Kafka consumer for each partition, without deduplication.
async fn bare(fixture: &ConsumerFixture, events: u32) -> f64 {
    let applied = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..PARTITIONS)
        .map(|partition| spawn_bare_consumer(fixture, partition, Arc::clone(&applied)))
        .collect();

    let rate = await_rate(events, || applied.load(Ordering::Relaxed)).await;
    for task in tasks {
        task.abort();
    }
    rate
}

/// Applies a partition's events in batches until the task is aborted, and counts them in `applied`.
fn spawn_bare_consumer(
    fixture: &ConsumerFixture,
    partition: i32,
    applied: Arc<AtomicU64>,
) -> tokio::task::JoinHandle<()> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &fixture.brokers)
        .set("group.id", format!("{}-bare", fixture.topic))
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(&fixture.topic, partition, Offset::Beginning).unwrap();
    consumer.assign(&assignment).unwrap();

    let pool = fixture.pool.clone();
    let topic = fixture.topic.clone();
    tokio::spawn(async move {
        loop {
            let (batch, next_offset) = poll_batch(&consumer);
            if batch.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            }

            let mut tx = pool.begin().await.unwrap();
            for event in &batch {
                // The same statement as in the fixture's handler. The table `bad`, in which tests
                // list the events that must fail, is empty here.
                let insert = "INSERT INTO effect (event_id, aggregate, sequence) SELECT $1, $2, $3
                 WHERE NOT EXISTS (SELECT FROM bad WHERE event_id = $1)";
                let insert = sqlx::query(insert)
                    .bind(event["eventId"].as_str())
                    .bind(event["aggregate"]["id"].as_str())
                    .bind(event["aggregate"]["sequence"].as_i64());
                insert.execute(&mut *tx).await.unwrap();
            }
            tx.commit().await.unwrap();

            let mut offsets = TopicPartitionList::new();
            offsets.add_partition_offset(&topic, partition, Offset::Offset(next_offset)).unwrap();
            consumer.commit(&offsets, CommitMode::Async).unwrap();
            applied.fetch_add(u64::try_from(batch.len()).unwrap(), Ordering::Relaxed);
        }
    })
}

/// The events that are already fetched, up to a full batch, and the offset after them.
fn poll_batch(consumer: &BaseConsumer) -> (Vec<Value>, i64) {
    let mut batch = Vec::new();
    let mut next_offset = 0;
    while batch.len() < BATCH_RECORDS {
        let Some(Ok(message)) = consumer.poll(Duration::ZERO) else {
            break;
        };
        next_offset = message.offset() + 1;
        batch.push(serde_json::from_slice::<Value>(message.payload().unwrap()).unwrap());
    }
    (batch, next_offset)
}
