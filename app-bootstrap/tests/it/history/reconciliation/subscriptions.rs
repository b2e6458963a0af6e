//! If a subscription's offset passes a published event that it never applied, reconciliation
//! reports the event as `NOT_CONSUMED` until it arrives.
//!
//! Reconciliation is the job that looks for lost events. The topic has one partition, so event
//! `e-N` has offset N - 1. `billing` is the subscription's webhook receiver.

use super::{
    app, append_events_sql, await_discrepancies, await_finding, await_reconciled, discrepancies,
    ids, move_topic,
};
use crate::app::{TestApp, eventually};
use crate::inbox::topics::fixture::{
    Billing, RELAY_ONLY, await_row_count, await_subscription, query_column, run_audited,
};
use crate::wire::sql;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;

fn offset_list(app: &TestApp, offset: i64) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&app.topic, 0, Offset::Offset(offset)).unwrap();
    list
}

/// Commits from outside the group, as Kafka's tools do.
pub(super) async fn move_offset(app: &TestApp, group: &str, next: i64) {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &app.brokers).set("group.id", group);
    let tool: BaseConsumer = config.create().unwrap();
    eventually("the commit", async || tool.commit(&offset_list(app, next), CommitMode::Sync).ok())
        .await;
}

/// Delivers `e-1` and `e-2`, and publishes `e-3` to `e-10` while the subscription is stopped.
pub(super) async fn fall_behind(app: &TestApp) -> Billing {
    let billing = Billing::subscribe(app, "").await;
    sql(app, &append_events_sql(1, 2)).await;
    let serving = app.serve_fast();
    await_row_count(app, "inbox_partition WHERE next_offset = 2", 1).await;
    // Wait until reconciliation knows the original topic, so that it notices a replacement.
    await_row_count(app, "outbox_account WHERE incarnation = 1", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    sql(app, &append_events_sql(3, 10)).await;
    let relay = app.serve_profile(RELAY_ONLY);
    await_row_count(app, "outbox_waiting", 0).await;
    assert_eq!(relay.stop().await, Some(0));

    billing
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_resends_records_that_were_deleted_unread() {
    let app = app().await;
    let billing = fall_behind(&app).await;
    // Delete e-1 to e-8 from partition 0. Six of them are unread.
    app.kafka().delete_before(0, 8).await;

    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "LOG_TRUNCATED"})).await;
    run_audited(&app, "subscriptions reset billing");
    await_discrepancies(&app, "NOT_CONSUMED", &ids(3..=8)).await;
    let first = discrepancies(&app, &["--subscription", "billing"]).remove(0);
    assert_eq!((&first["eventId"], &first["offset"]), (&json!("e-3"), &json!(2)));

    let repaired = run_audited(&app, "reconciliation repair --subscription billing");
    assert!(repaired.starts_with("Events queued again: 6."), "{repaired}");
    billing.receives(10).await;
    await_discrepancies(&app, "NOT_CONSUMED", &ids([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_records_that_were_deleted_before_the_subscription_followed_a_move() {
    let app = app().await;
    let _billing = fall_behind(&app).await;

    // Move the destination to a new topic, also in the profile without the subscription.
    let topic = move_topic(&app).await;
    let relay_only = app.path().join(RELAY_ONLY);
    let profile = std::fs::read_to_string(&relay_only).unwrap();
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    let profile = profile.replace(&setting(&app.topic), &setting(&topic));
    std::fs::write(relay_only, profile).unwrap();
    sql(&app, &append_events_sql(11, 13)).await;

    let relay = app.serve_profile(RELAY_ONLY);
    await_row_count(&app, "outbox_waiting", 0).await;
    assert_eq!(relay.stop().await, Some(0));

    // e-11 and e-12 are the new topic's first two records.
    app.topic_named(&topic).delete_before(0, 2).await;

    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_CONSUMED", &ids(11..=12)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_moved_offset_until_the_events_arrive_late() {
    let app = app().await;
    let billing = fall_behind(&app).await;
    let group =
        query_column(&app, "SELECT group_id FROM countersign.inbox_subscription").await.remove(0);
    // Skip e-3 to e-7.
    move_offset(&app, &group, 7).await;

    let serving = app.serve_fast();
    await_discrepancies(&app, "NOT_CONSUMED", &ids(3..=7)).await;
    await_finding(&app, Some("EVENTS_MISSING")).await;
    assert_eq!(serving.stop().await, Some(0));

    // Go back to e-3.
    move_offset(&app, &group, 2).await;
    let _serving = app.serve_fast();
    billing.receives(10).await;
    let topic_and_subscription = 2;
    await_reconciled(&app, topic_and_subscription).await;
}
