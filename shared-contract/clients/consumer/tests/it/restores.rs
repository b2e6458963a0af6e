//! Kafka's committed offsets against the database's checkpoints: restores, failovers, upgrades and Kafka's tools.

use crate::scene::{OrderPlaced, PARTITIONS, Running, Scene, eventually, note};
use countersign_consumer::{Consumer, Policy, Received};
use domain_core::inbox::Resume;
use domain_core::topic::OffsetStamp;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Executor as _};
use std::ops::RangeInclusive;
use testkit::snapshot::Snapshot;
use testkit::wait::LIMIT;
use tokio::sync::watch;

/// Sends events of the aggregate `a`, which share a partition.
fn send(scene: &Scene, sequences: RangeInclusive<u32>) {
    sequences.for_each(|sequence| scene.order("a", sequence));
    scene.flush();
}

/// Starts a consumer and waits until it has applied and committed `events` events in all.
async fn consume(scene: &Scene, events: i64) -> Running {
    let consumer = scene.consume(scene.configuration());
    scene.applied(events).await;
    scene.caught_up().await;
    consumer
}

/// The partition of the aggregate `a`.
async fn partition(scene: &Scene) -> i32 {
    let lag = scene.lag().await;
    *lag.iter().find(|(_, (_, end))| *end > 0).unwrap().0
}

fn tool(scene: &Scene) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &scene.brokers);
    config.set("group.id", &scene.topic).create().unwrap()
}

async fn offset_list(scene: &Scene, offset: i64, metadata: &str) -> TopicPartitionList {
    let (partition, mut list) = (partition(scene).await, TopicPartitionList::new());
    let mut entry = list.add_partition(&scene.topic, partition);
    entry.set_offset(Offset::Offset(offset)).unwrap();
    entry.set_metadata(metadata);
    list
}

/// Commits from outside the group.
async fn commit(scene: &Scene, offset: i64, metadata: &str) {
    let (tool, list) = (tool(scene), offset_list(scene, offset, metadata).await);
    eventually("the commit", async || {
        tool.commit(&list, CommitMode::Sync).ok()
    })
    .await;
}

async fn texts(scene: &Scene, query: &str) -> Vec<String> {
    let query = sqlx::query_scalar(AssertSqlSafe(query));
    query.fetch_all(&scene.pool).await.unwrap()
}

/// The checkpoint and the committed offset of each audit row of an action.
async fn audited(scene: &Scene, action: &str) -> Value {
    let query = format!(
        "SELECT details FROM countersign.outbox_audit WHERE act = '{action}' ORDER BY number"
    );
    let offsets = |details: String| {
        let details: Value = serde_json::from_str(&details).unwrap();
        json!([details["checkpoint"], details["committed"]])
    };
    texts(scene, &query)
        .await
        .into_iter()
        .map(offsets)
        .collect()
}

