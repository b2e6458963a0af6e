//! A deletion that a topic's settings explained stays explained after they change.

use super::verdicts::{VERIFY, age, delete_before, deliver};
use super::{events, ids, lists, scene};
use crate::inbox::topics::fixture::{recreate, texts};
use crate::scene::Scene;
use crate::wire::{alter_topic, configure, sql};
use serde_json::json;
use testkit::kafka::gateway::{DESCRIBE_CONFIGS, Gateway, replace};
use testkit::service::jetstream::StreamScene;

const MONTH: [(&str, &str); 1] = [("retention.ms", "2592000000")];

#[track_caller]
fn assert_verifies(scene: &Scene, counts: &[&str]) {
    let report = String::from_utf8(scene.output(&VERIFY).stdout).unwrap();
    assert!(
        counts.iter().all(|count| report.contains(count)),
        "{report}"
    );
}

async fn assert_no_verification(scene: &Scene) {
    let reports = texts(
        scene,
        "SELECT report_id FROM countersign.outbox_verification",
    );
    assert_eq!(reports.await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_retention_applies_only_to_later_deletions() {
    let scene = scene().await;
    deliver(&scene, &events(1, 30)).await;
    age(&scene, "8 days").await;
    // No check runs between the deletion and the change.
    delete_before(&scene, 25).await;
    alter_topic(&scene, &MONTH).await;
    assert_verifies(
        &scene,
        &[" 5  found", " 25  deleted by the topic's retention"],
    );
    sql(&scene, "DELETE FROM countersign.outbox_verification").await;
    deliver(&scene, &events(31, 32)).await;
    assert_no_verification(&scene).await;

    delete_before(&scene, 28).await;
    let serving = scene.serve_fast();
    lists(&scene, "NOT_IN_TOPIC", &ids(26..=28)).await;
    drop(serving);
    recreate(&scene, 1).await;
    alter_topic(&scene, &MONTH).await;
    assert_verifies(
        &scene,
        &[" 7  missing", " 25  deleted by the topic's retention"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_retention_explains_expired_records_and_no_others() {
    let scene = scene().await;
    let gateway = Gateway::to(&scene.brokers).await;
    gateway.edit(|key, response| {
        if key == DESCRIBE_CONFIGS {
            replace(response, b"retention.ms", b"retention.xx");
        }
    });
    scene.edit(&scene.brokers, &gateway.address.to_string());
    configure(&scene, "declared.retention.ms = 604800000");
    deliver(&scene, &events(1, 10)).await;
    age(&scene, "8 days").await;
    delete_before(&scene, 10).await;
    deliver(&scene, &events(11, 15)).await;
    assert_no_verification(&scene).await;
    assert_verifies(
        &scene,
        &[" 5  found", " 10  deleted by the topic's retention"],
    );

    delete_before(&scene, 12).await;
    let _serving = scene.serve_fast();
    lists(&scene, "NOT_IN_TOPIC", &ids(11..=12)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cleanup_policy_is_accepted_and_explains_no_deletion() {
    let scene = scene().await;
    alter_topic(&scene, &[("cleanup.policy", ""), ("retention.ms", "1000")]).await;
    let preflight = scene.run(&["preflight"]);
    assert!(!preflight.contains("retention.ms"), "{preflight}");
    sql(&scene, &events(1, 5)).await;
    let serving = scene.serve_fast();
    super::balances(&scene, 1).await;
    drop(serving);
    age(&scene, "8 days").await;
    // Kafka deletes records on request only under a policy with `delete`.
    alter_topic(&scene, &[]).await;
    delete_before(&scene, 2).await;
    alter_topic(&scene, &[("cleanup.policy", ""), ("retention.ms", "1000")]).await;
    assert_verifies(&scene, &[" 3  found", " 2  missing"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_size_limit_and_former_compaction_explain_their_deletions() {
    let scene = scene().await;
    configure(&scene, "compaction = \"allowed\"");
    let policy = ("cleanup.policy", "compact,delete");
    alter_topic(&scene, &[policy, ("retention.bytes", "2147483648")]).await;
    // e-9 and e-10 share a key.
    deliver(
        &scene,
        &events(1, 10).replace("'order-' || n", "'order-' || least(n, 9)"),
    )
    .await;
    delete_before(&scene, 4).await;
    // Like compaction, this leaves an event without a record in the middle of the log.
    let compact = "UPDATE countersign.outbox_event SET event_id = 'x', envelope_sha256 = sha256('') WHERE event_id = 'e-9'";
    sql(&scene, compact).await;
    alter_topic(
        &scene,
        &[("cleanup.policy", "delete"), ("retention.bytes", "-1")],
    )
    .await;
    deliver(&scene, &events(11, 12)).await;
    assert_no_verification(&scene).await;
    assert_verifies(
        &scene,
        &[
            " 7  found",
            " 4  deleted by the topic's retention",
            " 1  deleted by the topic's compaction",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_streams_former_limits_explain_their_deletions_but_no_purge() {
    let shop = StreamScene::ready(1).await;
    let (scene, day) = (&shop.scene, 86_400_000_000_000_i64);
    shop.stream().update(json!({ "max_age": 7 * day }));
    deliver(scene, &events(1, 5)).await;
    age(scene, "8 days").await;
    shop.stream().call("PURGE", json!({}));
    shop.stream()
        .update(json!({ "max_age": 30 * day, "max_msgs": 10 }));
    assert_verifies(scene, &[" 5  deleted by the topic's retention"]);
    deliver(scene, &events(6, 20)).await;
    shop.stream().update(json!({ "max_msgs": 20 }));
    deliver(scene, &events(21, 22)).await;
    assert_verifies(
        scene,
        &[" 12  found", " 10  deleted by the topic's retention"],
    );

    shop.stream().call("PURGE", json!({ "keep": 2 }));
    let _serving = scene.serve_fast();
    lists(scene, "NOT_IN_TOPIC", &ids(11..=20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_from_before_the_upgrade_is_unknown() {
    let scene = scene().await;
    deliver(&scene, &events(1, 10)).await;
    delete_before(&scene, 4).await;
    let downgrade = "DROP TABLE IF EXISTS countersign.outbox_cleanup_rule; \
                     DELETE FROM countersign.migration WHERE description LIKE 'cleanup_rules'";
    sql(&scene, downgrade).await;
    scene.run(&["migrate", "--database", "secret://env/DATABASE_URL"]);
    assert_verifies(&scene, &[" 6  found", " 4  unknown"]);
    delete_before(&scene, 6).await;
    assert_verifies(&scene, &[" 2  missing", " 4  unknown"]);
}
