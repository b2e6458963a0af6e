//! Reconciliation reports no discrepancy (missing event) for an event that a subscription was never
//! meant to apply, such as one that was dead-lettered, erased, filtered out or sent before its
//! start.
//!
//! Reconciliation has one account (`outbox_account`) for the topic and one for each subscription.
//! `await_reconciled(&app, n)` waits until `n` accounts have examined every event and miss none.
//! `append_events_sql(1, 3)` appends `e-1` to `e-3`, and `open_writer` appends one event in a
//! transaction that stays open. A move points the destination at a new topic.

use super::subscriptions::{fall_behind, move_offset};
use super::{app, append_events_sql, await_reconciled, move_topic, open_writer, status};
use crate::app::{TestApp, eventually};
use crate::history::erasure::erase;
use crate::inbox::topics::fixture::{Billing, RELAY_ONLY, await_row_count, query_column};
use crate::wire::{add_contract, append, sql, wait_for};
use sqlx::Executor as _;
use testkit::snapshot::Snapshot;

/// Copies each new discrepancy to `public.alarm`, so that the test also sees one that is resolved
/// moments later.
async fn log_alarms(app: &TestApp) {
    let log = "CREATE TABLE public.alarm (text text); \
               CREATE FUNCTION public.alarm() RETURNS trigger LANGUAGE plpgsql AS \
                   'BEGIN INSERT INTO public.alarm VALUES (new::text); RETURN NULL; END'; \
               CREATE TRIGGER alarm AFTER INSERT ON countersign.outbox_discrepancy FOR EACH ROW EXECUTE FUNCTION public.alarm()";
    sql(app, log).await;
}

async fn assert_no_alarm(app: &TestApp) {
    assert_eq!(query_column(app, "TABLE public.alarm").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_dead_letters_tenants_and_open_transactions_in_two_processes() {
    let app = app().await;
    log_alarms(&app).await;
    let letters = format!("{}.dead", app.topic);
    app.create_topic(&letters, 1).await;
    let billing = Billing::subscribe(&app, &format!("dead-letter-topic = \"{letters}\"")).await;
    billing.respond(|event| if event["eventId"] == "e-2" { 422 } else { 200 });

    let mut writer = open_writer(&app, 1).await;
    let _serving = [app.serve_fast(), app.serve_fast()];
    sql(&app, &append_events_sql(2, 3)).await;
    sql(&app, &append_events_sql(4, 5).replace("event_id =>", "tenant_id => 'acme', event_id =>"))
        .await;
    // e-3 to e-5 arrive. e-2 is dead-lettered, and e-1 is not committed yet.
    billing.receives(3).await;
    await_row_count(&app, "inbox_dead_letter", 1).await;

    // Wait until reconciliation has noticed the open transaction.
    wait_for(&app, "EXISTS (SELECT FROM countersign.outbox_account WHERE writers <> '{}')").await;
    assert_eq!(status(&app).json["accounts"][0]["state"], "CHECKING");

    writer.execute("COMMIT").await.unwrap();
    billing.receives(4).await;
    await_reconciled(&app, 2).await;
    assert_no_alarm(&app).await;
}

/// The subscription starts at offset 3, and passes the event `filtered` before it lists that
/// event's contract. Reconciliation must judge each event by the start and the contracts that
/// applied at its offset, so none of those four is missing.
#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_a_late_start_and_a_widened_filter() {
    let app = app().await;
    log_alarms(&app).await;
    add_contract(&app, "shop.order.paid", "");
    app.run(&["contracts", "publish"]);
    let billing = Billing::subscribe(&app, "").await;

    // An open transaction keeps reconciliation from examining any event until the contract filter
    // has changed.
    let mut writer = open_writer(&app, 99).await;
    sql(&app, &append_events_sql(1, 3)).await;
    let _relay = app.serve_profile(RELAY_ONLY);
    await_row_count(&app, "outbox_waiting", 0).await;

    // Commit offset 3 for the consumer group that the subscription will use.
    let group = "SELECT current_database() || '.billing.' || left(store_id::text, 8) FROM countersign.outbox_gate";
    move_offset(&app, &query_column(&app, group).await[0], 3).await;

    // The event `filtered`, of the aggregate `a`, gets offset 3, and e-4 gets offset 4.
    append(&app, "shop.order.paid", "filtered", "a", "{}").await;
    sql(&app, &append_events_sql(4, 4)).await;
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_partition WHERE next_offset = 5", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit(
        "contracts = [\"shop.order.placed\"]",
        "contracts = [\"shop.order.placed\", \"shop.order.paid\"]",
    );

    let _serving = app.serve_fast();
    append(&app, "shop.order.paid", "accepted", "a", "{}").await;
    billing.receives(2).await;

    writer.execute("ROLLBACK").await.unwrap();
    await_reconciled(&app, 2).await;
    assert_no_alarm(&app).await;

    // Both versions of the subscription's contract list are recorded.
    await_row_count(&app, "inbox_filter", 2).await;
}

