//! Erased events that are still in a topic: they are neither dead-lettered nor replayed.

use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{Billing, operate, rows};
use crate::history::erasure::{dump_contains, erase};
use crate::history::verify::use_least_privilege;
use crate::scene::{LIMIT, Scene};
use crate::wire::{append, configure, read, wait_until_delivered};
use rdkafka::consumer::Consumer as _;
use serde_json::json;

async fn order(scene: &Scene, id: &str, aggregate: &str, customer: &str) {
    let payload = json!({ "customer": customer, "total": "1", "lines": [] }).to_string();
    append(scene, "shop.order.placed", id, aggregate, &payload).await;
}

async fn dead_letter_topic(scene: &Scene) -> String {
    let topic = format!("{}_dead", scene.topic);
    scene.create_topic(&topic, 1).await;
    topic
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_skips_an_erased_dead_letter() {
    let scene = Scene::migrated().await;
    // Without an envelope, only the event's id and its topic identify the record.
    configure(&scene, "format = \"payload\"");
    scene.prepare();
    use_least_privilege(&scene).await;
    let topic = dead_letter_topic(&scene).await;
    let billing = Billing::subscribe(&scene, &format!("dead-letter-topic = \"{topic}\"")).await;
    billing.respond(|_| 422);
    let _serving = scene.serve_fast();
    order(&scene, "erased", "a", "Secret Name").await;
    order(&scene, "kept", "b", "Public Name").await;
    read(&scene, &topic, 2);
    erase(&scene, "--aggregate a").await;

    billing.respond(|_| 200);
    let count = format!("replay count billing --topic {topic} --key again");
    operate(&scene, &count);
    rows(&scene, "inbox_replay WHERE matched IS NOT NULL", 1).await;
    operate(&scene, "replay begin again");
    rows(&scene, "inbox_replay WHERE state = 'DONE'", 1).await;
    assert_eq!(billing.ids(), ["kept".to_owned()].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_batched_consumer_applies_an_erased_event_but_does_not_dead_letter_one() {
    let scene = Scene::ready().await;
    let topic = dead_letter_topic(&scene).await;
    let _relay = scene.serve();
    order(&scene, "bad-erased", "a", "Secret Name").await;
    order(&scene, "good-erased", "a", "Secret Name").await;
    wait_until_delivered(&scene).await;
    erase(&scene, "--aggregate a").await;
    order(&scene, "bad-new", "a", "New Name").await;
    order(&scene, "good-new", "a", "New Name").await;

    let mut configuration = configuration(&scene);
    configuration.dead_letter_topic = Some(topic.clone());
    let revenue = Revenue::start(&scene, configuration);
    revenue.applies(2).await;
    let reader = crate::scene::consumer(&scene.brokers, &topic, 1);
    assert_eq!(reader.fetch_watermarks(&topic, 0, LIMIT).unwrap(), (0, 1));
    assert_eq!(read(&scene, &topic, 1)[0].header("id"), Some("bad-new"));
    rows(&scene, "inbox_hold", 0).await;
    assert!(!dump_contains(&scene, "Secret Name"));
}
