//! An erasure waits for its subject's events to be delivered. Once it is done, no consumer is given an
//! erased event, although the topic or the consumer's memory may still have it.
//!
//! The subject of an erasure is here one aggregate. `append_order` takes an event id, an aggregate
//! and the customer's name. `Revenue` is a Rust consumer. `erase` requests, approves and applies an
//! erasure that also discards undelivered events. `inbox_consumption` lists the applied events.

use super::copies::assert_rejected;
use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{Billing, await_row_count, await_subscription, run_audited};
use crate::app::{LIMIT, TestApp};
use crate::history::erasure::{dump_contains, erase, request_and_approve};
use crate::history::verify::use_least_privilege;
use crate::receiver::{self, Receiver};
use crate::second_operator::approve_erasure;
use crate::wire::{append, configure, read, sql, wait_until_delivered};
use rdkafka::consumer::Consumer as _;
use serde_json::json;
use std::time::{Duration, Instant};

// Each of these runs twice: with Kafka as the broker, and with PostgreSQL.
on_both_brokers!(
    a_busy_subscription_posts_nothing_that_it_has_read_ahead,
    unread_events_are_erased_only_when_told_to_and_then_never_posted,
    waits_for_a_pending_event_but_not_for_a_scheduled_one,
);

async fn append_order(app: &TestApp, id: &str, aggregate: &str, customer: &str) {
    let payload = json!({ "customer": customer, "total": "1", "lines": [] }).to_string();
    append(app, "shop.order.placed", id, aggregate, &payload).await;
}

async fn dead_letter_topic(app: &TestApp) -> String {
    let topic = format!("{}_dead", app.topic);
    app.create_topic(&topic, 1).await;
    topic
}

async fn a_busy_subscription_posts_nothing_that_it_has_read_ahead(app: TestApp) {
    let latency = Duration::from_millis(500);
    let receiver = Receiver::start(latency);
    receiver.subscribe(&app, "billing", "timeout = '2s'");
    let _serving = app.serve_fast();

    // 100 events of the one aggregate `erased-0`, which the slow receiver gets one at a time.
    receiver::append(&app, "erased", 100, 1).await;
    receiver.accepts(1).await;

    erase(&app, "--aggregate erased-0").await;
    let (done, before) = (Instant::now(), receiver.requests().len());
    assert!(before < 100, "the subscription was not busy");

    // Every request had ended when the erasure finished.
    assert!(receiver.requests().iter().all(|request| request.at + latency <= done));

    // An event of the same key comes after whatever is left of the others.
    append_order(&app, "later", "erased-0", "New Name").await;
    await_row_count(&app, "inbox_consumption WHERE event_id = 'later'", 1).await;
    assert_eq!(receiver.requests().len(), before + 1);
}

async fn unread_events_are_erased_only_when_told_to_and_then_never_posted(app: TestApp) {
    let billing = Billing::subscribe(&app, "timeout = '1s'").await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "ACTIVE"})).await;
    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    append_order(&app, "first", "a", "Secret Name").await;
    append_order(&app, "delete-my-data", "a", "Secret Name").await;
    wait_until_delivered(&app).await;

    let id = request_and_approve(&app, "--aggregate a").await;
    let message = assert_rejected(&app, &format!("erasures apply {id}"));
    for part in ["delete-my-data (not finished by billing)", "--discard-undelivered"] {
        assert!(message.contains(part), "{message}");
    }
    await_row_count(&app, "outbox_event", 2).await;

    run_audited(&app, &format!("erasures apply {id} --discard-undelivered"));
    append_order(&app, "later", "a", "New Name").await;
    run_audited(&app, "subscriptions unpause billing");
    await_row_count(&app, "inbox_consumption WHERE event_id = 'later'", 1).await;
    assert_eq!(billing.ids(), ["later".to_owned()].into());
}

