//! A paused subscription or Rust consumer finishes its requests in flight, and then delivers
//! nothing until it is unpaused. It warns before the topic's retention can delete its unread
//! records.
//!
//! `Revenue` is a Rust consumer. The topic starts with six partitions. `append(&app, prefix, n, k)`
//! appends `n` events that cycle through `k` aggregates, named `prefix-0`, `prefix-1` and so on.
//! `app.append(0..5)` appends one event to each of the aggregates `order-0` to `order-4`.

use super::failing::await_findings;
use crate::app::TestApp;
use crate::history::verify::use_least_privilege;
use crate::inbox::rust_consumer::{Revenue, configuration};
use crate::inbox::topics::fixture::{
    Billing, REASON, audit_details, await_row_count, await_subscription, grow, query_column,
    run_audited,
};
use crate::receiver::{Receiver, append};
use crate::status::await_status_problems;
use crate::wire::{assert_fails, sql, wait_for};
use serde_json::json;
use std::time::Duration;

/// Asserts that an audited command fails with this text.
pub(super) fn assert_rejected(app: &TestApp, command: &str, expected: &str) {
    assert_fails(app, &Vec::from_iter(command.split(' ').chain(REASON)), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn finishes_its_requests_and_stays_paused_across_a_restart() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&app).await;
    receiver.subscribe(&app, "billing", "timeout = '60s'");
    let serving = app.serve_fast();
    await_subscription(&app, json!({"state": "ACTIVE"})).await;
    assert_rejected(&app, "subscriptions pause biling", "No subscription");
    assert_rejected(&app, "subscriptions unpause billing", "is not paused");

    // Pause while the receiver withholds its response to one request.
    receiver.stalled.send_replace(true);
    append(&app, "order", 1, 1).await;
    receiver.accepts(1).await;
    run_audited(&app, "subscriptions pause billing");
    assert_rejected(&app, "subscriptions pause billing", "paused already");

    // Wait until every partition has reported since the pause. The request is still in flight.
    wait_for(&app, "(SELECT min(reported_at) FROM countersign.inbox_partition) > (SELECT paused_at FROM countersign.inbox_pause)").await;
    await_subscription(&app, json!({"state": "PAUSE_PENDING"})).await;
    receiver.stalled.send_replace(false);
    await_subscription(&app, json!({"state": "PAUSED", "lag": 0})).await;

    // Restart with a short request timeout, and a stall limit of three seconds: the time without
    // progress after which a subscription is reported. Twelve new events and a replay must wait.
    assert_eq!(serving.stop().await, Some(0));
    app.edit("'60s'", "'1s'");
    append(&app, "order", 12, 3).await;

    let _serving = app.serve_with(
        "countersign.toml",
        &[TestApp::SHORT_INTERVALS, ("COUNTERSIGN_TEST_STALL_LIMIT_MS", "3000")],
    );
    await_subscription(&app, json!({"state": "PAUSED", "lag": 12})).await;
    run_audited(&app, &format!("replay count billing --topic {} --key again", app.topic));
    await_row_count(&app, "inbox_replay WHERE matched = 13", 1).await;
    run_audited(&app, "replay begin again");

    // Wait for twice the stall limit. The pause must not count as a stall, and must also hold back
    // the replay of all 13 events.
    testkit::wait::pass(Duration::from_secs(6)).await;
    await_findings(&app, &["SUBSCRIPTION_PAUSED"]).await;

    // Added partitions cannot be used while a subscription is paused.
    app.kafka().grow(7).await;
    assert_fails(&app, &["contracts", "publish", "--use-added-partitions"], "are paused: billing");

    await_row_count(&app, "outbox_destination WHERE partitions = 6", 1).await;
    assert_eq!(receiver.requests().len(), 1);
    run_audited(&app, "replay cancel again");

    run_audited(&app, "subscriptions unpause billing");
    app.run(&["contracts", "publish", "--use-added-partitions"]);
    receiver.accepts(13).await;
    receiver.assert_each_once_in_order();
    for action in ["pause_subscription", "unpause_subscription"] {
        assert_eq!(audit_details(&app, action).await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pauses_a_rust_consumer_and_warns_of_retention() {
    let app = TestApp::ready().await;
    let _serving = app.serve_fast();
    let revenue = Revenue::start(&app, configuration(&app));
    revenue.await_all_partitions().await;
    run_audited(&app, "subscriptions pause revenue");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    app.append(0..5).await;
    await_subscription(&app, json!({"state": "PAUSED", "lag": 5})).await;
    revenue.await_all_partitions().await;
    assert_eq!(revenue.status.progress().applied, 0);

    await_findings(&app, &["SUBSCRIPTION_PAUSED"]).await;
    revenue.stop().await;

    // Give the topic a size limit, and let the consumer catch up before it is paused again.
    app.kafka().configure(&[("retention.bytes", "10000000000")]).await;
    run_audited(&app, "subscriptions unpause revenue");
    let revenue = Revenue::start(&app, configuration(&app));
    revenue.await_applied(5).await;
    revenue.stop().await;
    run_audited(&app, "subscriptions pause revenue");

    // Delete a partition's records up to the consumer's offset, as the size limit might. Its unread
    // records are then the next to go, which a new consumer notices at once.
    let read =
        "SELECT partition, next_offset FROM countersign.inbox_partition WHERE next_offset > 0";
    let (partition, next): (i32, i64) =
        sqlx::query_as(read).fetch_one(&mut app.connect().await).await.unwrap();
    app.append((0..5).chain(0..5)).await;
    app.records(15).await;
    app.kafka().delete_before(partition, next).await;

    let revenue = Revenue::start(&app, configuration(&app));
    await_row_count(&app, "inbox_incident WHERE code = 'PAUSE_NEARS_RETENTION'", 1).await;
    revenue.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_when_unread_records_are_half_as_old_as_the_retention() {
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
    let app = TestApp::ready().await;
    app.kafka().configure(&[("retention.ms", "604800000")]).await;

    let revenue = Revenue::start(&app, configuration(&app));
    await_subscription(&app, json!({"state": "ACTIVE"})).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 0", 6).await;
    revenue.stop().await;
    run_audited(&app, "subscriptions pause revenue");
    let producer: BaseProducer =
        rdkafka::ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();

    // Only partition 2's record is older than half of the seven days.
    for (partition, days) in [(1, 3), (2, 4)] {
        const SECONDS_PER_DAY: i64 = 86_400;
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
        let unix_seconds = now - days * SECONDS_PER_DAY;
        let record = BaseRecord::<(), _>::to(&app.topic)
            .payload("{}")
            .partition(partition)
            .timestamp(unix_seconds * 1_000);
        producer.send(record).unwrap();
    }

    producer.flush(Duration::from_secs(30)).unwrap();
    let revenue = Revenue::start(&app, configuration(&app));

    // `DOWN` is reported because no relay runs.
    let status =
        await_status_problems(&app, &["DOWN", "PAUSE_NEARS_RETENTION", "SUBSCRIPTION_PAUSED"])
            .await;
    assert!(status.to_string().contains("in partition 2 and 0 others"), "{status}");

    revenue.stop().await;
}

/// After partitions are added, the relay holds new events back until the subscription has read the
/// old ones. This is a *handover*, and a pause during it can block publishing.
///
/// Reconciliation is FULL when it waits for 10,000 events, which is no stall while the subscription
/// is paused or catching up.
#[tokio::test(flavor = "multi_thread")]
async fn warns_of_a_handover_and_explains_a_full_account() {
    let app = TestApp::ready().await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    app.append(0..1).await;
    billing.receives(1).await;
    await_row_count(&app, "outbox_account WHERE consumer_id = 'billing'", 1).await;
    serving.stop().await;

    // Make reconciliation, the job that looks for lost events, wait for 10,000 events of `billing`.
    sql(&app, "UPDATE countersign.outbox_event SET created_at = now() - interval '1 hour';
                 UPDATE countersign.outbox_account SET checked_below = 0, in_transit = array_fill(1, '{10000}') WHERE consumer_id = 'billing'").await;

    let stalls = async || {
        query_column(
            &app,
            "SELECT stall FROM countersign.reconciliation_status() WHERE stall IS NOT NULL",
        )
        .await
    };
    assert_eq!(stalls().await, ["FULL"]);

    grow(&app, 7).await;
    let printed = run_audited(&app, "subscriptions pause billing");
    assert!(printed.contains("shop-events may publish nothing"), "{printed}");
    assert!(stalls().await.is_empty());

    // Pretend that a long pause ended 20 minutes ago.
    sql(&app, "UPDATE countersign.inbox_pause SET paused_at = now() - interval '2 hours', resumed_at = now() - interval '20 minutes'").await;
    assert!(stalls().await.is_empty(), "it is catching up");

    // Without progress for more than ten minutes, it no longer counts as catching up.
    sql(&app, "UPDATE countersign.outbox_account SET advanced_at = now() - interval '11 minutes'")
        .await;
    assert_eq!(stalls().await, ["FULL"]);
}
