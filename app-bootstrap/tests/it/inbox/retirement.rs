//! A subscription that was removed or renamed leaves its stored records behind, and is reported as
//! unserved. `subscriptions retire` discards them, or transfers them to the new name in order.
//! Unread events are abandoned only on request.
//!
//! Stored records are those in `inbox_hold`: one that failed (is held), and those behind it.
//! `app.append(repeat_n(1, n))` appends `n` events to the aggregate `order-1`.

use super::copies::{assert_rejected, await_finding};
use super::topics::fixture::{
    Billing, RELAY_ONLY, audit_details, await_row_count, await_subscription, run_audited,
};
use crate::app::{TestApp, eventually};
use crate::history::erasure::dump_contains;
use crate::history::verify::use_least_privilege;
use crate::wire::{sql, wait_until_delivered};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::json;
use std::iter::repeat_n;

const RETIRE: &str = "subscriptions retire billing --approval CHG-1";
/// Makes it seem that no process has run for a minute.
const AGE_REPORTS: &str =
    "UPDATE countersign.inbox_partition SET reported_at = now() - interval '1 minute'";

on_both_brokers!(
    a_renamed_subscription_starts_where_the_old_one_has_stopped,
    unread_events_are_abandoned_only_on_request,
    held_records_are_discarded_only_on_request,
);

/// Leaves `billing` with five applied events and ten unread ones, and no process running. Returns
/// its receiver and its consumer group.
async fn fall_behind(app: &TestApp) -> (Billing, String) {
    let billing = Billing::subscribe(app, "").await;
    let serving = app.serve_fast();
    app.append(repeat_n(1, 5)).await;
    await_row_count(app, "inbox_partition WHERE next_offset = 5", 1).await;
    let group = await_subscription(app, json!({})).await["group"].as_str().unwrap().to_owned();
    serving.stop().await;

    let relay = app.serve_profile(RELAY_ONLY);
    app.append(repeat_n(1, 10)).await;
    wait_until_delivered(app).await;
    relay.stop().await;
    sql(app, AGE_REPORTS).await;
    (billing, group)
}

async fn a_renamed_subscription_starts_where_the_old_one_has_stopped(app: TestApp) {
    let (billing, group) = fall_behind(&app).await;
    app.edit(
        "[subscriptions.billing]",
        &format!("[subscriptions.invoicing]\nstart = 'group:{group}'"),
    );
    let _serving = app.serve_fast();
    billing.receives(15).await;
    await_row_count(&app, "inbox_consumption WHERE consumer_id = 'invoicing'", 10).await;

    let result = run_audited(&app, &format!("{RETIRE} --transfer-to invoicing"));
    assert!(result.contains("Unread events abandoned: 0"), "{result}");
}

async fn unread_events_are_abandoned_only_on_request(app: TestApp) {
    let _billing = fall_behind(&app).await;
    app.edit("[subscriptions.billing]", "[subscriptions.invoicing]\nstart = 'latest'");
    let _serving = app.serve_fast();
    let started =
        "inbox_subscription WHERE consumer_id = 'invoicing' AND start_offsets IS NOT NULL";
    await_row_count(&app, started, 1).await;

    for retire in [RETIRE.to_owned(), format!("{RETIRE} --transfer-to invoicing")] {
        let message = assert_rejected(&app, &retire);
        assert!(message.contains("unread events that nobody takes over: 10."), "{message}");
    }

    let result = run_audited(&app, &format!("{RETIRE} --abandon-unread"));
    assert!(result.contains("Unread events abandoned: 10"), "{result}");
}

