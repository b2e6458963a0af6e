//! Events that were published and never reached a subscription.

use super::{balances, describes, events, ids, list, lists, move_topic, scene};
use crate::inbox::topics::fixture::{Billing, RELAY_ONLY, listed, operate, rows, texts};
use crate::scene::{Scene, eventually};
use crate::wire::sql;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;

fn offset(scene: &Scene, offset: i64) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&scene.topic, 0, Offset::Offset(offset))
        .unwrap();
    list
}

/// Commits from outside the group, as Kafka's tools do.
pub(super) async fn move_offset(scene: &Scene, group: &str, next: i64) {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &scene.brokers)
        .set("group.id", group);
    let tool: BaseConsumer = config.create().unwrap();
    eventually("the commit", async || {
        tool.commit(&offset(scene, next), CommitMode::Sync).ok()
    })
    .await;
}

/// Delivers `e-1` and `e-2`, and publishes `e-3` to `e-10` while the subscription is stopped.
pub(super) async fn fall_behind(scene: &Scene) -> Billing {
    let billing = Billing::subscribe(scene, "").await;
    sql(scene, &events(1, 2)).await;
    let serving = scene.serve_fast();
    rows(scene, "inbox_partition WHERE next_offset = 2", 1).await;
    rows(scene, "outbox_account WHERE incarnation = 1", 1).await;
    assert_eq!(serving.stop().await, Some(0));
    sql(scene, &events(3, 10)).await;
    let relay = scene.serve_profile(RELAY_ONLY);
    rows(scene, "outbox_waiting", 0).await;
    assert_eq!(relay.stop().await, Some(0));
    billing
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_resends_records_that_were_deleted_unread() {
    let scene = scene().await;
    let billing = fall_behind(&scene).await;
    scene.kafka().delete_before(0, 8).await;
    let _serving = scene.serve_fast();
    listed(&scene, json!({"state": "LOG_TRUNCATED"})).await;
    operate(&scene, "subscriptions reset billing");
    lists(&scene, "NOT_CONSUMED", &ids(3..=8)).await;
    let first = list(&scene, &["--subscription", "billing"]).remove(0);
    assert_eq!(
        (&first["eventId"], &first["offset"]),
        (&json!("e-3"), &json!(2))
    );

    let repaired = operate(&scene, "reconciliation repair --subscription billing");
    assert!(
        repaired.starts_with("events queued again: 6;"),
        "{repaired}"
    );
    billing.receives(10).await;
    lists(&scene, "NOT_CONSUMED", &ids([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_records_that_were_deleted_before_the_subscription_followed_a_move() {
    let scene = scene().await;
    let _billing = fall_behind(&scene).await;
    let topic = move_topic(&scene).await;
    let relay_only = scene.path().join(RELAY_ONLY);
    let profile = std::fs::read_to_string(&relay_only).unwrap();
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    let profile = profile.replace(&setting(&scene.topic), &setting(&topic));
    std::fs::write(relay_only, profile).unwrap();
    sql(&scene, &events(11, 13)).await;
    let relay = scene.serve_profile(RELAY_ONLY);
    rows(&scene, "outbox_waiting", 0).await;
    assert_eq!(relay.stop().await, Some(0));
    scene.topic_named(&topic).delete_before(0, 2).await;

    let _serving = scene.serve_fast();
    lists(&scene, "NOT_CONSUMED", &ids(11..=12)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_moved_offset_until_the_events_arrive_late() {
    let scene = scene().await;
    let billing = fall_behind(&scene).await;
    let group = texts(
        &scene,
        "SELECT group_id FROM countersign.inbox_subscription",
    )
    .await
    .remove(0);
    move_offset(&scene, &group, 7).await;
    let serving = scene.serve_fast();
    lists(&scene, "NOT_CONSUMED", &ids(3..=7)).await;
    describes(&scene, Some("EVENTS_MISSING")).await;
    assert_eq!(serving.stop().await, Some(0));

    move_offset(&scene, &group, 2).await;
    let _serving = scene.serve_fast();
    billing.receives(10).await;
    balances(&scene, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missed_events_cost_the_same_with_a_larger_inbox() {
    let scene = scene().await;
    let _billing = Billing::subscribe(&scene, "").await;
    let of_tenant = events(11, 20).replace("event_id =>", "tenant_id => 'acme', event_id =>");
    sql(&scene, &format!("{}; {of_tenant}", events(1, 10))).await;
    let serving = scene.serve_fast();
    rows(&scene, "inbox_consumption", 20).await;
    rows(&scene, "outbox_acknowledgement", 20).await;
    assert_eq!(serving.stop().await, Some(0));
    let replace = "INSERT INTO countersign.outbox_topic (destination, incarnation, topic) VALUES ('shop-events', 2, 'other'); \
                   DELETE FROM countersign.inbox_consumption WHERE event_id IN ('e-1', 'e-11')";
    sql(&scene, replace).await;

    let missed = "SELECT event_id FROM countersign.inbox_missed_event ORDER BY 1";
    let mut costs = Vec::new();
    for range in ["1, 5000", "5001, 50000"] {
        let grow = format!(
            "INSERT INTO countersign.inbox_consumption SELECT 'billing', 0, 'other', 'x-' || n, sha256('') FROM generate_series({range}) AS n; \
             ANALYZE countersign.inbox_consumption"
        );
        sql(&scene, &grow).await;
        let mut reader = scene.connect().await;
        sqlx::raw_sql("SET ROLE countersign_reader")
            .execute(&mut reader)
            .await
            .unwrap();
        costs.push(testkit::postgres::buffers(&mut reader, missed).await);
    }
    assert!(costs[1] <= 2 * costs[0], "{costs:?}");
    assert_eq!(texts(&scene, missed).await, ["e-1", "e-11"]);
}