async fn waits_for_a_pending_event_but_not_for_a_scheduled_one(app: TestApp) {
    let billing = Billing::subscribe(&app, "").await;
    append_order(&app, "delete-my-data", "a", "Secret Name").await;
    let schedule =
        "SELECT countersign.schedule(now() + interval '1 day', 'shop.order.placed', 'a', '{}')";
    sql(&app, schedule).await;

    let id = request_and_approve(&app, "--aggregate a").await;
    let apply = format!("erasures apply {id}");
    let message = assert_rejected(&app, &apply);
    assert!(message.contains("yet: delete-my-data (pending)."), "{message}");

    let _serving = app.serve_fast();
    await_row_count(&app, "inbox_consumption", 1).await;
    wait_until_delivered(&app).await;
    run_audited(&app, &apply);
    assert_eq!(billing.ids(), ["delete-my-data".to_owned()].into());
    assert!(!dump_contains(&app, "Secret Name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_selection_is_a_warning_at_every_step() {
    let app = TestApp::ready().await;
    append_order(&app, "kept", "person-1", "Secret Name").await;

    // The aggregate's id is misspelled. `--key` gives the erasure its id.
    let preview = run_audited(&app, "events erase --aggregate persom-1 --key typo");
    approve_erasure(&app, "typo").await;
    let approved = app.run(&["erasures", "show", "typo"]);
    let result = run_audited(&app, "erasures apply typo");
    for output in [preview, approved, result] {
        assert!(output.contains("! WARNING: No event or stored record matches"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_skips_an_erased_dead_letter() {
    let app = TestApp::migrated().await;
    // Without an envelope, only the event's id and its topic identify the record.
    configure(&app, "format = \"payload\"");
    app.prepare();
    use_least_privilege(&app).await;
    let topic = dead_letter_topic(&app).await;
    let billing = Billing::subscribe(&app, &format!("dead-letter-topic = \"{topic}\"")).await;
    billing.respond(|_| 422);

    let _serving = app.serve_fast();
    append_order(&app, "erased", "a", "Secret Name").await;
    append_order(&app, "kept", "b", "Public Name").await;
    // Wait until both are in the dead-letter topic.
    read(&app, &topic, 2);
    erase(&app, "--aggregate a").await;

    billing.respond(|_| 200);
    let count = format!("replay count billing --topic {topic} --key again");
    run_audited(&app, &count);
    await_row_count(&app, "inbox_replay WHERE matched IS NOT NULL", 1).await;
    run_audited(&app, "replay begin again");
    await_row_count(&app, "inbox_replay WHERE state = 'DONE'", 1).await;
    assert_eq!(billing.ids(), ["kept".to_owned()].into());
}

/// The handler rejects the events whose ids start with `bad`.
#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_rust_consumer_neither_applies_nor_dead_letters_an_erased_event() {
    let app = TestApp::ready().await;
    let topic = dead_letter_topic(&app).await;
    let _relay = app.serve();
    append_order(&app, "bad-erased", "a", "Secret Name").await;
    append_order(&app, "good-erased", "a", "Secret Name").await;
    wait_until_delivered(&app).await;
    erase(&app, "--aggregate a").await;
    append_order(&app, "bad-new", "a", "New Name").await;
    append_order(&app, "good-new", "a", "New Name").await;

    let mut configuration = configuration(&app);
    configuration.dead_letter_topic = Some(topic.clone());
    let revenue = Revenue::start(&app, configuration);

    // Of the four records, only `good-new` is applied, and only `bad-new` is dead-lettered.
    await_row_count(&app, "inbox_partition WHERE next_offset = 4", 1).await;
    revenue.await_applied(1).await;
    let reader = crate::app::consumer(&app.brokers, &topic, 1);
    assert_eq!(reader.fetch_watermarks(&topic, 0, LIMIT).unwrap(), (0, 1));
    assert_eq!(read(&app, &topic, 1)[0].header("id"), Some("bad-new"));

    await_row_count(&app, "inbox_hold", 0).await;
    assert!(!dump_contains(&app, "Secret Name"));
}
