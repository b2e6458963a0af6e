//! A restart or a reload undoes no dead letter, skip or backoff, although it fetches their records
//! again. In the webhook tests, a request that never ends keeps the committed offset at 0.
//!
//! Such outcomes are remembered in `inbox_decision` until Kafka's committed offset has passed them.
//! `inbox_hold` has the records that failed and await a retry or an operator.

use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{audit_details, await_row_count, query_column, recreate, run_audited};
use crate::app::{LIMIT, TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::receiver::Receiver;
use crate::wire::consumers::replay;
use crate::wire::{self, sql};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::sync::Arc;
use std::time::Duration;

/// An app whose topic has one partition, and a dead-letter topic that `settings` can name as `DEAD`.
async fn subscribed(settings: &str) -> (TestApp, Arc<Receiver>) {
    let app = single_partition().await;
    use_least_privilege(&app).await;

    let receiver = Receiver::start(Duration::ZERO);
    let settings = settings.replace("DEAD", &dead_letter_topic(&app));
    receiver.subscribe(&app, "billing", &format!("timeout = '15m'\n{settings}"));
    (app, receiver)
}

async fn single_partition() -> TestApp {
    let app = TestApp::migrated().await;
    recreate(&app, 1).await;
    app.create_topic(&dead_letter_topic(&app), 1).await;
    app.run(&["contracts", "publish"]);
    app
}

fn dead_letter_topic(app: &TestApp) -> String {
    format!("{}.dead", app.topic)
}

/// Appends an event whose id is `AGGREGATE-NUMBER`.
async fn append(app: &TestApp, id: &str) {
    let (aggregate, _) = id.split_once('-').unwrap();
    let order = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
    wire::append(app, "shop.order.placed", id, aggregate, order).await;
}

fn requests_for(receiver: &Receiver, id: &str) -> usize {
    let header = format!("webhook-id: {id}\r\n");
    receiver.requests().iter().filter(|request| request.head.contains(&header)).count()
}

async fn await_requests(receiver: &Receiver, id: &str, count: usize) {
    eventually(id, async || (requests_for(receiver, id) >= count).then_some(())).await;
}

/// Never answers the aggregate `busy`, and gives every other one this status.
fn hang_busy_and_answer(receiver: &Receiver, status: &'static str) {
    receiver.answer(move |aggregate, _| if aggregate == "busy" { Receiver::HANG } else { status });
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replay_sends_a_dead_letter_again() {
    let (app, receiver) = subscribed("dead-letter-topic = 'DEAD'").await;
    hang_busy_and_answer(&receiver, "422 Rejected");
    append(&app, "busy-1").await;
    append(&app, "order-1").await;

    let serving = app.serve_fast();
    await_row_count(&app, "inbox_dead_letter", 1).await;
    hang_busy_and_answer(&receiver, "200 OK");
    append(&app, "order-2").await;
    await_row_count(&app, "inbox_consumption", 1).await;
    let attempts = requests_for(&receiver, "order-1");
    // Keep the first process's log. It must name the event when it is retried and dead-lettered.
    let log = serving.log();
    serving.stop().await;

    // `order-3` is sent only after the earlier records of its key have been fetched again.
    let _serving = app.serve_fast();
    append(&app, "order-3").await;
    await_requests(&receiver, "order-3", 1).await;
    await_requests(&receiver, "busy-1", 2).await;
    assert_eq!(requests_for(&receiver, "order-1"), attempts);

    for code in ["DELIVERY_RETRIED", "DEAD_LETTER"] {
        assert!(log.lines().any(|line| line.contains(code) && line.contains("order-1")), "{log}");
    }

    receiver.answer(|_, _| "200 OK");
    let records_in_topic = 4;
    replay(&app, &app.topic, records_in_topic).await;
    await_requests(&receiver, "order-1", attempts + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skip_and_a_backoff_outlive_a_reload() {
    let (app, receiver) = subscribed("retry-schedule = ['10h']").await;
    hang_busy_and_answer(&receiver, "500 Broken");
    append(&app, "busy-1").await;
    append(&app, "order-1").await;
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_hold", 1).await;

    // Write an unreadable record, which gets offset 2 in partition 0, and skip it.
    let producer: FutureProducer =
        ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();
    let contract = Header { key: "contract-id", value: Some("shop.order.placed") };
    let record = FutureRecord::to(&app.topic)
        .key("abc")
        .payload("not an event")
        .headers(OwnedHeaders::new().insert(contract));
    producer.send(record, LIMIT).await.unwrap();
    await_row_count(&app, "inbox_hold", 2).await;
    run_audited(&app, &format!("inbox skip billing:{}:0:2 --approval CHG-1", app.topic));

    // A changed signing secret makes the reload replace the consumer, which starts at offset 0.
    receiver.answer(|_, _| "200 OK");
    app.edit("MfKQ9r8G", "AAAA9r8G");
    serving.signal("-HUP");
    await_row_count(&app, "inbox_partition WHERE next_offset = 3", 1).await;

    // Only `order-1`, at offset 1, is still stored, and its backoff has not ended.
    let stored = "SELECT record_offset::text FROM countersign.inbox_hold";
    assert_eq!(query_column(&app, stored).await, ["1"]);
    assert_eq!(requests_for(&receiver, "order-1"), 1);

    // The hash of "abc" is the example in FIPS 180.
    let skip = &audit_details(&app, "skip_held_record").await[0];
    assert_eq!(skip["contractId"], "shop.order.placed");
    assert_eq!(
        skip["keySha256"],
        "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
    );

    // Kafka's committed offset has now passed the skipped record.
    await_row_count(&app, "inbox_decision", 0).await;
}

/// Moves the group's commit back to 0 and keeps its metadata, as if the later commits were lost.
fn lose_commits(app: &TestApp) {
    let client: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &app.brokers)
        .set("group.id", &app.topic)
        .create()
        .unwrap();

    let mut partitions = TopicPartitionList::new();
    partitions.add_partition(&app.topic, 0);
    let mut offsets = client.committed_offsets(partitions, LIMIT).unwrap();
    offsets.set_all_offsets(Offset::Offset(0)).unwrap();
    client.commit(&offsets, CommitMode::Sync).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_repeats_no_dead_letter_after_a_lost_commit() {
    let app = single_partition().await;
    let mut settings = configuration(&app);
    settings.dead_letter_topic = Some(dead_letter_topic(&app));
    let _relay = app.serve();

    // The consumer deletes its decisions once Kafka has the commit. The test undoes that commit
    // only afterwards, so prevent the deletion, as if the commit had never succeeded.
    sql(&app, "CREATE RULE keep AS ON DELETE TO countersign.inbox_decision DO INSTEAD NOTHING")
        .await;

    // The handler of the Rust consumer `Revenue` rejects ids that start with `bad`.
    append(&app, "bad-1").await;
    append(&app, "good-1").await;
    let first = Revenue::start(&app, settings.clone());
    first.await_applied(1).await;
    assert_eq!(first.status.progress().dead_letters, 1);
    first.stop().await;

    lose_commits(&app);
    sql(&app, "DROP RULE keep ON countersign.inbox_decision").await;
    append(&app, "good-2").await;
    let second = Revenue::start(&app, settings);
    second.await_applied(1).await;

    // `good-1` was read again as a duplicate, and `bad-1` was not dead-lettered again.
    let progress = second.status.progress();
    assert_eq!((progress.duplicates, progress.dead_letters), (1, 0));
    second.stop().await;
}
