//! Topics that disagree with the database after a failover or a recreation.

use super::{balances, describes, events, ids, list, lists, scene, status};
use crate::inbox::topics::fixture::{operate, recreate, rows, texts};
use crate::scene::{Scene, environment};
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
    let mut scene = Scene::on(primary.url().await, brokers).await;
    scene.prepare();
    sql(&scene, &events(1, 10)).await;
    let serving = scene.serve_fast();
    balances(&scene, 1).await;

    // The standby has no upstream, so it receives none of the later commits.
    let folder = primary.copy().await;
    std::fs::write(folder.join("data/standby.signal"), "").unwrap();
    let mut standby = Server::start_on(folder, "postgres", &[]);
    sql(&scene, &events(11, 210)).await;
    rows(&scene, "outbox_waiting", 0).await;
    // The primary's restart starts a verification too, which finds nothing.
    rows(
        &scene,
        "outbox_account WHERE topic_checked_at IS NOT NULL",
        1,
    )
    .await;
    assert_eq!(status(&scene).0, Some(0));
    assert_eq!(serving.stop().await, Some(0));
    primary.kill().await;
    standby.url().await;
    scene.url = scene.url.replace(
        &primary.address().to_string(),
        &standby.address().to_string(),
    );
    sql(&scene, "SELECT pg_promote()").await;

    let _serving = scene.serve_fast();
    lists(&scene, "UNEXPLAINED", &ids(11..=210)).await;
    describes(&scene, Some("UNEXPLAINED_RECORDS")).await;
    let verified = scene.output(&VERIFY);
    let text = String::from_utf8(verified.stdout).unwrap();
    assert!(text.contains(" 200  unexplained"), "{text}");
    assert_eq!(verified.status.code(), Some(7));

    // The application repeats one of the lost transactions.
    sql(&scene, &events(11, 11)).await;
    lists(&scene, "UNEXPLAINED", &ids(12..=210)).await;
    operate(&scene, "reconciliation acknowledge --kind UNEXPLAINED");
    describes(&scene, None).await;
    scene.run(&VERIFY);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_lost_transactions_in_the_old_topic_after_a_move_and_a_restore() {
    let scene = scene().await;
    let publish = async |first, last| {
        sql(&scene, &events(first, last)).await;
        let serving = scene.serve_fast();
        balances(&scene, 1).await;
        rows(&scene, "outbox_account WHERE incarnation IS NOT NULL", 1).await;
        assert_eq!(serving.stop().await, Some(0));
    };
    publish(1, 2).await;
    let backup = Snapshot::take(&scene.topic).await;
    publish(3, 5).await;
    let topic = format!("{}.new", scene.topic);
    scene.create_topic(&topic, 1).await;
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    scene.edit(&setting(&scene.topic), &setting(&topic));
    scene.run(&["contracts", "publish"]);
    publish(6, 6).await;

    backup.restore().await;
    scene.run(&["contracts", "publish"]);
    let _serving = scene.serve_fast();
    lists(&scene, "UNEXPLAINED", &ids(3..=6)).await;
    describes(&scene, Some("UNEXPLAINED_RECORDS")).await;
    let topics: Vec<_> = list(&scene, &[])
        .iter()
        .map(|one| one["topic"] == topic)
        .collect();
    assert_eq!(topics, [false, false, false, true]);
    operate(&scene, "reconciliation acknowledge");
    balances(&scene, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_restores_the_events_of_a_recreated_topic() {
    let scene = scene().await;
    // More than one page of the list.
    sql(&scene, &events(1, 1_100)).await;
    let _serving = scene.serve_fast();
    balances(&scene, 1).await;
    rows(&scene, "outbox_account WHERE incarnation = 1", 1).await;
    recreate(&scene, 1).await;
    rows(
        &scene,
        "outbox_discrepancy WHERE kind = 'NOT_IN_TOPIC'",
        1_100,
    )
    .await;
    let listed = list(&scene, &["--limit", "2000"]);
    let listed = listed
        .iter()
        .map(|one| one["eventId"].as_str().unwrap().to_owned());
    assert!(listed.eq((1..=1_100).map(|number| format!("e-{number}"))));

    // A mirror brings one record back.
    let first = "SELECT unnest(ARRAY[partition_key_text, convert_from(envelope_bytes, 'UTF8') COLLATE \"C\"]) \
                   FROM countersign.outbox_event WHERE event_id = 'e-1'";
    let first = texts(&scene, first).await;
    let mut config = ClientConfig::new();
    let mirror: BaseProducer = config
        .set("bootstrap.servers", &scene.brokers)
        .create()
        .unwrap();
    mirror
        .send(
            BaseRecord::to(&scene.topic)
                .key(&first[0])
                .payload(&first[1]),
        )
        .unwrap();
    mirror.flush(LIMIT).unwrap();
    assert_eq!(scene.output(&VERIFY).status.code(), Some(7));
    rows(&scene, "outbox_discrepancy", 1_099).await;

    operate(&scene, "reconciliation repair");
    balances(&scene, 1).await;
    assert!(scene.run(&VERIFY).contains(" 1100  found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_waits_for_another_producers_transaction() {
    let scene = scene().await;
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &scene.brokers)
        .set("transactional.id", &scene.topic);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(LIMIT).unwrap();
    producer.begin_transaction().unwrap();
    producer
        .send(BaseRecord::to(&scene.topic).key("other").payload("{}"))
        .unwrap();
    producer.flush(LIMIT).unwrap();
    sql(&scene, &events(1, 3)).await;
    let _serving = scene.serve();
    rows(&scene, "outbox_waiting", 0).await;

    let mut verify = scene.command(&VERIFY);
    let verify = verify
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let explained = "EXISTS (SELECT FROM countersign.outbox_verification WHERE state = 'DONE' OR error LIKE '%open transaction%')";
    wait_for(&scene, explained).await;
    producer.commit_transaction(LIMIT).unwrap();
    let verified = verify.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&verified.stdout);
    assert!(
        verified.status.success() && text.contains(" 3  found"),
        "{verified:?}"
    );
}

mod soak {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reports_and_restores_the_events_that_a_restored_broker_lacks() {
        let mut broker = Server::start("kafka", &[]);
        let scene = Scene::on(testkit::postgres::server(), broker.url().await).await;
        recreate(&scene, 1).await;
        scene.prepare();
        let _serving = scene.serve_fast();
        rows(&scene, "outbox_topic", 1).await;
        sql(&scene, &events(1, 10)).await;
        balances(&scene, 1).await;
        let backup = broker.copy().await;
        sql(&scene, &events(11, 20)).await;
        balances(&scene, 1).await;

        broker.kill().await;
        let data = broker.folder().join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(backup.join("data"), data).unwrap();
        broker.start_again().await;
        sql(&scene, &events(21, 50)).await;
        lists(&scene, "NOT_IN_TOPIC", &ids(11..=20)).await;
        describes(&scene, Some("EVENTS_MISSING")).await;

        operate(&scene, "reconciliation repair");
        balances(&scene, 1).await;
        let verified = scene.run(&VERIFY);
        assert!(verified.contains(" 50  found"), "{verified}");
    }
}
