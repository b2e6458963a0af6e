//! Latency from commit to the record's arrival in the topic, one event at a time on an idle relay.

use crate::setup::{BenchOutbox, pause, settle, until};
use rdkafka::ClientConfig;
use rdkafka::Message as _;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The time between two events. It is not a multiple of any relay interval.
const IDLE: Duration = Duration::from_millis(37);
/// Warm-up events, which are not measured.
const WARM_UP: u32 = 50;

/// Returns the median and the 99th percentile in milliseconds.
pub(crate) async fn measure(bench: &BenchOutbox, events: u32) -> [f64; 2] {
    let ends = bench.topic.ends();
    // Flush earlier writes to disk, so that they do not slow the measurement.
    settle();
    let mut relay = bench.command(&["serve"]).spawn().expect("started");
    let (topic, broker) = (bench.topic.name.clone(), crate::setup::bootstrap());
    let wanted = (WARM_UP + events) as usize;

    // A consumer sees a record as soon as the broker has acknowledged it.
    let watcher = std::thread::spawn(move || watch(&broker, &topic, &ends, wanted));
    let mut connection = bench.database.connect().await;
    let mut committed = HashMap::new();
    for number in 0..WARM_UP + events {
        let append = "SELECT countersign.append('bench.order.placed', 'single-' || $1, '{}', 1)";
        let id: String = sqlx::query_scalar(append)
            .bind(number.to_string())
            .fetch_one(&mut connection)
            .await
            .expect("appended");
        committed.insert(id, (number, Instant::now()));
        pause(IDLE).await;
    }

    until("every record seen", Duration::from_millis(20), async || watcher.is_finished()).await;
    let arrivals = watcher.join().expect("watched");
    kill_process(Pid::from_child(&relay), Signal::TERM).expect("a running process");
    relay.wait().expect("stopped");

    let mut took: Vec<f64> = arrivals
        .into_iter()
        .filter_map(|(id, at)| {
            let (number, committed) = committed[&id];
            let took = at.saturating_duration_since(committed).as_secs_f64() * 1_000.0;
            (number >= WARM_UP).then_some(took)
        })
        .collect();
    took.sort_by(f64::total_cmp);
    let percentile = |share: f64| took[((took.len() - 1) as f64 * share).round() as usize];
    [0.5, 0.99].map(percentile)
}

/// The ids of the next `wanted` records, and when each arrived. `ends` has the offset at which to
/// start in each partition.
pub(crate) fn watch(
    broker: &str,
    topic: &str,
    ends: &[i64],
    wanted: usize,
) -> Vec<(String, Instant)> {
    let mut settings = ClientConfig::new();
    settings
        .set("bootstrap.servers", broker)
        .set("group.id", topic)
        // A commit would end a poll early.
        .set("enable.auto.commit", "false")
        .set("fetch.wait.max.ms", "5");

    let consumer: BaseConsumer = settings.create().expect("a consumer");
    let mut all = TopicPartitionList::new();
    for (partition, end) in (0..).zip(ends) {
        let added = all.add_partition_offset(topic, partition, Offset::Offset(*end));
        added.expect("a partition");
    }

    consumer.assign(&all).expect("assigned");
    let mut arrivals = Vec::new();
    while arrivals.len() < wanted {
        let Some(record) = consumer.poll(Duration::from_secs(60)) else {
            panic!("{} of {wanted} records came", arrivals.len());
        };
        let at = Instant::now();
        let record = record.expect("a record");
        let document = std::str::from_utf8(record.payload().expect("a document")).expect("UTF-8");
        // An envelope starts with `{"envelopeVersion":1,"eventId":"`, so the id follows the fifth
        // quotation mark.
        let id = document.split('"').nth(5).expect("an event id");
        arrivals.push((id.to_owned(), at));
    }
    arrivals
}
