//! A consumer loses no event when its database is restored from a backup or fails over.
//!
//! Before it commits an offset to Kafka, it saves that offset in the database as its *checkpoint*.
//! It marks its own commits with a *stamp* in their metadata. If a restore leaves the checkpoint
//! behind its own commit, it rewinds. It honours a commit from Kafka's tools or an earlier release.
//!
//! The event `a-N` has offset N - 1. A *held* record has failed, and waits for an operator.
//! `fixture.topic` also names the test's database and its consumer group. `fixture.count()` is the
//! number of applied events, and `mark_bad` makes the handler fail for one event.

use crate::fixture::{
    ConsumerFixture, OrderPlaced, PARTITIONS, RunningConsumer, eventually, record_effect,
};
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

/// The commit metadata that Kafka's tools write.
const NO_STAMP: &str = "";

/// Sends events of the aggregate `a`, which share a partition.
fn send(fixture: &ConsumerFixture, sequences: RangeInclusive<u32>) {
    sequences.for_each(|sequence| fixture.order("a", sequence));
    fixture.flush();
}

/// Starts a consumer and waits until it has applied and committed `events` events in all.
async fn consume(fixture: &ConsumerFixture, events: i64) -> RunningConsumer {
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(events).await;
    fixture.await_caught_up().await;
    consumer
}

/// The partition of the aggregate `a`.
async fn partition(fixture: &ConsumerFixture) -> i32 {
    let offsets = fixture.committed_and_end_offsets().await;
    let (partition, _) = offsets.into_iter().find(|(_, (_, end))| *end > 0).unwrap();
    partition
}

/// A client that uses the group's offsets without joining it, as Kafka's tools do.
fn external_client(fixture: &ConsumerFixture) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &fixture.brokers);
    config.set("group.id", &fixture.topic).create().unwrap()
}

/// One offset in the partition of the aggregate `a`.
async fn offset_list(fixture: &ConsumerFixture, offset: i64, metadata: &str) -> TopicPartitionList {
    let (partition, mut list) = (partition(fixture).await, TopicPartitionList::new());
    let mut entry = list.add_partition(&fixture.topic, partition);
    entry.set_offset(Offset::Offset(offset)).unwrap();
    entry.set_metadata(metadata);
    list
}

/// Commits from outside the group.
async fn commit_externally(fixture: &ConsumerFixture, offset: i64, metadata: &str) {
    let client = external_client(fixture);
    let list = offset_list(fixture, offset, metadata).await;
    eventually("the commit", async || client.commit(&list, CommitMode::Sync).ok()).await;
}

async fn query_strings(fixture: &ConsumerFixture, query: &str) -> Vec<String> {
    let query = sqlx::query_scalar(AssertSqlSafe(query));
    query.fetch_all(&fixture.pool).await.unwrap()
}

/// The pair `[checkpoint, committed offset]` of each audit row of an action.
async fn audited_offsets(fixture: &ConsumerFixture, action: &str) -> Value {
    let query = format!(
        "SELECT details FROM countersign.outbox_audit WHERE act = '{action}' ORDER BY number"
    );
    let offsets = |details: String| {
        let details: Value = serde_json::from_str(&details).unwrap();
        json!([details["checkpoint"], details["committed"]])
    };
    query_strings(fixture, &query).await.into_iter().map(offsets).collect()
}