async fn held_records_are_discarded_only_on_request(app: TestApp) {
    Billing::subscribe(&app, "").await.respond(|_| 422);
    let serving = app.serve_fast();
    app.append(repeat_n(1, 3)).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 3", 1).await;
    serving.stop().await;
    sql(&app, AGE_REPORTS).await;

    let message = assert_rejected(&app, RETIRE);
    assert!(message.contains("waiting records that nobody takes over: 3."), "{message}");
    let result = run_audited(&app, &format!("{RETIRE} --abandon-unread"));
    assert!(result.contains("discarded: 3"), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_events_behind_many_finished_ones_are_counted_on_the_log() {
    let app = super::log::app().await;
    let _billing = fall_behind(&app).await;
    let relay = app.serve_profile(RELAY_ONLY);
    let append = r#"SELECT countersign.append('shop.order.placed', 'order-1',
                        '{"customer": "Ada", "total": "1", "lines": []}')
                      FROM generate_series(1, 10000)"#;
    sql(&app, append).await;
    wait_until_delivered(&app).await;
    relay.stop().await;

    // The subscription has finished all but the last ten, without moving its checkpoint.
    let finish = "INSERT INTO countersign.inbox_consumption
                  SELECT 'billing', 0, 'system', event_id, '' FROM countersign.outbox_event
                   ORDER BY position DESC OFFSET 10 ON CONFLICT DO NOTHING";
    sql(&app, finish).await;

    let message = assert_rejected(&app, RETIRE);
    assert!(message.contains("unread events that nobody takes over: 10."), "{message}");
}

/// Gives `billing` another destination, which has these settings.
async fn assert_refuses_to_change_destination(app: TestApp, settings: &str) {
    let _billing = fall_behind(&app).await;
    app.edit("[kafka]", &format!("[destinations.other]\n{settings}\n[kafka]"));
    app.edit("destination = \"shop-events\"", "destination = \"other\"");
    app.edit("shop.order.placed", "shop.order.paid");

    // Give the other destination a contract of its own, as a copy of the existing one.
    for suffix in ["toml", "schema.json"] {
        let file =
            |name| app.path().join(format!("messaging/contracts/shop.order.{name}.v1.{suffix}"));
        let text = std::fs::read_to_string(file("placed")).unwrap();
        std::fs::write(file("paid"), text.replace("shop-events", "other")).unwrap();
    }
    app.run(&["contracts", "lock"]);
    app.run(&["contracts", "publish"]);

    let refusal = "subscription billing has unread events";
    let preflight = app.output(&["preflight"]);
    let report = String::from_utf8_lossy(&preflight.stdout);
    assert!(!preflight.status.success() && report.contains(refusal), "{report}");

    let serving = app.serve_fast();
    serving.logged(refusal).await;
    serving.stop().await;

    run_audited(&app, &format!("{RETIRE} --abandon-unread"));
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "ACTIVE"})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_subscription_cannot_change_its_destination_on_kafka() {
    let app = super::kafka_app().await;
    let topic = format!("{}.other", app.topic);
    app.create_topic(&topic, 1).await;
    assert_refuses_to_change_destination(app, &format!("topic = '{topic}'")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_subscription_cannot_change_its_destination_on_the_log() {
    assert_refuses_to_change_destination(super::log::app().await, "broker = 'postgresql'").await;
}

/// `billing` has one held record and two behind it, and its process has stopped.
async fn abandoned() -> (TestApp, Billing) {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    billing.respond(|_| 422);
    let serving = app.serve();
    app.append(repeat_n(1, 3)).await;
    await_subscription(&app, json!({"state": "ACTIVE", "held": 1, "stored": 3})).await;
    assert!(assert_rejected(&app, RETIRE).contains("within the last minute"));

    serving.stop().await;
    sql(&app, AGE_REPORTS).await;
    (app, billing)
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn reports_a_removed_subscription_and_discards_its_records() {
    let (app, _billing) = abandoned().await;
    let _relay = app.serve_with(RELAY_ONLY, &[TestApp::SHORT_INTERVALS]);
    let is_reported = || {
        let described = app.output(&["--profile", RELAY_ONLY, "describe"]);
        String::from_utf8_lossy(&described.stdout).contains("SUBSCRIPTION_UNSERVED")
    };
    eventually("the finding", async || is_reported().then_some(())).await;
    let line = await_subscription(&app, json!({"state": "INACTIVE", "stored": 3})).await;
    assert!(line["reason"].to_string().contains("subscriptions retire"));

    // Retiring needs an approval and a known name.
    assert!(assert_rejected(&app, "subscriptions retire billing").contains("approval"));
    let misspelt = "subscriptions retire biling --approval CHG-1";
    assert!(assert_rejected(&app, misspelt).contains("No subscription named biling"));

    // The receiver's response, `billing body`, is stored with the held record. Retiring deletes it,
    // and marks the three records as finished in the inbox (`inbox_consumption`).
    assert!(dump_contains(&app, "billing body"));

    run_audited(&app, &format!("{RETIRE} --abandon-unread"));
    assert_eq!(audit_details(&app, "retire_subscription").await[0]["discarded"], 3);
    await_row_count(&app, "inbox_hold", 0).await;
    await_row_count(&app, "inbox_consumption", 3).await;
    assert!(!dump_contains(&app, "billing body"));
    assert_eq!(app.run(&["subscriptions", "list"]), "");
    eventually("the finding clears", async || (!is_reported()).then_some(())).await;

    // Its inbox stays for the retention period.
    // A consumer that has no subscription and was never retired keeps its own.
    let other =
        "INSERT INTO countersign.inbox_consumption VALUES ('other', 0, 'system', 'e-1', '')";
    crate::wire::sql(&app, other).await;
    for (period, remaining_rows) in [("1 hour", 4), ("0 s", 1)] {
        let retention = format!("SELECT countersign.remove_old('{period}', 100)");
        crate::wire::sql(&app, &retention).await;
        await_row_count(&app, "inbox_consumption", remaining_rows).await;
    }

    // The cleanup records that it has deleted this subscription's inbox rows.
    await_row_count(&app, "inbox_forgotten WHERE consumer_id = 'billing'", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_the_records_of_a_renamed_subscription_in_order() {
    let (app, billing) = abandoned().await;
    // Retention has deleted the records, so the stored ones are all that is left.
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&app.topic, 0, crate::app::PARTITIONS - 1);
    all.set_all_offsets(Offset::End).unwrap();
    app.kafka().delete_records(&all).await;
    let transfer = format!("{RETIRE} --transfer-to invoicing");
    assert!(assert_rejected(&app, &transfer).contains("No subscription named invoicing"));

    app.edit("[subscriptions.billing]", "[subscriptions.invoicing]\nstart = 'earliest'");
    billing.respond(|_| 200);
    let _serving = app.serve_fast();
    let about = await_finding(&app, "SUBSCRIPTION_UNSERVED").await["about"].clone();
    assert_eq!(about, "subscription billing");

    // Wait until the new subscription has started on the topic too.
    await_row_count(&app, "inbox_subscription WHERE topic_id IS NOT NULL", 2).await;
    run_audited(&app, &transfer);
    assert_eq!(audit_details(&app, "retire_subscription").await[0]["transferred"], 3);

    app.append(repeat_n(1, 1)).await;
    billing.receives(4).await;
    billing.assert_order();
    await_row_count(&app, "inbox_hold", 0).await;
}