/// Applies 9 events, takes a backup with 20 unread, applies those, stops, and restores the backup.
async fn restore_with_unread_events(scene: &Scene) {
    send(scene, 1..=9);
    consume(scene, 9).await.stop().await;
    send(scene, 10..=29);
    let backup = Snapshot::take(&scene.topic).await;
    consume(scene, 29).await.stop().await;
    backup.restore().await;
    assert_eq!(scene.count().await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewinds_to_the_checkpoint_after_a_restore() {
    let scene = Scene::new().await;
    restore_with_unread_events(&scene).await;
    consume(&scene, 29).await.stop().await;
    scene.assert_order().await;
    assert_eq!(audited(&scene, "offset_rewound").await, json!([[9, 29]]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loses_the_events_when_the_rule_is_disabled_in_sql() {
    let scene = Scene::new().await;
    restore_with_unread_events(&scene).await;
    let disable = "CREATE OR REPLACE FUNCTION countersign.inbox_lost_progress(checkpoint bigint, passed bigint, epoch text)
                   RETURNS boolean LANGUAGE sql AS 'SELECT false'";
    scene.pool.execute(disable).await.unwrap();
    send(&scene, 30..=30);
    consume(&scene, 10).await.stop().await;
    assert_eq!(scene.effects().await[8..], ["a-9", "a-30"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_when_retention_has_passed_the_restored_checkpoint() {
    let scene = Scene::new().await;
    restore_with_unread_events(&scene).await;
    let gone = offset_list(&scene, 15, "").await;
    scene.kafka().delete_records(&gone).await;
    let consumer = scene.consume(scene.configuration());
    consumer
        .says("the log no longer contains the next offset")
        .await;
    assert_eq!(scene.count().await, 9);
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_from_the_start_when_the_backup_predates_the_subscription() {
    let scene = Scene::new().await;
    let backup = Snapshot::take(&scene.topic).await;
    send(&scene, 1..=5);
    consume(&scene, 5).await.stop().await;
    backup.restore().await;
    consume(&scene, 5).await.stop().await;
    assert_eq!(audited(&scene, "offset_rewound").await, json!([[null, 5]]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_order_and_holds_through_a_failover_under_a_running_consumer() {
    let scene = Scene::new().await;
    scene.mark_bad("b-1").await;
    send(&scene, 1..=3);
    let consumer = consume(&scene, 3).await;
    let standby = Snapshot::take(&scene.topic).await;
    scene.order("b", 1);
    send(&scene, 4..=6);
    scene.held(1).await;
    scene.applied(6).await;
    scene.caught_up().await;

    standby.restore().await;
    // These are fetched before the consumer has noticed, and must not overtake the lost ones.
    scene.order("b", 2);
    send(&scene, 7..=9);
    scene.applied(9).await;
    let holds = scene.held(1).await;
    scene.mend().await;
    scene.resume(&holds[0], Resume::Retry).await;
    scene.applied(11).await;
    scene.assert_order().await;
    let rewound = audited(&scene, "offset_rewound").await;
    assert!(!rewound.as_array().unwrap().is_empty());
    consumer.stop().await;
}

/// A slow record keeps the checkpoint in place, so the standby's checkpoint equals the member's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notices_a_failover_that_loses_only_work_beyond_the_checkpoint() {
    let mut scene = Scene::new().await;
    // With one partition, the slow record precedes all others.
    let database = scene.topic.clone();
    scene.topic = format!("{database}.single");
    scene.create_topic(&scene.topic, 1).await;
    let (open, gate) = watch::channel(false);
    let consumer = Consumer::new("notes", &scene.pool)
        .on(move |tx, order: Received<OrderPlaced>| {
            let mut gate = gate.clone();
            async move {
                if order.event.event_id.as_str() == "slow-1" {
                    gate.wait_for(|open| *open).await?;
                }
                note(tx, order).await
            }
        })
        .by_key(Policy::default())
        .subscribe(scene.configuration())
        .unwrap();
    let status = consumer.status();
    let checks = async {
        eventually("the assignment", async || status.partitions().pop()).await;
        let standby = Snapshot::take(&database).await;
        scene.order("slow", 1);
        send(&scene, 1..=5);
        scene.applied(5).await;
        standby.restore().await;
        open.send_replace(true);
        scene.applied(6).await;
    };
    consumer.run(checks).await.unwrap();
    scene.assert_order().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn honours_an_earlier_releases_commit_and_writes_stamps_that_it_can_parse() {
    let scene = Scene::new().await;
    send(&scene, 1..=5);
    commit(&scene, 3, "countersign:0::").await;
    consume(&scene, 2).await.stop().await;
    assert_eq!(scene.effects().await, ["a-4", "a-5"]);
    assert_eq!(audited(&scene, "offset_rewound").await, json!([]));
    assert_eq!(audited(&scene, "offset_skipped").await, json!([]));

    let mut all = TopicPartitionList::new();
    all.add_partition_range(&scene.topic, 0, PARTITIONS - 1);
    let partition = partition(&scene).await;
    let committed = tool(&scene).committed_offsets(all, LIMIT).unwrap();
    let entry = committed.find_partition(&scene.topic, partition).unwrap();
    let stamp = OffsetStamp::parse(entry.metadata()).unwrap();
    assert!(
        stamp.revision == 0 && stamp.identity.topic_id.is_some(),
        "{stamp}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn honours_an_unstamped_commit_and_lists_the_range_that_it_skips() {
    let scene = Scene::new().await;
    let ranges = "SELECT begin_offset || '..' || end_offset FROM countersign.inbox_skipped_range";
    send(&scene, 1..=2);
    consume(&scene, 2).await.stop().await;
    send(&scene, 3..=10);
    commit(&scene, 8, "").await;
    consume(&scene, 4).await.stop().await;
    assert_eq!(audited(&scene, "offset_skipped").await, json!([[2, 8]]));
    assert_eq!(texts(&scene, ranges).await, ["2..8"]);

    commit(&scene, 5, "").await;
    consume(&scene, 7).await.stop().await;
    assert_eq!(texts(&scene, ranges).await, ["2..5"]);
    assert_eq!(audited(&scene, "offset_rewound").await, json!([]));
}
