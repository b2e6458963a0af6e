//! In a rolling deploy, the replicas of a subscription can accept different contracts. A replica
//! must not skip an event that a running peer accepts. Each replica records its contracts as a
//! filter in `inbox_filter`.
//!
//! The old replica has the `NARROW` list, and the new one the `WIDE` list.

use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{
    Billing, await_row_count, await_subscription, query_column, recreate,
};
use crate::EXIT_UNHEALTHY;
use crate::app::{TestApp, eventually};
use crate::wire::{add_contract, append, sql};
use serde_json::json;

const PAID: &str = "shop.order.paid";
const NARROW: &str = r#"contracts = ["shop.order.placed"]"#;
const WIDE: &str = r#"contracts = ["shop.order.placed", "shop.order.paid"]"#;
/// Makes the deploy look five minutes old.
const AGE_DEPLOY: &str = "UPDATE countersign.inbox_filter SET first_seen_at = now() - interval '5 min', resumed_at = NULL";
/// Makes the replicas with both contracts look stopped.
const EXPIRE_WIDE_FILTER: &str = "UPDATE countersign.inbox_filter SET last_seen_at = now() - interval '2 min' WHERE cardinality(contracts) = 2";

/// An application with both contracts, and a topic with this many partitions.
async fn app(partitions: i32) -> TestApp {
    let app = TestApp::migrated().await;
    recreate(&app, partitions).await;
    add_contract(&app, PAID, "");
    app.run(&["contracts", "publish"]);
    app
}

/// Records or renews a filter, as a replica that owns no partition does.
async fn renew_filter(app: &TestApp, contracts: &str) {
    let record = format!(
        "SELECT countersign.record_filter(consumer_id, topic, cluster_id, topic_id, '{{{contracts}}}', \
                ARRAY(SELECT coalesce(next_offset, 0) FROM countersign.inbox_partition ORDER BY partition)) \
           FROM countersign.inbox_subscription"
    );
    sql(app, &record).await;
}

async fn renew_wide_filter(app: &TestApp) {
    renew_filter(app, "shop.order.paid,shop.order.placed").await;
}

async fn await_healthy(app: &TestApp) {
    // Reconciliation has checked every event, for the destination and for the subscription.
    let checked = "outbox_account WHERE in_transit = '{}' AND checked_below > (SELECT max(position) FROM countersign.outbox_event)";
    await_row_count(app, checked, 2).await;
    eventually("the status is healthy", async || {
        app.output(&["status"]).status.success().then_some(())
    })
    .await;
}

/// The old replica does not accept `shop.order.paid`, so it waits at the first such event instead
/// of skipping it. Once it stops, the new replica takes over its partitions, and all 60 events
/// arrive.
#[tokio::test(flavor = "multi_thread")]
async fn adding_a_contract_loses_no_event() {
    // Two partitions, so that each replica can own one.
    let app = app(2).await;
    let billing = Billing::subscribe(&app, "").await;
    let old = app.serve_fast();
    await_row_count(&app, "inbox_partition", 2).await;
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    std::fs::write(app.path().join("new.toml"), profile.replace(NARROW, WIDE)).unwrap();

    // Start the new replica, and then append 60 events that only it accepts.
    let _new = app.serve_with("new.toml", &[TestApp::SHORT_INTERVALS]);
    await_row_count(&app, "inbox_filter", 2).await;
    let paid = format!(
        "SELECT countersign.append('{PAID}', 'a-' || n % 20, '{{}}') FROM generate_series(1, 60) AS n"
    );
    sql(&app, &format!("{paid}; {AGE_DEPLOY}")).await;

    old.logged("which only other replicas accept").await;
    assert_eq!(old.stop().await, Some(0));
    billing.receives(60).await;
    billing.assert_order();
    await_healthy(&app).await;
}

