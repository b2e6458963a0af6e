//! After a failover, a restore or a recreation, reconciliation compares the topic with the outbox.
//! A record without an event is `UNEXPLAINED`, and a delivered event without a record is
//! `NOT_IN_TOPIC`.
//!
//! That comparison is a *verification*. Reconciliation keeps its progress in an account, a row of
//! `outbox_account`. These tests have no subscription, so `await_reconciled(&app, 1)` waits for the
//! topic's account alone. `append_events_sql(1, 10)` appends the events `e-1` to `e-10`.

use super::{
    app, append_events_sql, await_discrepancies, await_finding, await_reconciled, discrepancies,
    ids, status,
};
use crate::EXIT_UNHEALTHY;
use crate::app::{TestApp, environment};
use crate::inbox::topics::fixture::{await_row_count, query_column, recreate, run_audited};
use crate::wire::{sql, wait_for};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use std::process::Stdio;
use testkit::server::Server;
use testkit::snapshot::Snapshot;
use testkit::wait::LIMIT;

const VERIFY: [&str; 4] = ["outbox", "verify", "--destination", "shop-events"];

#[tokio::test(flavor = "multi_thread")]
async fn lists_records_whose_commits_a_promoted_standby_lacks() {
    let mut primary = Server::start("postgres", &[]);
    let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let mut app = TestApp::on(primary.url().await, brokers).await;
    app.prepare();
    sql(&app, &append_events_sql(1, 10)).await;
    let serving = app.serve_fast();
    await_reconciled(&app, 1).await;

    // The standby has no upstream, so it receives none of the later commits.
    let folder = primary.copy().await;
    std::fs::write(folder.join("data/standby.signal"), "").unwrap();
    let mut standby = Server::start_on(folder, "postgres", &[]);
    sql(&app, &append_events_sql(11, 210)).await;
    await_row_count(&app, "outbox_waiting", 0).await;

    // The primary's restart starts a verification too, which finds nothing.
    await_row_count(&app, "outbox_account WHERE topic_checked_at IS NOT NULL", 1).await;
    assert_eq!(status(&app).exit, Some(0));
    assert_eq!(serving.stop().await, Some(0));

    // Fail over. `url` waits until the standby accepts connections.
    primary.kill().await;
    standby.url().await;
    app.url = app.url.replace(&primary.address().to_string(), &standby.address().to_string());
    sql(&app, "SELECT pg_promote()").await;

    // Countersign has never seen the database at the standby's address, so it could be a clone. An
    // operator must confirm that it may publish.
    run_audited(&app, "outbox claim --approval CHG-1");

    let _serving = app.serve_fast();
    await_discrepancies(&app, "UNEXPLAINED", &ids(11..=210)).await;
    await_finding(&app, Some("UNEXPLAINED_RECORDS")).await;
    let verified = app.output(&VERIFY);
    let text = String::from_utf8(verified.stdout).unwrap();
    assert!(text.contains(" 200  unexplained"), "{text}");
    assert_eq!(verified.status.code(), Some(EXIT_UNHEALTHY));

    // The application repeats one of the lost transactions.
    sql(&app, &append_events_sql(11, 11)).await;
    await_discrepancies(&app, "UNEXPLAINED", &ids(12..=210)).await;
    run_audited(&app, "reconciliation acknowledge --kind UNEXPLAINED");
    await_finding(&app, None).await;
    app.run(&VERIFY);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_lost_transactions_in_the_old_topic_after_a_move_and_a_restore() {
    let app = app().await;
    // Delivers these events, and waits until reconciliation knows which topic they went to.
    let publish = async |first, last| {
        sql(&app, &append_events_sql(first, last)).await;
        let serving = app.serve_fast();
        await_reconciled(&app, 1).await;
        await_row_count(&app, "outbox_account WHERE incarnation IS NOT NULL", 1).await;
        assert_eq!(serving.stop().await, Some(0));
    };
    publish(1, 2).await;
    let backup = Snapshot::take(&app.topic).await;
    publish(3, 5).await;

    // Point the destination at a new topic.
    let topic = super::move_topic(&app).await;
    publish(6, 6).await;

    backup.restore().await;
    app.run(&["contracts", "publish"]);
    let _serving = app.serve_fast();
    await_discrepancies(&app, "UNEXPLAINED", &ids(3..=6)).await;
    await_finding(&app, Some("UNEXPLAINED_RECORDS")).await;

    // e-3 to e-5 are in the old topic, and e-6 is in the new one.
    let is_in_new_topic: Vec<_> =
        discrepancies(&app, &[]).iter().map(|discrepancy| discrepancy["topic"] == topic).collect();
    assert_eq!(is_in_new_topic, [false, false, false, true]);

    run_audited(&app, "reconciliation acknowledge");
    await_reconciled(&app, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_restores_the_events_of_a_recreated_topic() {
    let app = app().await;
    // More than one page of the list.
    sql(&app, &append_events_sql(1, 1_100)).await;
    let _serving = app.serve_fast();
    await_reconciled(&app, 1).await;

    // Wait until reconciliation knows the original topic, so that it notices the new one.
    await_row_count(&app, "outbox_account WHERE incarnation = 1", 1).await;
    recreate(&app, 1).await;
    await_row_count(&app, "outbox_discrepancy WHERE kind = 'NOT_IN_TOPIC'", 1_100).await;
    let listed = discrepancies(&app, &["--limit", "2000"]);
    let listed =
        listed.iter().map(|discrepancy| discrepancy["eventId"].as_str().unwrap().to_owned());
    assert!(listed.eq((1..=1_100).map(|number| format!("e-{number}"))));

    // A mirroring tool brings one record back, so the next verification lists one event fewer.
    let key_and_value = "SELECT unnest(ARRAY[partition_key_text, convert_from(envelope_bytes, 'UTF8') COLLATE \"C\"]) \
                   FROM countersign.outbox_event WHERE event_id = 'e-1'";
    let rows = query_column(&app, key_and_value).await;
    let (key, value) = (&rows[0], &rows[1]);
    let mut config = ClientConfig::new();
    let mirror: BaseProducer = config.set("bootstrap.servers", &app.brokers).create().unwrap();
    mirror.send(BaseRecord::to(&app.topic).key(key).payload(value)).unwrap();
    mirror.flush(LIMIT).unwrap();
    assert_eq!(app.output(&VERIFY).status.code(), Some(EXIT_UNHEALTHY));
    await_row_count(&app, "outbox_discrepancy", 1_099).await;

    run_audited(&app, "reconciliation repair");
    await_reconciled(&app, 1).await;
    assert!(app.run(&VERIFY).contains(" 1100  found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_waits_for_another_producers_transaction() {
    let app = app().await;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &app.brokers).set("transactional.id", &app.topic);

    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(LIMIT).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(BaseRecord::to(&app.topic).key("other").payload("{}")).unwrap();
    producer.flush(LIMIT).unwrap();
    sql(&app, &append_events_sql(1, 3)).await;
    let _serving = app.serve();
    await_row_count(&app, "outbox_waiting", 0).await;

    // The open Kafka transaction hides the three later records from a committed reader. Commit it
    // once the verification reports it, or has wrongly finished without waiting.
    let mut verify = app.command(&VERIFY);
    let verify = verify.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let explained = "EXISTS (SELECT FROM countersign.outbox_verification WHERE state = 'DONE' OR error LIKE '%open transaction%')";
    wait_for(&app, explained).await;
    producer.commit_transaction(LIMIT).unwrap();
    let verified = verify.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&verified.stdout);
    assert!(verified.status.success() && text.contains(" 3  found"), "{verified:?}");
}

mod soak {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reports_and_restores_the_events_that_a_restored_broker_lacks() {
        let mut broker = Server::start("kafka", &[]);
        let app = TestApp::on(testkit::postgres::server(), broker.url().await).await;
        recreate(&app, 1).await;
        app.prepare();

        let _serving = app.serve_fast();
        await_row_count(&app, "outbox_topic", 1).await;
        sql(&app, &append_events_sql(1, 10)).await;
        await_reconciled(&app, 1).await;
        let backup = broker.copy().await;
        sql(&app, &append_events_sql(11, 20)).await;
        await_reconciled(&app, 1).await;

        // Restore the broker's backup, which lacks e-11 to e-20. New records reuse their offsets.
        broker.kill().await;
        let data = broker.folder().join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(backup.join("data"), data).unwrap();
        broker.start_again().await;
        sql(&app, &append_events_sql(21, 50)).await;
        await_discrepancies(&app, "NOT_IN_TOPIC", &ids(11..=20)).await;
        await_finding(&app, Some("EVENTS_MISSING")).await;

        run_audited(&app, "reconciliation repair");
        await_reconciled(&app, 1).await;
        let verified = app.run(&VERIFY);
        assert!(verified.contains(" 50  found"), "{verified}");
    }
}
