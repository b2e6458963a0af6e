//! `status` reports `CONSUMER_LAG`, with the severity `ticket`, for a subscription that is far
//! behind. It does not if the subscription is paused, or still reads the backlog that it found when
//! it was created. Lag also must not slow down reconciliation.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use super::subscriptions::failing::await_findings;
use super::topics::fixture::{await_row_count, run_audited};
use crate::app::TestApp;
use crate::receiver::{Receiver, append};
use crate::status::await_status_problems;
use std::time::Duration;
use testkit::postgres::buffers;

/// `limit` is a setting of the profile's `[backlog]` table, which the subscription will exceed.
async fn assert_lag_is_reported(app: TestApp, limit: &str) {
    app.edit("[kafka]", &format!("[backlog]\n{limit}\n[kafka]"));
    let slow = Receiver::start(Duration::from_secs(2));
    slow.subscribe(&app, "billing", "");
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_partition WHERE partition = 0", 1).await;

    // One aggregate's events are posted one at a time, so these would take 400 seconds.
    append(&app, "order", 200, 1).await;
    let status = await_findings(&app, &["CONSUMER_LAG"]).await;
    assert_eq!(status["problems"][0]["severity"], "ticket");
    let (key, _) = limit.split_once(' ').unwrap();
    assert!(status["problems"][0].to_string().contains(&format!("backlog.{key}")), "{status}");

    run_audited(&app, "subscriptions pause billing");
    await_status_problems(&app, &["SUBSCRIPTION_PAUSED"]).await;
    serving.stop().await;

    // A restart does not make `billing` new again. `audit` is new, and as far behind.
    run_audited(&app, "subscriptions unpause billing");
    slow.subscribe(&app, "audit", "");
    let _serving = app.serve_fast();
    await_row_count(&app, "inbox_partition WHERE consumer_id = 'audit' AND next_offset > 1", 1)
        .await;
    let status = await_status_problems(&app, &["CONSUMER_LAG"]).await;
    assert_eq!(status["problems"][0]["subscription"], "billing");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_unread_events_on_a_log_are_a_ticket() {
    assert_lag_is_reported(super::log::app().await, "maximum-events = 100").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_unread_records_in_kafka_are_a_ticket() {
    assert_lag_is_reported(TestApp::ready().await, "maximum-age = '3s'").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reconciliation_reads_little_for_a_paused_subscription() {
    let app = super::log::app().await;
    Receiver::start(Duration::ZERO).subscribe(&app, "billing", "");
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_partition", 1).await;
    run_audited(&app, "subscriptions pause billing");
    // The partition reports a reason for not advancing once the pause has taken effect.
    await_row_count(&app, "inbox_partition WHERE reason IS NOT NULL", 1).await;

    // Wait until reconciliation expects all 2,000 events for `billing`, and none for the
    // destination, whose `consumer_id` is empty. `in_transit` lists the events that it expects.
    append(&app, "order", 2_000, 100).await;
    let awaited = "outbox_account WHERE consumer_id = 'billing' AND cardinality(in_transit) = 2000";
    await_row_count(&app, awaited, 1).await;
    await_row_count(&app, "outbox_account WHERE consumer_id = '' AND in_transit = '{}'", 1).await;
    serving.stop().await;

    // Rechecking an event reads several blocks, so fewer blocks than events shows that a step of up
    // to 5,000 events does not recheck them.
    let step = "SELECT countersign.reconcile('shop-events', false, 5000)";
    let blocks = buffers(&mut app.connect().await, step).await;
    assert!(blocks < 2_000, "{blocks} blocks");

    // Once the events arrive, one step sees all of them.
    run_audited(&app, "subscriptions unpause billing");
    let _serving = app.serve_fast();
    await_row_count(&app, "outbox_account WHERE in_transit = '{}'", 2).await;
}