/// The consumer has no handler for `paid`, but a simulated peer accepts it, so that event and the
/// next stay unread. Once the peer's filter expires, the consumer skips `paid` and applies the next
/// event.
#[tokio::test(flavor = "multi_thread")]
async fn rust_consumer_waits_for_a_peer_until_it_has_stopped() {
    let app = app(1).await;
    let _relay = app.serve_fast();
    let revenue = Revenue::start(&app, configuration(&app));
    app.append(0..1).await;
    revenue.await_applied(1).await;
    renew_wide_filter(&app).await;
    append(&app, PAID, "paid", "a", "{}").await;
    app.append(1..2).await;
    sql(&app, AGE_DEPLOY).await;

    let line = await_subscription(&app, json!({"state": "STALLED", "unread": 2})).await;
    assert!(line["reason"].to_string().contains(PAID), "{line}");
    assert_eq!(app.output(&["status"]).status.code(), Some(EXIT_UNHEALTHY));
    assert_eq!(revenue.status.stall_reasons(), [""; 0], "it stays ready");

    sql(&app, EXPIRE_WIDE_FILTER).await;
    revenue.await_applied(2).await;
    await_healthy(&app).await;
}

/// A filter is *closed* once `until_offsets` records where it stopped applying, and is stale if no
/// replica has renewed it lately.
///
/// If both filters are stale, all replicas were down, so the wide filter stays open. If only the
/// wide filter is stale, the deploy was rolled back, so that filter is closed.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_closes_a_filter_but_an_outage_does_not() {
    let app = app(1).await;
    let _billing = Billing::subscribe(&app, "").await;
    let old = app.serve_fast();
    await_row_count(&app, "inbox_filter", 1).await;
    assert_eq!(old.stop().await, Some(0));
    renew_wide_filter(&app).await;

    let outage = "UPDATE countersign.inbox_filter SET last_seen_at = now() - interval '2 min'";
    for (change, open_filters) in [(outage, 2), (EXPIRE_WIDE_FILTER, 1)] {
        sql(&app, &format!("{AGE_DEPLOY}; {change}")).await;
        renew_filter(&app, "shop.order.placed").await;
        await_row_count(&app, "inbox_filter WHERE until_offsets IS NULL", open_filters).await;
    }
}

/// The new replica stores two events for a retry. The old replica delivers the one whose contract
/// it accepts, and must neither drop nor fail `paid`.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_leaves_a_peers_stored_record_in_backoff() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, r#"retry-schedule = ["1h"]"#).await;
    billing.respond(|_| 503);
    app.edit(NARROW, WIDE);
    append(&app, PAID, "paid", "a", "{}").await;
    app.append(0..1).await;

    let new = app.serve();
    await_row_count(&app, "inbox_hold WHERE attempts = 1", 2).await;
    assert_eq!(new.stop().await, Some(0));

    billing.respond(|_| 200);
    sql(&app, "UPDATE countersign.inbox_hold SET retry_at = now()").await;
    app.edit(WIDE, NARROW);
    let old = app.serve();
    billing.receives(1).await;
    assert_eq!(old.stop().await, Some(0));

    // A stored record without a failure class (`trouble`) is still waiting for its retry.
    let retrying = "SELECT event_id FROM countersign.inbox_hold WHERE trouble IS NULL";
    assert_eq!(query_column(&app, retrying).await, ["paid"]);
}

/// A log has one partition, which one replica holds. If that replica waited for its peer, it would
/// stop every key, so it hands the log to the new replica (the canary).
#[tokio::test(flavor = "multi_thread")]
async fn the_holder_of_a_log_yields_to_a_canary_that_accepts_more() {
    let app = super::log::app().await;
    add_contract(&app, PAID, "");
    app.run(&["contracts", "publish"]);
    let billing = Billing::subscribe(&app, "").await;
    let old = app.serve_fast();
    old.logged("reading the log").await;

    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    std::fs::write(app.path().join("new.toml"), profile.replace(NARROW, WIDE)).unwrap();
    let _canary = app.serve_with("new.toml", &[TestApp::SHORT_INTERVALS]);
    await_row_count(&app, "inbox_filter", 2).await;

    // One `paid` event between two sets of ten events, each spread over five aggregates.
    crate::receiver::append(&app, "order", 10, 5).await;
    sql(&app, &format!("SELECT countersign.append('{PAID}', 'a', '{{}}')")).await;
    crate::receiver::append(&app, "order", 10, 5).await;
    billing.receives(21).await;

    billing.assert_order();
    await_healthy(&app).await;
    assert_eq!(old.warnings(), "");
}
