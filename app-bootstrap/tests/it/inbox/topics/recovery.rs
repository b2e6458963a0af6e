//! Restores and topic moves under a webhook subscription.

use super::fixture::{Billing, RELAY_ONLY, audited, listed, operate, rows};
use super::{client, scene};
use crate::scene::{LIMIT, Scene};
use countersign_consumer::{Configuration, Connection, Consumer, Received};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::json;
use std::sync::Arc;
use testkit::snapshot::Snapshot;
use tokio::sync::watch;

#[derive(serde::Serialize, serde::Deserialize)]
struct OrderPlaced {}

impl countersign::Event for OrderPlaced {
    fn contract() -> &'static countersign::Contract {
        static CONTRACT: countersign::Contract =
            countersign::Contract::new("shop.order.placed", 1, r#"{"type": "object"}"#);
        &CONTRACT
    }
}

/// Sends events to the topic without running the subscription.
async fn relay(scene: &Scene, aggregates: impl Iterator<Item = u32>) {
    let relay = scene.serve_profile(RELAY_ONLY);
    scene.append(aggregates).await;
    rows(scene, "outbox_waiting", 0).await;
    rows(scene, "outbox_topic", 1).await;
    relay.stop().await;
}

/// Moves the destination to a new topic, as the runbook says, and returns that topic.
async fn move_destination(scene: &Scene, partitions: i32) -> String {
    let topic = format!("{}.new", scene.topic);
    scene.create_topic(&topic, partitions).await;
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    scene.edit(&setting(&scene.topic), &setting(&topic));
    scene.run(&["contracts", "publish"]);
    topic
}

