//! A new subscription resolves its `start` setting to offsets once, and stores them in
//! `inbox_subscription`. Crashes and other replicas do not move that start. Each record's id is its
//! number, and a row in `inbox_filter` shows that the consumer has started.
//!
//! `produce_numbered(partition, n)` writes the record `{"n": n}`.

use super::external::Reader;
use crate::app::{TestApp, eventually};
use crate::inbox::topics::fixture::{audit_details, await_row_count, grow, query_column};
use crate::wire::consumers::wait_for_offset;
use crate::wire::sql;
use countersign_consumer::{Consumer, Mapping, Received, Start};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use sqlx::Executor as _;
use std::time::Duration;
use testkit::snapshot::Snapshot;

/// A subscription with this `start`, whose topic already has record 1.
async fn reader(start: &str) -> Reader {
    let reader = Reader::new(&format!("id = 'json:/n'\nstart = '{start}'")).await;
    reader.produce_numbered(0, 1).await;
    reader
}

/// Waits until all of the topic's records are passed, and returns the applied ones.
async fn await_applied_ids(app: &TestApp, records: usize) -> Vec<String> {
    wait_for_offset(app, records).await;
    query_column(app, "SELECT event_id FROM countersign.inbox_consumption ORDER BY 1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_survives_a_kill_before_the_first_record_and_added_partitions() {
    let reader = reader("latest").await;
    let app = &reader.app;
    // The lock stops the consumer before it joins its group.
    let mut blocker = app.connect().await;
    blocker.execute("BEGIN; LOCK countersign.inbox_filter IN SHARE MODE").await.unwrap();

    let mut serving = app.serve();
    await_row_count(app, "inbox_subscription", 1).await;
    serving.kill();
    drop(blocker);

    // Add partition 6. The records that arrive while no process runs must not be skipped.
    grow(app, 7).await;
    for (partition, number) in [(0, 2), (1, 3), (6, 4)] {
        reader.produce_numbered(partition, number).await;
    }

    let _serving = app.serve();
    assert_eq!(await_applied_ids(app, 4).await, ["2", "3", "4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_replicas_agree_on_one_start() {
    let reader = reader("latest").await;
    let app = &reader.app;

    // Both resolve `latest`, the second to a later offset, before either can store it.
    sql(app, "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';
                CREATE TRIGGER wait BEFORE INSERT ON countersign.inbox_subscription EXECUTE FUNCTION wait()").await;
    let mut blocker = app.connect().await;
    blocker.execute("SELECT pg_advisory_lock(7)").await.unwrap();

    let mut replicas = Vec::new();
    for number in [2, 3] {
        replicas.push(app.serve());
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
        crate::wire::wait_for(app, &format!("({waiting}) >= {}", replicas.len())).await;
        reader.produce_numbered(0, number).await;
    }
    drop(blocker);
    await_row_count(app, "inbox_filter", 1).await;
    reader.produce_numbered(0, 4).await;

    let applied = await_applied_ids(app, 4).await;
    let [start] = &audit_details(app, "subscription_started").await[..] else {
        panic!("the subscription started more than once");
    };

    // Either replica's offset may win. Record N is at offset N - 1 of partition 0.
    let start_offset = start["offsets"][0].as_u64().unwrap();
    assert!(start_offset > 0);
    assert_eq!(applied, Vec::from_iter((start_offset + 1..=4).map(|number| number.to_string())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_before_the_start_stops_the_subscription_until_it_gets_a_time() {
    let reader = reader("latest").await;
    let app = &reader.app;
    let backup = Snapshot::take(&app.topic).await;
    let time = query_column(app, "SELECT to_json(now()) #>> '{}'").await.remove(0);
    let serving = app.serve();
    await_row_count(app, "inbox_filter", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    reader.produce_numbered(0, 2).await;
    backup.restore().await;

    let serving = app.serve_fast();
    eventually("status explains the stop", async || {
        let status = app.output(&["status"]);
        (!status.status.success() && String::from_utf8_lossy(&status.stdout).contains("restore;"))
            .then_some(())
    })
    .await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("latest", &time);
    let _serving = app.serve();
    assert_eq!(await_applied_ids(app, 2).await, ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn takes_over_from_a_group_once_it_is_inactive() {
    let reader = reader("group:TOPIC.old").await;
    let app = &reader.app;
    let old: BaseConsumer = rdkafka::ClientConfig::new()
        .set("bootstrap.servers", &app.brokers)
        .set("group.id", format!("{}.old", app.topic))
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    old.subscribe(&[&app.topic]).unwrap();

    eventually("the old consumer commits a record", async || {
        old.commit_message(&old.poll(Duration::from_millis(100))?.ok()?, CommitMode::Sync).ok()
    })
    .await;

    reader.produce_numbered(0, 2).await;
    reader.produce_numbered(1, 3).await;
    let serving = app.serve();
    serving.logged("to become inactive").await;
    drop(old);
    assert_eq!(await_applied_ids(app, 3).await, ["2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_keeps_its_start_in_a_renamed_group() {
    let reader = reader("earliest").await;
    let app = &reader.app;
    let consumer = |group: &str| {
        let mut configuration = super::rust_consumer::configuration(app);
        configuration.group = Some(format!("{}.{group}", app.topic));
        Consumer::new("revenue", &sqlx::PgPool::connect_lazy(&app.url).unwrap())
            .on_any(|tx, _: Received<serde_json::Value>| async { Ok(tx) })
            .mapping(Mapping::default().id("json:/n"))
            .subscribe(configuration)
            .unwrap()
            .starting_at(Start::Latest)
    };
    consumer("old").run(await_row_count(app, "inbox_filter", 1)).await.unwrap();

    reader.produce_numbered(0, 2).await;
    consumer("new").run(wait_for_offset(app, 2)).await.unwrap();
    assert_eq!(await_applied_ids(app, 2).await, ["2"]);
}
