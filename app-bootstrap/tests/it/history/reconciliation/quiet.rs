//! Situations in which an event is rightly absent from an inbox, and must raise no alarm.

use super::subscriptions::{fall_behind, move_offset};
use super::{balances, events, move_topic, open_writer, scene, status};
use crate::history::erasure::erase;
use crate::inbox::topics::fixture::{Billing, RELAY_ONLY, rows, texts};
use crate::scene::{Scene, eventually};
use crate::wire::{add_contract, append, sql, wait_for};
use sqlx::Executor as _;
use testkit::snapshot::Snapshot;

/// Logs every discrepancy, so that one that ends by itself is noticed too.
async fn log_alarms(scene: &Scene) {
    let log = "CREATE TABLE public.alarm (text text); \
               CREATE FUNCTION public.alarm() RETURNS trigger LANGUAGE plpgsql AS \
                   'BEGIN INSERT INTO public.alarm VALUES (new::text); RETURN NULL; END'; \
               CREATE TRIGGER alarm AFTER INSERT ON countersign.outbox_discrepancy FOR EACH ROW EXECUTE FUNCTION public.alarm()";
    sql(scene, log).await;
}

async fn assert_no_alarm(scene: &Scene) {
    assert_eq!(texts(scene, "TABLE public.alarm").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_dead_letters_tenants_and_open_transactions_in_two_processes() {
    let scene = scene().await;
    log_alarms(&scene).await;
    let letters = format!("{}.dead", scene.topic);
    scene.create_topic(&letters, 1).await;
    let billing = Billing::subscribe(&scene, &format!("dead-letter-topic = \"{letters}\"")).await;
    billing.respond(|event| if event["eventId"] == "e-2" { 422 } else { 200 });
    let mut writer = open_writer(&scene, 1).await;
    let _serving = [scene.serve_fast(), scene.serve_fast()];
    sql(&scene, &events(2, 3)).await;
    sql(
        &scene,
        &events(4, 5).replace("event_id =>", "tenant_id => 'acme', event_id =>"),
    )
    .await;
    billing.receives(3).await;
    rows(&scene, "inbox_dead_letter", 1).await;
    wait_for(
        &scene,
        "EXISTS (SELECT FROM countersign.outbox_account WHERE writers <> '{}')",
    )
    .await;
    assert_eq!(status(&scene).1["accounts"][0]["state"], "CHECKING");

    writer.execute("COMMIT").await.unwrap();
    billing.receives(4).await;
    balances(&scene, 2).await;
    assert_no_alarm(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_a_late_start_and_a_widened_filter() {
    let scene = scene().await;
    log_alarms(&scene).await;
    add_contract(&scene, "shop.order.paid", "");
    scene.run(&["contracts", "publish"]);
    let billing = Billing::subscribe(&scene, "").await;
    // Nothing is examined before the filter has changed.
    let mut writer = open_writer(&scene, 99).await;
    sql(&scene, &events(1, 3)).await;
    let _relay = scene.serve_profile(RELAY_ONLY);
    rows(&scene, "outbox_waiting", 0).await;
    let group = "SELECT current_database() || '.billing.' || left(store_id::text, 8) FROM countersign.outbox_gate";
    move_offset(&scene, &texts(&scene, group).await[0], 3).await;

    append(&scene, "shop.order.paid", "filtered", "a", "{}").await;
    sql(&scene, &events(4, 4)).await;
    let serving = scene.serve_fast();
    rows(&scene, "inbox_partition WHERE next_offset = 5", 1).await;
    assert_eq!(serving.stop().await, Some(0));
    scene.edit(
        "contracts = [\"shop.order.placed\"]",
        "contracts = [\"shop.order.placed\", \"shop.order.paid\"]",
    );
    let _serving = scene.serve_fast();
    append(&scene, "shop.order.paid", "accepted", "a", "{}").await;
    billing.receives(2).await;

    writer.execute("ROLLBACK").await.unwrap();
    balances(&scene, 2).await;
    assert_no_alarm(&scene).await;
    rows(&scene, "inbox_filter", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_an_erasure_and_a_restore_of_the_watermark() {
    let scene = scene().await;
    log_alarms(&scene).await;
    let billing = Billing::subscribe(&scene, "").await;
    sql(&scene, &events(1, 3)).await;
    let serving = scene.serve_fast();
    balances(&scene, 2).await;
    erase(&scene, "--aggregate order-2").await;
    assert_eq!(serving.stop().await, Some(0));
    sql(&scene, &events(4, 5)).await;
    let backup = Snapshot::take(&scene.topic).await;
    let serving = scene.serve_fast();
    balances(&scene, 2).await;
    assert_eq!(serving.stop().await, Some(0));

    // The topic now has the erased event, and two events that the restored database will send again.
    backup.restore().await;
    let _serving = scene.serve_fast();
    rows(
        &scene,
        "outbox_account WHERE topic_checked_at IS NOT NULL",
        1,
    )
    .await;
    balances(&scene, 2).await;
    billing.receives(5).await;
    assert_no_alarm(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_a_topic_move_with_unread_events_after_the_clock_was_set_back() {
    let scene = scene().await;
    log_alarms(&scene).await;
    let billing = fall_behind(&scene).await;
    let ahead = "SET search_path = countersign; \
                 UPDATE outbox_event SET created_at = created_at + interval '10 minutes'; \
                 UPDATE outbox_window SET written_at = written_at + interval '10 minutes'; \
                 UPDATE outbox_topic SET first_seen_at = first_seen_at + interval '10 minutes', \
                                         last_seen_at = last_seen_at + interval '10 minutes'";
    sql(&scene, ahead).await;
    move_topic(&scene).await;
    sql(&scene, &events(11, 12)).await;
    let _serving = scene.serve_fast();
    billing.receives(12).await;
    rows(
        &scene,
        "outbox_account WHERE topic_checked_at IS NOT NULL",
        1,
    )
    .await;
    balances(&scene, 2).await;
    assert_no_alarm(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owes_a_new_subscription_nothing_from_before_a_move() {
    let scene = scene().await;
    log_alarms(&scene).await;
    sql(&scene, &events(1, 3)).await;
    let serving = scene.serve_fast();
    balances(&scene, 1).await;
    assert_eq!(serving.stop().await, Some(0));
    // The events were sent after the old topic's last sighting, so their times fit either topic.
    let unseen = "UPDATE countersign.outbox_topic SET last_seen_tick = first_seen_tick";
    sql(&scene, unseen).await;
    move_topic(&scene).await;
    let billing = Billing::subscribe(&scene, "").await;
    sql(&scene, &events(4, 8)).await;
    let _serving = scene.serve_fast();
    billing.receives(5).await;
    balances(&scene, 2).await;
    assert_no_alarm(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_subscriptions_that_cannot_be_checked() {
    let scene = scene().await;
    let topic = &scene.topic;
    // What a consumer of an earlier release, and one of another outbox, leave in the database.
    let attach = format!(
        "INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id) \
         VALUES ('released', '{topic}', 'a'), ('foreign', 'elsewhere', 'b')"
    );
    sql(&scene, &attach).await;
    sql(&scene, &events(1, 1)).await;
    let _serving = scene.serve_fast();
    eventually("the publication is checked", async || {
        (status(&scene).1["accounts"][0]["state"] == "CHECKED").then_some(())
    })
    .await;
    let text = scene.run(&["reconciliation", "status"]);
    for line in [
        "NOT_CHECKED    shop-events -> released\n  not checked: its consumer has not recorded its contracts",
        "NOT_CHECKED    foreign\n  not checked: its topic is not a destination of this outbox",
    ] {
        assert!(text.contains(line), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_contract_is_not_owed_after_the_topic_is_recreated() {
    let scene = Scene::new().await;
    scene.prepare();
    let serving = scene.serve_fast();
    scene.append(0..1).await;
    rows(&scene, "outbox_waiting", 0).await;
    rows(&scene, "outbox_topic", 1).await;
    serving.stop().await;
    // The event got offset 0 between the last sighting of the old topic and the first of the new one. In the old one, that
    // offset was read while the subscription still had the contract.
    let history = "SET search_path = countersign;
        UPDATE outbox_topic SET topic_id = 'old', first_seen_tick = 1, last_seen_tick = 3;
        INSERT INTO outbox_topic (destination, incarnation, topic, topic_id) SELECT destination, 2, topic, 'new' FROM outbox_topic;
        INSERT INTO inbox_subscription (consumer_id, topic, group_id, topic_id) SELECT 'billing', topic, 'g', 'new' FROM outbox_destination;
        INSERT INTO inbox_partition (consumer_id, topic, group_id, partition, next_offset, truncated)
        SELECT consumer_id, topic, group_id, generate_series(0, 5), 1, false FROM inbox_subscription;
        INSERT INTO inbox_filter (consumer_id, topic, number, topic_id, contracts, from_offsets, until_offsets, first_seen_tick, last_seen_tick)
        SELECT consumer_id, topic, number, id, ARRAY[contract], array_fill(first, '{6}'), until::bigint[], 1, 2
          FROM inbox_subscription, (VALUES (1, 'old', 'shop.order.placed', 0, '{9,9,9,9,9,9}'), (2, 'old', 'other', 9, NULL),
                                           (3, 'new', 'other', 0, NULL)) AS f (number, id, contract, first, until)";
    sql(&scene, history).await;
    let verdicts = "SELECT verdict FROM countersign.judge_consumption('shop-events', 'billing', false,
                                                                     ARRAY(SELECT position FROM countersign.outbox_event))";
    assert_eq!(texts(&scene, verdicts).await, [""; 0]);

    texts(
        &scene,
        "UPDATE countersign.inbox_filter SET contracts = '{shop.order.placed}' WHERE number = 2",
    )
    .await;
    assert_eq!(texts(&scene, verdicts).await, ["MISSING"]);
}
