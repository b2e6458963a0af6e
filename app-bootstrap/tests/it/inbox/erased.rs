//! Erased events that are still in a topic: they are neither dead-lettered nor replayed.

use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{Billing, await_row_count, run_audited};
use crate::app::{LIMIT, TestApp};
use crate::history::erasure::{dump_contains, erase};
use crate::history::verify::use_least_privilege;
use crate::wire::{append, configure, read, wait_until_delivered};
use rdkafka::consumer::Consumer as _;
use serde_json::json;

async fn append_order(app: &TestApp, id: &str, aggregate: &str, customer: &str) {
    let payload = json!({ "customer": customer, "total": "1", "lines": [] }).to_string();
    append(app, "shop.order.placed", id, aggregate, &payload).await;
}

async fn dead_letter_topic(app: &TestApp) -> String {
    let topic = format!("{}_dead", app.topic);
    app.create_topic(&topic, 1).await;
    topic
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

/// The handler rejects the events whose ids start with `bad`. An erasure does not change the topic,
/// so the consumer still applies `good-erased`. It drops `bad-erased`, because a dead letter would
/// be a new copy of erased data.
#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_batched_consumer_applies_an_erased_event_but_does_not_dead_letter_one() {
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
    revenue.await_applied(2).await;
    let reader = crate::app::consumer(&app.brokers, &topic, 1);
    assert_eq!(reader.fetch_watermarks(&topic, 0, LIMIT).unwrap(), (0, 1));
    assert_eq!(read(&app, &topic, 1)[0].header("id"), Some("bad-new"));

    await_row_count(&app, "inbox_hold", 0).await;
    assert!(!dump_contains(&app, "Secret Name"));
}