/// A restore also takes reconciliation's progress (its watermark) back to the time of the backup.
#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_an_erasure_and_a_restore_of_the_watermark() {
    let app = app().await;
    log_alarms(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    sql(&app, &append_events_sql(1, 3)).await;
    let serving = app.serve_fast();
    await_reconciled(&app, 2).await;
    erase(&app, "--aggregate order-2").await;
    assert_eq!(serving.stop().await, Some(0));

    sql(&app, &append_events_sql(4, 5)).await;
    let backup = Snapshot::take(&app.topic).await;
    let serving = app.serve_fast();
    await_reconciled(&app, 2).await;
    assert_eq!(serving.stop().await, Some(0));

    // The topic now has the erased event, and two events that the restored database will send
    // again.
    backup.restore().await;
    let _serving = app.serve_fast();

    // Wait until the topic has been verified.
    await_row_count(&app, "outbox_account WHERE topic_checked_at IS NOT NULL", 1).await;
    await_reconciled(&app, 2).await;
    billing.receives(5).await;
    assert_no_alarm(&app).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_a_topic_move_with_unread_events_after_the_clock_was_set_back() {
    let app = app().await;
    log_alarms(&app).await;
    // The subscription gets e-1 and e-2, and is stopped while e-3 to e-10 are published.
    let billing = fall_behind(&app).await;

    // Moving the stored times forward has the same effect as setting the clock back.
    let ahead = "SET search_path = countersign; \
                 UPDATE outbox_event SET created_at = created_at + interval '10 minutes'; \
                 UPDATE outbox_window SET written_at = written_at + interval '10 minutes'; \
                 UPDATE outbox_topic SET first_seen_at = first_seen_at + interval '10 minutes', \
                                         last_seen_at = last_seen_at + interval '10 minutes'";
    sql(&app, ahead).await;
    move_topic(&app).await;
    sql(&app, &append_events_sql(11, 12)).await;

    let _serving = app.serve_fast();
    billing.receives(12).await;
    await_row_count(&app, "outbox_account WHERE topic_checked_at IS NOT NULL", 1).await;
    await_reconciled(&app, 2).await;
    assert_no_alarm(&app).await;
}

/// A subscription that is created after a move reads only the new topic, so the three events in the
/// old topic are not missing for it.
#[tokio::test(flavor = "multi_thread")]
async fn owes_a_new_subscription_nothing_from_before_a_move() {
    let app = app().await;
    log_alarms(&app).await;
    sql(&app, &append_events_sql(1, 3)).await;
    let serving = app.serve_fast();
    await_reconciled(&app, 1).await;
    assert_eq!(serving.stop().await, Some(0));

    // Pretend that the relay last observed the old topic before it sent the events, so they could
    // be in either topic. A tick is a value of the database's logical clock.
    let unseen = "UPDATE countersign.outbox_topic SET last_seen_tick = first_seen_tick";
    sql(&app, unseen).await;
    move_topic(&app).await;

    let billing = Billing::subscribe(&app, "").await;
    sql(&app, &append_events_sql(4, 8)).await;
    let _serving = app.serve_fast();
    billing.receives(5).await;
    await_reconciled(&app, 2).await;
    assert_no_alarm(&app).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_subscriptions_that_cannot_be_checked() {
    let app = app().await;
    let topic = &app.topic;
    // Simulates a consumer of an earlier release, and a consumer of another outbox.
    let attach = format!(
        "INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id) \
         VALUES ('released', '{topic}', 'a'), ('foreign', 'elsewhere', 'b')"
    );
    sql(&app, &attach).await;
    sql(&app, &append_events_sql(1, 1)).await;

    let _serving = app.serve_fast();
    eventually("the publication is checked", async || {
        (status(&app).json["accounts"][0]["state"] == "CHECKED").then_some(())
    })
    .await;

    let text = app.run(&["reconciliation", "status"]);
    for line in [
        "NOT_CHECKED    shop-events -> released\n  not checked: its consumer has not recorded its contracts",
        "NOT_CHECKED    foreign\n  not checked: its topic is not a destination of this outbox",
    ] {
        assert!(text.contains(line), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_contract_is_not_owed_after_the_topic_is_recreated() {
    let app = TestApp::new().await;
    app.prepare();
    let serving = app.serve_fast();
    app.append(0..1).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    await_row_count(&app, "outbox_topic", 1).await;
    serving.stop().await;

    // Simulate a recreated topic. The event got offset 0 after the relay last observed the old
    // topic (at tick 3 of the logical clock), so it could be in either one.
    let recreate_topic = "
        UPDATE outbox_topic SET topic_id = 'old', first_seen_tick = 1, last_seen_tick = 3;
        INSERT INTO outbox_topic (destination, incarnation, topic, topic_id) SELECT destination, 2, topic, 'new' FROM outbox_topic";

    // The subscription has passed offset 0 in all six partitions of the new topic.
    let subscribe = "
        INSERT INTO inbox_subscription (consumer_id, topic, group_id, topic_id) SELECT 'billing', topic, 'g', 'new' FROM outbox_destination;
        INSERT INTO inbox_partition (consumer_id, topic, group_id, partition, next_offset, truncated)
        SELECT consumer_id, topic, group_id, generate_series(0, 5), 1, false FROM inbox_subscription";

    // `inbox_filter` is the history of the subscription's contracts. It read the event's contract
    // only up to offset 9 of the old topic (row 1), and dropped it before the recreation (rows 2
    // and 3).
    let record_filters = "
        INSERT INTO inbox_filter (consumer_id, topic, number, topic_id, contracts, from_offsets, until_offsets, first_seen_tick, last_seen_tick)
        SELECT consumer_id, topic, number, id, ARRAY[contract], array_fill(first, '{6}'), until::bigint[], 1, 2
          FROM inbox_subscription, (VALUES (1, 'old', 'shop.order.placed', 0, '{9,9,9,9,9,9}'), (2, 'old', 'other', 9, NULL),
                                           (3, 'new', 'other', 0, NULL)) AS f (number, id, contract, first, until)";
    let history = ["SET search_path = countersign", recreate_topic, subscribe, record_filters];
    sql(&app, &history.join(";")).await;

    // Judge the event for `billing`, on a topic that is not compacted (`false`). An event that the
    // subscription is not owed gets no verdict.
    let verdicts = "SELECT verdict FROM countersign.judge_consumption('shop-events', 'billing', false,
                                                                     ARRAY(SELECT position FROM countersign.outbox_event))";
    assert_eq!(query_column(&app, verdicts).await, [""; 0]);

    // As a control, the event is missing if the subscription kept the contract.
    query_column(
        &app,
        "UPDATE countersign.inbox_filter SET contracts = '{shop.order.placed}' WHERE number = 2",
    )
    .await;
    assert_eq!(query_column(&app, verdicts).await, ["MISSING"]);
}
