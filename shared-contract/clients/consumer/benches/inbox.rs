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

const WINDOW: usize = 500;
const AGGREGATES: u32 = 1_000;

#[tokio::main]
async fn main() {
    let asked = |word: &str| std::env::args().any(|argument| argument == word);
    let quick = asked("--quick");
    let events = if quick { 2_000 } else { 100_000 };
    let fixture = ConsumerFixture::new().await;
    for sequence in 1..=events / AGGREGATES {
        for aggregate in 0..AGGREGATES {
            fixture.order(&format!("a{aggregate}"), sequence);
        }
        fixture.flush();
    }

    let mut figures = serde_json::Map::new();
    let mut best = [0.0_f64; 4];
    let names = ["bare", "inbox", "one by one", "watermill"];
    let measured = if asked("--peers") { 4 } else { 2 };

    // Two alternating rounds. The first is a warm-up.
    for round in 0..2 {
        for (place, name) in names.into_iter().enumerate().take(measured) {
            fixture
                .pool
                .execute("TRUNCATE effect; TRUNCATE countersign.inbox_consumption")
                .await
                .unwrap();

            let rate = match place {
                0 => bare(&fixture, events).await,
                1 => inbox(&fixture, events, round, WINDOW).await,
                2 => inbox(&fixture, events, round, 1).await,
                _ => watermill(&fixture, events).await,
            };
            println!("{name:<10} {rate:>10.0} events/s");
            best[place] = best[place].max(rate);
        }
    }

    let [bare, inbox, one_by_one, watermill] = best;
    let mut found =
        vec![("bare_consumer", bare), ("inbox", inbox), ("inbox_vs_bare_consumer", inbox / bare)];
    if watermill > 0.0 {
        found.extend([
            ("inbox_one_by_one", one_by_one),
            ("watermill", watermill),
            ("inbox_vs_watermill", inbox / watermill),
            ("inbox_one_by_one_vs_watermill", one_by_one / watermill),
        ]);
    }

    for (name, value) in found {
        println!("{name:<30} {value:>10.2}");
        figures.insert(name.to_owned(), value.into());
    }

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    std::fs::create_dir_all(&folder).unwrap();
    let text = serde_json::to_string_pretty(&figures).unwrap();
    std::fs::write(folder.join("inbox.json"), text).unwrap();
}

/// Measures from the first effect to the last, which excludes joining the group.
async fn rate(events: u32, done: impl Fn() -> u64) -> f64 {
    let until = Instant::now() + LIMIT * 4;
    let mut first = None;
    loop {
        let now = done();
        if now > 0 && first.is_none() {
            first = Some((Instant::now(), now));
        }
        if now >= u64::from(events) {
            let (since, before) = first.unwrap();
            let count = u32::try_from(now - before).unwrap();
            return f64::from(count) / since.elapsed().as_secs_f64();
        }
        assert!(Instant::now() < until, "{now} of {events}");

        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn inbox(fixture: &ConsumerFixture, events: u32, round: u32, window: usize) -> f64 {
    let mut configuration = fixture.configuration();
    configuration.group = Some(format!("{}-{round}-{window}", fixture.topic));
    configuration.window_records = window;
    let consumer = fixture.consume(configuration);
    let status = Arc::clone(&consumer.status);
    let rate = rate(events, || status.progress().applied).await;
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

async fn bare(fixture: &ConsumerFixture, events: u32) -> f64 {
    let done = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..PARTITIONS)
        .map(|partition| {
            let mut config = ClientConfig::new();
            let consumer: BaseConsumer = config
                .set("bootstrap.servers", &fixture.brokers)
                .set("group.id", format!("{}-bare", fixture.topic))
                .set("enable.auto.commit", "false")
                .create()
                .unwrap();

            let mut one = TopicPartitionList::new();
            one.add_partition_offset(&fixture.topic, partition, Offset::Beginning).unwrap();
            consumer.assign(&one).unwrap();

            let (pool, topic, done) =
                (fixture.pool.clone(), fixture.topic.clone(), Arc::clone(&done));

            tokio::spawn(async move {
                loop {
                    let (mut window, mut next) = (Vec::new(), 0);
                    while window.len() < WINDOW {
                        let Some(Ok(message)) = consumer.poll(Duration::ZERO) else {
                            break;
                        };
                        next = message.offset() + 1;
                        window.push(
                            serde_json::from_slice::<Value>(message.payload().unwrap()).unwrap(),
                        );
                    }

                    if window.is_empty() {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                        continue;
                    }

                    let mut tx = pool.begin().await.unwrap();
                    for event in &window {
                        let insert =
                            "INSERT INTO effect (event_id, aggregate, sequence) SELECT $1, $2, $3
                 WHERE NOT EXISTS (SELECT FROM bad WHERE event_id = $1)";
                        let insert = sqlx::query(insert)
                            .bind(event["eventId"].as_str())
                            .bind(event["aggregate"]["id"].as_str())
                            .bind(event["aggregate"]["sequence"].as_i64());
                        insert.execute(&mut *tx).await.unwrap();
                    }

                    tx.commit().await.unwrap();
                    let mut offsets = TopicPartitionList::new();
                    offsets.add_partition_offset(&topic, partition, Offset::Offset(next)).unwrap();
                    consumer.commit(&offsets, CommitMode::Async).unwrap();
                    done.fetch_add(u64::try_from(window.len()).unwrap(), Ordering::Relaxed);
                }
            })
        })
        .collect();

    let rate = rate(events, || done.load(Ordering::Relaxed)).await;
    for task in tasks {
        task.abort();
    }
    rate
}