async fn make_retries_due(scene: &Scene) {
    let due = "UPDATE countersign.inbox_hold SET retry_at = now() WHERE retry_at IS NOT NULL";
    testkit::postgres::execute(&scene.url, due).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_events_whose_backoff_was_lost_in_a_restore() {
    let scene = scene(1).await;
    let billing = Billing::subscribe(&scene, r#"retry-schedule = ["1h"]"#).await;
    let serving = scene.serve();
    scene.append(0..1).await;
    rows(&scene, "inbox_partition WHERE next_offset = 1", 1).await;
    serving.stop().await;
    relay(&scene, [1, 1, 2].into_iter()).await;
    let backup = Snapshot::take(&scene.topic).await;

    billing.respond(|_| 500);
    let serving = scene.serve();
    rows(&scene, "inbox_partition WHERE next_offset = 4", 1).await;
    serving.stop().await;
    backup.restore().await;

    billing.respond(|_| 200);
    let _serving = scene.serve();
    billing.receives(4).await;
    billing.assert_order();
    assert_eq!(
        audited(&scene, "offset_rewound").await,
        [json!({"topic": scene.topic, "partition": 0, "checkpoint": 1, "committed": 4})]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_lost_retries_before_later_events_after_a_failover_under_a_running_subscription() {
    let scene = scene(1).await;
    let billing = Billing::subscribe(&scene, r#"retry-schedule = ["1h"]"#).await;
    // Another producer, because a failover of this outbox would reuse its sequence numbers.
    let producer: BaseProducer = client(&scene).create().unwrap();
    let produce = |sequence: u32| {
        let envelope = format!(
            r#"{{"envelopeVersion":1,"eventId":"e-{sequence}","contractId":"shop.order.placed","payloadVersion":1,"logicalDestination":"shop-events","aggregate":{{"type":"order","id":"a","sequence":{sequence},"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"c","contentType":"application/json","payload":{{}}}}"#
        );
        let record = BaseRecord::to(&scene.topic).key("a").payload(&envelope);
        producer.send(record).unwrap();
        producer.flush(LIMIT).unwrap();
    };
    let _serving = scene.serve();
    produce(1);
    rows(&scene, "inbox_partition WHERE next_offset = 1", 1).await;
    let standby = Snapshot::take(&scene.topic).await;

    billing.respond(|_| 500);
    (2..=3).for_each(produce);
    rows(&scene, "inbox_partition WHERE next_offset = 3", 1).await;
    billing.respond(|_| 200);
    standby.restore().await;
    produce(4);
    billing.receives(4).await;
    billing.assert_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn ignores_the_previous_topic_when_the_rule_is_disabled_in_sql() {
    let scene = scene(1).await;
    let billing = Billing::subscribe(&scene, "").await;
    let serving = scene.serve();
    rows(&scene, "inbox_partition", 1).await;
    serving.stop().await;
    relay(&scene, 0..3).await;
    let topic = move_destination(&scene, 1).await;
    let disable = "CREATE OR REPLACE FUNCTION countersign.previous_topics(
                       consumer text, topic_name text, declared text[], single_topic boolean
                   ) RETURNS TABLE (topic text, is_read boolean) LANGUAGE sql AS 'SELECT NULL, false WHERE false'";
    testkit::postgres::execute(&scene.url, disable).await;

    scene.append(3..4).await;
    let _serving = scene.serve();
    let finished = format!("inbox_partition WHERE topic = '{topic}' AND next_offset = 1");
    rows(&scene, &finished, 1).await;
    assert_eq!(billing.ids().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_unread_and_stored_events_in_order_after_a_topic_move() {
    let scene = scene(3).await;
    let billing = Billing::subscribe(&scene, r#"retry-schedule = ["1h"]"#).await;
    billing.respond(|_| 500);
    let serving = scene.serve();
    scene.append([1, 1, 2].into_iter()).await;
    rows(&scene, "inbox_hold", 3).await;
    serving.stop().await;
    relay(&scene, [1, 3, 3].into_iter()).await;

    let topic = move_destination(&scene, 1).await;
    billing.respond(|_| 200);
    scene.append(1..=3).await;
    let _serving = scene.serve();
    billing.receives(3).await;
    listed(
        &scene,
        json!({"topic": topic, "state": "ACTIVE", "stored": 6, "unread": 0}),
    )
    .await;
    make_retries_due(&scene).await;
    billing.receives(9).await;
    billing.assert_order();
    let moves = audited(&scene, "topic_moved").await;
    assert_eq!((moves.len(), &moves[0]["storedRecords"]), (1, &json!(4)));
}

#[tokio::test(flavor = "multi_thread")]
async fn stops_until_reset_when_the_previous_topic_was_deleted() {
    let scene = scene(1).await;
    let billing = Billing::subscribe(&scene, "").await;
    let serving = scene.serve();
    scene.append(0..1).await;
    rows(&scene, "inbox_partition WHERE next_offset = 1", 1).await;
    rows(&scene, "outbox_topic", 1).await;
    serving.stop().await;
    let topic = move_destination(&scene, 1).await;
    scene.kafka().delete().await;

    scene.append(1..2).await;
    let serving = scene.serve();
    listed(
        &scene,
        json!({"topic": scene.topic, "state": "LOG_TRUNCATED"}),
    )
    .await;
    serving.logged("LOG_TRUNCATED").await;
    assert_eq!(billing.ids().len(), 1);
    operate(&scene, "subscriptions reset billing");
    billing.receives(2).await;
    listed(&scene, json!({"topic": topic, "state": "ACTIVE"})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_in_the_outboxs_database_follows_a_topic_move() {
    let scene = scene(1).await;
    let pool = sqlx::PgPool::connect(&scene.url).await.unwrap();
    let applied = Arc::new(watch::Sender::new(Vec::new()));
    let consume = async |topic: &str, events: usize| {
        let (log, mut seen) = (Arc::clone(&applied), applied.subscribe());
        let brokers: Vec<_> = scene.brokers.split(',').collect();
        let consumer = Consumer::new("revenue", &pool)
            .on(move |tx, order: Received<OrderPlaced>| {
                log.send_modify(|ids| ids.push(order.event.aggregate.id().as_str().to_owned()));
                async move { Ok(tx) }
            })
            .subscribe(Configuration::new(Connection::plaintext(&brokers), topic))
            .unwrap();
        let done = async { drop(seen.wait_for(|ids| ids.len() >= events).await) };
        let run = tokio::time::timeout(LIMIT, consumer.run(done));
        run.await.unwrap().unwrap();
    };
    let serving = scene.serve();
    scene.append(1..=1).await;
    consume(&scene.topic, 1).await;
    scene.append(2..=2).await;
    rows(&scene, "outbox_waiting", 0).await;
    rows(&scene, "outbox_topic", 1).await;
    serving.stop().await;

    let topic = move_destination(&scene, 2).await;
    let _serving = scene.serve();
    scene.append(3..=3).await;
    rows(&scene, "outbox_waiting", 0).await;
    consume(&topic, 3).await;
    assert_eq!(*applied.borrow(), ["order-1", "order-2", "order-3"]);
}
