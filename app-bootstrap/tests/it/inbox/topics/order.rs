//! Each aggregate's events stay in order when a topic is recreated while a subscription lags, and a
//! repair does not reorder them unless it is told to.

use super::app;
use super::fixture::{
    Billing, REASON, RELAY_ONLY, audit_details, await_row_count, recreate, run_audited,
};
use crate::app::{Serving, TestApp, eventually};
use crate::inbox::copies::assert_rejected;
use crate::receiver::append;
use crate::wire::{sql, wait_until_delivered};
use serde_json::Value;

const ORDERS: usize = 20;

/// Appends the next version of each order.
async fn append_versions(app: &TestApp) {
    append(app, "order", ORDERS, ORDERS).await;
}

/// Delivers version 1, and relays version 2 while the subscription is stopped. Returns the relay,
/// which looks at the topic's id every five seconds.
async fn lag_by_one_version(app: &TestApp) -> (Billing, Serving) {
    let billing = Billing::subscribe(app, "").await;
    let serving = app.serve_fast();
    append_versions(app).await;
    await_row_count(app, &format!("inbox_partition WHERE next_offset = {ORDERS}"), 1).await;
    await_row_count(app, "outbox_account WHERE incarnation = 1", 1).await;
    serving.stop().await;

    let relay = app.serve_profile(RELAY_ONLY);
    append_versions(app).await;
    wait_until_delivered(app).await;
    (billing, relay)
}

/// Waits until `status` pages for missing events, and runs the commands that it prints for them.
async fn follow_status(app: &TestApp) {
    let problem = eventually("the page", async || {
        let status: Value =
            serde_json::from_slice(&app.output(&["--json", "status"]).stdout).ok()?;
        let mut problems = status["problems"].as_array()?.iter();
        problems.find(|it| it["code"] == "EVENTS_MISSING" && it["about"] == "shop-events").cloned()
    })
    .await;
    assert_eq!(problem["severity"], "page");

    let mut report = String::new();
    for step in problem["next"].as_array().unwrap() {
        let command = step["command"].as_str().unwrap().replace("REPORT", &report);
        let arguments = Vec::from_iter(command.split(' ').skip(1));
        if arguments[1] == "verify" {
            let output = app.output(&[&["--json"], &arguments[..]].concat());
            let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
            let verified = lines.flatten().find(|line| line["reportId"].is_string()).unwrap();
            verified["reportId"].as_str().unwrap().clone_into(&mut report);
        } else if arguments[1] == "republish" {
            app.run(&[&arguments[..], &["--no-input"]].concat());
        } else {
            app.run(&arguments);
        }
    }
}

/// The format is one of which the database cannot make records, so only the pause keeps the order.
#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_topic_pauses_its_destination_until_the_printed_commands_have_run() {
    let app = app(1).await;
    app.edit("[destinations.shop-events]", "[destinations.shop-events]\nformat = 'cloudevents'");
    app.run(&["contracts", "publish", "--database", "secret://env/DATABASE_URL"]);
    let (billing, relay) = lag_by_one_version(&app).await;
    relay.stop().await;

    recreate(&app, 1).await;
    let _serving = app.serve_fast();
    await_row_count(&app, "outbox_topic", 2).await;
    append_versions(&app).await;
    follow_status(&app).await;

    billing.receives(3 * ORDERS).await;
    billing.assert_order();
    assert_eq!(audit_details(&app, "raise_fence").await[0]["subscriptions"][0], "billing");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_reach_the_new_topic_before_the_pause_do_not_overtake() {
    let app = app(1).await;
    let (billing, relay) = lag_by_one_version(&app).await;

    // Keep the relay from noticing, as in the seconds before its next look.
    let mut blocker = app.connect().await;
    let lock = "BEGIN; LOCK countersign.outbox_topic IN EXCLUSIVE MODE";
    sqlx::raw_sql(lock).execute(&mut blocker).await.unwrap();
    recreate(&app, 1).await;
    append_versions(&app).await;
    wait_until_delivered(&app).await;
    let mut relay = relay;
    relay.kill();
    drop(blocker);

    let _serving = app.serve_fast();
    billing.receives(3 * ORDERS).await;
    billing.assert_order();
    await_row_count(&app, "outbox_fence", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_ends_by_itself_if_the_recreated_topic_lacks_nothing() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_filter", 1).await;
    await_row_count(&app, "outbox_account WHERE incarnation = 1", 1).await;
    serving.stop().await;

    // The first event reaches the new topic unnoticed, and may as well have gone to the old one.
    recreate(&app, 1).await;
    let mut blocker = app.connect().await;
    let lock = "BEGIN; LOCK countersign.outbox_topic IN EXCLUSIVE MODE";
    sqlx::raw_sql(lock).execute(&mut blocker).await.unwrap();
    let relay = app.serve_profile(RELAY_ONLY);
    append(&app, "order", 1, 1).await;
    wait_until_delivered(&app).await;
    drop(blocker);
    await_row_count(&app, "outbox_topic", 2).await;
    relay.stop().await;

    let _serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    billing.receives(2).await;
    assert_eq!(audit_details(&app, "lift_fence").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_reorders_an_aggregate_only_on_request() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    run_audited(&app, "outbox pause --all");
    append(&app, "overtaken", 2, 1).await;
    append(&app, "last", 1, 1).await;

    // Lose the first event of one aggregate, and the only one of the other.
    sql(&app, "DELETE FROM countersign.outbox_waiting WHERE position <> 2").await;
    run_audited(&app, "outbox unpause --all");
    let _serving = app.serve_fast();
    billing.receives(1).await;
    await_row_count(&app, "outbox_discrepancy", 2).await;

    let message = assert_rejected(&app, "reconciliation repair");
    assert!(message.contains("in this many aggregates: 1."), "{message}");
    await_row_count(&app, "outbox_discrepancy WHERE resent_at IS NULL", 2).await;

    let last = "SELECT event_id FROM countersign.outbox_event WHERE position = 3";
    let last = super::query_column(&app, last).await.remove(0);
    app.run(&[&["reconciliation", "repair", "--event", &last][..], &REASON].concat());
    billing.receives(2).await;
    run_audited(&app, "reconciliation repair --out-of-order");
    billing.receives(3).await;
}