/// Applies 9 events, takes a backup with 20 unread, applies those, stops, and restores the backup.
async fn restore_with_unread_events(fixture: &ConsumerFixture) {
    send(fixture, 1..=9);
    consume(fixture, 9).await.stop().await;
    send(fixture, 10..=29);
    let backup = Snapshot::take(&fixture.topic).await;
    consume(fixture, 29).await.stop().await;
    backup.restore().await;
    assert_eq!(fixture.count().await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewinds_to_the_checkpoint_after_a_restore() {
    let fixture = ConsumerFixture::new().await;
    restore_with_unread_events(&fixture).await;
    consume(&fixture, 29).await.stop().await;
    fixture.assert_order().await;
    assert_eq!(audited_offsets(&fixture, "offset_rewound").await, json!([[9, 29]]));
}

/// The control for the previous test: without the rewind, events 10 to 29 are lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loses_the_events_when_the_rule_is_disabled_in_sql() {
    let fixture = ConsumerFixture::new().await;
    restore_with_unread_events(&fixture).await;
    // This SQL function decides whether the consumer rewinds.
    let disable = "CREATE OR REPLACE FUNCTION countersign.inbox_lost_progress(checkpoint bigint, passed bigint, epoch text)
                   RETURNS boolean LANGUAGE sql AS 'SELECT false'";
    fixture.pool.execute(disable).await.unwrap();
    send(&fixture, 30..=30);
    consume(&fixture, 10).await.stop().await;
    assert_eq!(fixture.effects().await[8..], ["a-9", "a-30"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_when_retention_has_passed_the_restored_checkpoint() {
    let fixture = ConsumerFixture::new().await;
    restore_with_unread_events(&fixture).await;

    // The restored checkpoint is 9, and the log now starts at 15.
    let log_start = offset_list(&fixture, 15, NO_STAMP).await;
    fixture.kafka().delete_records(&log_start).await;
    let consumer = fixture.consume(fixture.configuration());
    consumer.await_problem("the log no longer contains the next offset").await;
    assert_eq!(fixture.count().await, 9);
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_from_the_start_when_the_backup_predates_the_subscription() {
    let fixture = ConsumerFixture::new().await;
    let backup = Snapshot::take(&fixture.topic).await;
    send(&fixture, 1..=5);
    consume(&fixture, 5).await.stop().await;
    backup.restore().await;
    consume(&fixture, 5).await.stop().await;
    assert_eq!(audited_offsets(&fixture, "offset_rewound").await, json!([[null, 5]]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_order_and_holds_through_a_failover_under_a_running_consumer() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("b-1").await;
    send(&fixture, 1..=3);

    let consumer = consume(&fixture, 3).await;
    let standby = Snapshot::take(&fixture.topic).await;
    fixture.order("b", 1);
    send(&fixture, 4..=6);
    fixture.await_holds(1).await;
    fixture.await_applied(6).await;
    fixture.await_caught_up().await;

    standby.restore().await;
    // These are fetched before the consumer has noticed, and must not overtake the lost ones.
    fixture.order("b", 2);
    send(&fixture, 7..=9);
    fixture.await_applied(9).await;

    // `b-1` is held again. Its retry adds `b-1` and `b-2` to the nine events of `a`.
    let holds = fixture.await_holds(1).await;
    fixture.clear_bad().await;
    fixture.resume(&holds[0], Resume::Retry).await;
    fixture.await_applied(11).await;
    fixture.assert_order().await;
    let rewound = audited_offsets(&fixture, "offset_rewound").await;
    assert!(!rewound.as_array().unwrap().is_empty());

    consumer.stop().await;
}

/// A slow record keeps the checkpoint in place, so the standby's checkpoint equals the member's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notices_a_failover_that_loses_only_work_beyond_the_checkpoint() {
    let mut fixture = ConsumerFixture::new().await;
    // With one partition, the slow record precedes all others.
    let database = fixture.topic.clone();
    fixture.topic = format!("{database}.single");
    fixture.create_topic(&fixture.topic, 1).await;

    let (open, gate) = watch::channel(false);
    let consumer = Consumer::new("notes", &fixture.pool)
        .on(move |tx, order: Received<OrderPlaced>| {
            let mut gate = gate.clone();
            async move {
                if order.event.event_id.as_str() == "slow-1" {
                    gate.wait_for(|open| *open).await?;
                }
                record_effect(tx, order).await
            }
        })
        .by_key(Policy::default())
        .subscribe(fixture.configuration())
        .unwrap();
    let status = consumer.status();

    let checks = async {
        eventually("the assignment", async || status.partitions().pop()).await;
        let standby = Snapshot::take(&database).await;
        fixture.order("slow", 1);
        send(&fixture, 1..=5);
        fixture.await_applied(5).await;

        // The failover loses those five effects, so the consumer must apply them again.
        standby.restore().await;
        open.send_replace(true);
        fixture.await_applied(6).await;
    };
    consumer.run(checks).await.unwrap();
    fixture.assert_order().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn honours_an_earlier_releases_commit_and_writes_stamps_that_it_can_parse() {
    let fixture = ConsumerFixture::new().await;
    send(&fixture, 1..=5);
    // An earlier release's stamp has revision 0, and neither a topic id nor a cluster id.
    commit_externally(&fixture, 3, "countersign:0::").await;
    consume(&fixture, 2).await.stop().await;
    assert_eq!(fixture.effects().await, ["a-4", "a-5"]);
    assert_eq!(audited_offsets(&fixture, "offset_rewound").await, json!([]));
    assert_eq!(audited_offsets(&fixture, "offset_skipped").await, json!([]));

    // The consumer's own commit has the same form of stamp, with the topic id filled in.
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&fixture.topic, 0, PARTITIONS - 1);
    let partition = partition(&fixture).await;
    let committed = external_client(&fixture).committed_offsets(all, LIMIT).unwrap();
    let entry = committed.find_partition(&fixture.topic, partition).unwrap();
    let stamp = OffsetStamp::parse(entry.metadata()).unwrap();
    assert!(stamp.revision == 0 && stamp.identity.topic_id.is_some(), "{stamp}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn honours_an_unstamped_commit_and_lists_the_range_that_it_skips() {
    let fixture = ConsumerFixture::new().await;
    let ranges = "SELECT begin_offset || '..' || end_offset FROM countersign.inbox_skipped_range";
    send(&fixture, 1..=2);
    consume(&fixture, 2).await.stop().await;
    send(&fixture, 3..=10);

    // Moving the offset from 2 to 8 skips six records, so only `a-9` and `a-10` are applied.
    commit_externally(&fixture, 8, NO_STAMP).await;
    consume(&fixture, 4).await.stop().await;
    assert_eq!(audited_offsets(&fixture, "offset_skipped").await, json!([[2, 8]]));
    assert_eq!(query_strings(&fixture, ranges).await, ["2..8"]);

    // Moving it back to 5 applies three of the six, and shortens the skipped range.
    commit_externally(&fixture, 5, NO_STAMP).await;
    consume(&fixture, 7).await.stop().await;
    assert_eq!(query_strings(&fixture, ranges).await, ["2..5"]);
    assert_eq!(audited_offsets(&fixture, "offset_rewound").await, json!([]));
}
