//! With PostgreSQL as the broker, the outbox holds the only copy of an event. Retention therefore
//! keeps unread events, and an erasure names each subscription that loses one.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. A checkpoint is the number of events that a subscription has
//! passed.

use super::{app, await_checkpoint, subscribed};
use crate::app::TestApp;
use crate::history::erasure::{dump_contains, erase};
use crate::inbox::subscriptions::failing::await_findings;
use crate::inbox::topics::fixture::{RELAY_ONLY, await_row_count, run_audited};
use crate::receiver::{Receiver, append};
use crate::status::await_status_problems;
use crate::wire::{sql, wait_until_delivered};
use serde_json::json;
use std::time::Duration;
use testkit::postgres::buffers;

/// Runs retention with a period of zero, for up to 1,000 events.
const REMOVE_ALL: &str = "SELECT countersign.remove_old('0 s', 1000)";

/// Waits until reconciliation, for which retention waits, has checked every event. It has one
/// account for the destination, and one for each subscription.
async fn await_reconciled(app: &TestApp, accounts: usize) {
    let checked =
        "outbox_account WHERE checked_below > (SELECT max(position) FROM countersign.outbox_event)";
    await_row_count(app, checked, accounts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_unread_events() {
    let (app, billing) = subscribed("").await;
    let serving = app.serve_fast();
    append(&app, "read", 6, 2).await;
    await_checkpoint(&app, "billing", 6).await;
    await_reconciled(&app, 2).await;
    serving.stop().await;

    // The subscription is missing from this process, as if it had been removed.
    let relay = app.serve_with(RELAY_ONLY, &[TestApp::SHORT_INTERVALS]);
    append(&app, "unread", 4, 2).await;
    wait_until_delivered(&app).await;
    sql(
        &app,
        "UPDATE countersign.outbox_event SET created_at = now() - interval '400 days';
               UPDATE countersign.outbox_window SET written_at = now() - interval '400 days';
               UPDATE countersign.inbox_partition SET reported_at = now() - interval '2 minutes'",
    )
    .await;
    sql(&app, REMOVE_ALL).await;
    await_row_count(&app, "outbox_event", 4).await;
    await_status_problems(&app, &["SUBSCRIPTION_UNSERVED"]).await;
    relay.stop().await;

    let _serving = app.serve_fast();
    billing.receives(10).await;
    await_checkpoint(&app, "billing", 10).await;
    await_findings(&app, &[]).await;

    // Now that they are read, retention deletes them, and their offsets are not used again.
    await_row_count(&app, "outbox_event", 0).await;
    append(&app, "later", 1, 1).await;
    await_checkpoint(&app, "billing", 11).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_each_subscription_that_loses_an_event() {
    let app = app().await;
    let [current, lagging] = ["current", "lagging"].map(|name| {
        let receiver = Receiver::start(Duration::ZERO);
        receiver.subscribe(&app, name, "");
        receiver
    });
    let _serving = app.serve_fast();
    await_row_count(&app, "inbox_filter", 2).await;
    run_audited(&app, "subscriptions pause lagging");
    await_findings(&app, &["SUBSCRIPTION_PAUSED"]).await;
    crate::app::eventually("it has stopped", async || {
        app.run(&["subscriptions", "list"]).contains("lagging  PAUSED ").then_some(())
    })
    .await;

    append(&app, "erased", 3, 1).await;
    append(&app, "kept", 2, 1).await;
    await_checkpoint(&app, "current", 5).await;

    let note = "Subscription lagging has not finished some of the events: 3.";
    let preview = run_audited(&app, "events erase --aggregate erased-0");
    assert!(preview.contains(note) && preview.contains("(3 undelivered)"), "{preview}");
    assert!(!preview.contains("Subscription current"), "{preview}");

    let result = erase(&app, "--aggregate erased-0").await;
    assert_eq!((&result["erased"]["undelivered"], &result["offsets"]), (&json!(3), &json!(0)));
    let note = "Subscription lagging will never get the events that it had not finished: 3.";
    assert!(result["remaining"].to_string().contains(note), "{result}");
    assert!(!result.to_string().contains("Kafka"), "{result}");

    // It passes the gap, and reconciliation does not miss the erased events.
    run_audited(&app, "subscriptions unpause lagging");
    await_checkpoint(&app, "lagging", 5).await;
    await_reconciled(&app, 3).await;
    await_findings(&app, &[]).await;
    assert_eq!((current.requests().len(), lagging.requests().len()), (5, 2));
    assert!(!dump_contains(&app, r#""id":"erased-0""#));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_costs_about_the_same_with_ten_times_the_history() {
    let (app, _billing) = subscribed("").await;
    let _relay = app.serve_profile(RELAY_ONLY);
    let mut session = app.connect().await;

    let mut costs = Vec::new();
    for (added, total) in [(2_000, 2_000), (18_000, 20_000)] {
        append(&app, "order", added, 1_000).await;
        wait_until_delivered(&app).await;

        // Read the last 100 events, within 1,000,000 bytes, and count the buffers that it touches.
        let read = format!(
            "SELECT * FROM countersign.read_log('shop-events', {total} - 100, 100, 1000000)"
        );
        costs.push(buffers(&mut session, &read).await);
    }

    // The cost may grow by a fifth.
    let (short_history, long_history) = (costs[0], costs[1]);
    assert!(long_history * 10 <= short_history * 12, "{costs:?}");
}
