//! An operator pauses a webhook subscription or a Rust consumer.

use super::failing::reports;
use crate::history::verify::use_least_privilege;
use crate::inbox::rust_consumer::{Revenue, configuration};
use crate::inbox::topics::fixture::{Billing, REASON, audited, grow, listed, operate, rows, texts};
use crate::receiver::{Receiver, append};
use crate::scene::Scene;
use crate::status::shows;
use crate::wire::{assert_fails, sql, wait_for};
use serde_json::json;
use std::time::Duration;

pub(super) fn assert_rejected(scene: &Scene, command: &str, expected: &str) {
    assert_fails(
        scene,
        &Vec::from_iter(command.split(' ').chain(REASON)),
        expected,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn finishes_its_requests_and_stays_paused_across_a_restart() {
    let (scene, receiver) = (Scene::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&scene).await;
    receiver.subscribe(&scene, "billing", "timeout = '60s'");
    let serving = scene.serve_fast();
    listed(&scene, json!({"state": "ACTIVE"})).await;
    assert_rejected(&scene, "subscriptions pause biling", "No subscription");
    assert_rejected(&scene, "subscriptions unpause billing", "is not paused");
    receiver.stalled.send_replace(true);
    append(&scene, "order", 1, 1).await;
    receiver.accepts(1).await;
    operate(&scene, "subscriptions pause billing");
    assert_rejected(&scene, "subscriptions pause billing", "paused already");
    wait_for(&scene, "(SELECT min(reported_at) FROM countersign.inbox_partition) > (SELECT paused_at FROM countersign.inbox_pause)").await;
    listed(&scene, json!({"state": "PAUSE_PENDING"})).await;
    receiver.stalled.send_replace(false);
    listed(&scene, json!({"state": "PAUSED", "lag": 0})).await;

    assert_eq!(serving.stop().await, Some(0));
    scene.edit("'60s'", "'1s'");
    append(&scene, "order", 12, 3).await;
    let _serving = scene.serve_with(
        "countersign.toml",
        &[
            Scene::SHORT_INTERVALS,
            ("COUNTERSIGN_TEST_STALL_LIMIT_MS", "3000"),
        ],
    );
    listed(&scene, json!({"state": "PAUSED", "lag": 12})).await;
    operate(
        &scene,
        &format!("replay count billing --topic {} --key again", scene.topic),
    );
    rows(&scene, "inbox_replay WHERE matched = 13", 1).await;
    operate(&scene, "replay begin again");
    // Longer than a partition may go without progress.
    testkit::wait::pass(Duration::from_secs(6)).await;
    reports(&scene, &["SUBSCRIPTION_PAUSED"]).await;
    scene.kafka().grow(7).await;
    assert_fails(&scene, &["contracts", "publish"], "are paused: billing");
    rows(&scene, "outbox_destination WHERE partitions = 6", 1).await;
    assert_eq!(receiver.requests().len(), 1);
    operate(&scene, "replay cancel again");

    operate(&scene, "subscriptions unpause billing");
    scene.run(&["contracts", "publish"]);
    receiver.accepts(13).await;
    receiver.assert_each_once_in_order();
    for action in ["pause_subscription", "unpause_subscription"] {
        assert_eq!(audited(&scene, action).await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pauses_a_rust_consumer_and_warns_of_retention() {
    let scene = Scene::ready().await;
    let _serving = scene.serve_fast();
    let revenue = Revenue::start(&scene, configuration(&scene));
    revenue.owns_every_partition().await;
    operate(&scene, "subscriptions pause revenue");
    listed(&scene, json!({"state": "PAUSED"})).await;
    scene.append(0..5).await;
    listed(&scene, json!({"state": "PAUSED", "lag": 5})).await;
    revenue.owns_every_partition().await;
    assert_eq!(revenue.status.progress().applied, 0);
    reports(&scene, &["SUBSCRIPTION_PAUSED"]).await;
    revenue.stop().await;

    // The position is now at the start of a log that a size limit may have shortened. A new session checks at once.
    scene
        .kafka()
        .configure(&[("retention.bytes", "10000000000")])
        .await;
    operate(&scene, "subscriptions unpause revenue");
    let revenue = Revenue::start(&scene, configuration(&scene));
    revenue.applies(5).await;
    revenue.stop().await;
    operate(&scene, "subscriptions pause revenue");
    let read =
        "SELECT partition, next_offset FROM countersign.inbox_partition WHERE next_offset > 0";
    let (partition, next): (i32, i64) = sqlx::query_as(read)
        .fetch_one(&mut scene.connect().await)
        .await
        .unwrap();
    scene.append((0..5).chain(0..5)).await;
    scene.records(15).await;
    scene.kafka().delete_before(partition, next).await;
    let revenue = Revenue::start(&scene, configuration(&scene));
    rows(
        &scene,
        "inbox_incident WHERE code = 'PAUSE_NEARS_RETENTION'",
        1,
    )
    .await;
    revenue.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_when_unread_records_are_half_as_old_as_the_retention() {
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
    let scene = Scene::ready().await;
    scene
        .kafka()
        .configure(&[("retention.ms", "604800000")])
        .await;
    let revenue = Revenue::start(&scene, configuration(&scene));
    listed(&scene, json!({"state": "ACTIVE"})).await;
    rows(&scene, "inbox_partition WHERE next_offset = 0", 6).await;
    revenue.stop().await;
    operate(&scene, "subscriptions pause revenue");
    let producer: BaseProducer = rdkafka::ClientConfig::new()
        .set("bootstrap.servers", &scene.brokers)
        .create()
        .unwrap();
    for (partition, days) in [(1, 3), (2, 4)] {
        let at = std::time::UNIX_EPOCH
            .elapsed()
            .unwrap()
            .as_secs()
            .cast_signed()
            - days * 86_400;
        let record = BaseRecord::<(), _>::to(&scene.topic)
            .payload("{}")
            .partition(partition)
            .timestamp(at * 1_000);
        producer.send(record).unwrap();
    }
    producer.flush(Duration::from_secs(30)).unwrap();
    let revenue = Revenue::start(&scene, configuration(&scene));
    let status = shows(
        &scene,
        &["DOWN", "PAUSE_NEARS_RETENTION", "SUBSCRIPTION_PAUSED"],
    )
    .await;
    assert!(
        status.to_string().contains("in partition 2 and 0 others"),
        "{status}"
    );
    revenue.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_of_a_handover_and_explains_a_full_account() {
    let scene = Scene::ready().await;
    let billing = Billing::subscribe(&scene, "").await;
    let serving = scene.serve_fast();
    scene.append(0..1).await;
    billing.receives(1).await;
    rows(&scene, "outbox_account WHERE consumer_id = 'billing'", 1).await;
    serving.stop().await;
    sql(&scene, "UPDATE countersign.outbox_event SET created_at = now() - interval '1 hour';
                 UPDATE countersign.outbox_account SET checked_below = 0, in_transit = array_fill(1, '{10000}') WHERE consumer_id = 'billing'").await;
    let stalls = async || {
        texts(
            &scene,
            "SELECT stall FROM countersign.reconciliation_status() WHERE stall IS NOT NULL",
        )
        .await
    };
    assert_eq!(stalls().await, ["FULL"]);

    grow(&scene, 7).await;
    let printed = operate(&scene, "subscriptions pause billing");
    assert!(
        printed.contains("shop-events may publish nothing"),
        "{printed}"
    );
    assert!(stalls().await.is_empty());
    sql(&scene, "UPDATE countersign.inbox_pause SET paused_at = now() - interval '2 hours', resumed_at = now() - interval '20 minutes'").await;
    assert!(stalls().await.is_empty(), "it is catching up");
    sql(
        &scene,
        "UPDATE countersign.outbox_account SET advanced_at = now() - interval '11 minutes'",
    )
    .await;
    assert_eq!(stalls().await, ["FULL"]);
}
