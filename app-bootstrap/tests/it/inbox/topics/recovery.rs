//! A subscription loses and reorders no event when its database is restored or its destination
//! moves. After a restore it rewinds to the database's checkpoint, `inbox_partition.next_offset`.
//! After a move it finishes the previous topic first.
//!
//! `app(n)` has a topic with `n` partitions. `app.append` appends one event to `order-N` for each
//! number N that it gets. Failed records, and those behind them, are stored in `inbox_hold`.

use super::fixture::{
    Billing, RELAY_ONLY, audit_details, await_row_count, await_subscription, run_audited,
};
use super::{app, client};
use crate::app::{LIMIT, TestApp};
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
async fn publish_only(app: &TestApp, aggregates: impl Iterator<Item = u32>) {
    let relay = app.serve_profile(RELAY_ONLY);
    app.append(aggregates).await;
    // Wait until the relay has emptied its queue, and has recorded which topic it sends to.
    await_row_count(app, "outbox_waiting", 0).await;
    await_row_count(app, "outbox_topic", 1).await;
    relay.stop().await;
}

/// Moves the destination to a new topic, as the runbook says, and returns that topic.
async fn move_destination(app: &TestApp, partitions: i32) -> String {
    let topic = format!("{}.new", app.topic);
    app.create_topic(&topic, partitions).await;
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    app.edit(&setting(&app.topic), &setting(&topic));
    app.run(&["contracts", "publish"]);
    topic
}

async fn make_retries_due(app: &TestApp) {
    let due = "UPDATE countersign.inbox_hold SET retry_at = now() WHERE retry_at IS NOT NULL";
    testkit::postgres::execute(&app.url, due).await;
}

/// After the backup, three events are stored for a retry and Kafka's offset moves to 4. The restore
/// deletes those rows, so the subscription must rewind to its checkpoint, 1, and read them again.
#[tokio::test(flavor = "multi_thread")]
async fn posts_events_whose_backoff_was_lost_in_a_restore() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, r#"retry-schedule = ["1h"]"#).await;
    let serving = app.serve();
    app.append(0..1).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 1", 1).await;
    serving.stop().await;
    publish_only(&app, [1, 1, 2].into_iter()).await;
    let backup = Snapshot::take(&app.topic).await;

    billing.respond(|_| 500);
    let serving = app.serve();
    await_row_count(&app, "inbox_partition WHERE next_offset = 4", 1).await;
    serving.stop().await;
    backup.restore().await;

    billing.respond(|_| 200);
    let _serving = app.serve();
    billing.receives(4).await;
    billing.assert_order();
    assert_eq!(
        audit_details(&app, "offset_rewound").await,
        [json!({"topic": app.topic, "partition": 0, "checkpoint": 1, "committed": 4})]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn posts_lost_retries_before_later_events_after_a_failover_under_a_running_subscription() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, r#"retry-schedule = ["1h"]"#).await;
    // Another producer, because a failover of this outbox would reuse its sequence numbers.
    let producer: BaseProducer = client(&app).create().unwrap();
    let produce = |sequence: u32| {
        let envelope = format!(
            r#"{{"envelopeVersion":1,"eventId":"e-{sequence}","contractId":"shop.order.placed","payloadVersion":1,"logicalDestination":"shop-events","aggregate":{{"type":"order","id":"a","sequence":{sequence},"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"c","contentType":"application/json","payload":{{}}}}"#
        );
        let record = BaseRecord::to(&app.topic).key("a").payload(&envelope);
        producer.send(record).unwrap();
        producer.flush(LIMIT).unwrap();
    };

    let _serving = app.serve();
    produce(1);
    await_row_count(&app, "inbox_partition WHERE next_offset = 1", 1).await;

    // The standby will lack the stored retries of events 2 and 3.
    let standby = Snapshot::take(&app.topic).await;

    billing.respond(|_| 500);
    (2..=3).for_each(produce);
    await_row_count(&app, "inbox_partition WHERE next_offset = 3", 1).await;
    billing.respond(|_| 200);
    standby.restore().await;
    produce(4);
    billing.receives(4).await;
    billing.assert_order();
}

/// The SQL function `previous_topics` tells a subscription which topics to finish first. When it
/// returns none, the three events in the old topic stay unread, and only the one in the new topic
/// arrives.
#[tokio::test(flavor = "multi_thread")]
async fn ignores_the_previous_topic_when_the_rule_is_disabled_in_sql() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve();
    await_row_count(&app, "inbox_partition", 1).await;
    serving.stop().await;
    publish_only(&app, 0..3).await;

    let topic = move_destination(&app, 1).await;
    let disable = "CREATE OR REPLACE FUNCTION countersign.previous_topics(
                       consumer text, topic_name text, declared text[], single_topic boolean
                   ) RETURNS TABLE (topic text, is_read boolean) LANGUAGE sql AS 'SELECT NULL, false WHERE false'";
    testkit::postgres::execute(&app.url, disable).await;

    app.append(3..4).await;
    let _serving = app.serve();
    let finished = format!("inbox_partition WHERE topic = '{topic}' AND next_offset = 1");
    await_row_count(&app, &finished, 1).await;
    assert_eq!(billing.ids().len(), 1);
}

/// Aggregates 1 and 2 are in backoff, so only the three events of aggregate 3 arrive at first. The
/// four stored records of the old topic move with the subscription, and two from the new topic wait
/// behind them.
#[tokio::test(flavor = "multi_thread")]
async fn posts_unread_and_stored_events_in_order_after_a_topic_move() {
    let app = app(3).await;
    let billing = Billing::subscribe(&app, r#"retry-schedule = ["1h"]"#).await;
    billing.respond(|_| 500);
    let serving = app.serve();
    app.append([1, 1, 2].into_iter()).await;
    await_row_count(&app, "inbox_hold", 3).await;
    serving.stop().await;
    publish_only(&app, [1, 3, 3].into_iter()).await;

    let topic = move_destination(&app, 1).await;
    billing.respond(|_| 200);
    app.append(1..=3).await;

    let _serving = app.serve();
    billing.receives(3).await;
    await_subscription(&app, json!({"topic": topic, "state": "ACTIVE", "stored": 6, "unread": 0}))
        .await;
    make_retries_due(&app).await;
    billing.receives(9).await;
    billing.assert_order();
    let moves = audit_details(&app, "topic_moved").await;
    assert_eq!((moves.len(), &moves[0]["storedRecords"]), (1, &json!(4)));
}

#[tokio::test(flavor = "multi_thread")]
async fn stops_until_reset_when_the_previous_topic_was_deleted() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve();
    app.append(0..1).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 1", 1).await;
    await_row_count(&app, "outbox_topic", 1).await;
    serving.stop().await;
    let topic = move_destination(&app, 1).await;
    app.kafka().delete().await;

    app.append(1..2).await;
    let serving = app.serve();
    await_subscription(&app, json!({"topic": app.topic, "state": "LOG_TRUNCATED"})).await;
    serving.logged("LOG_TRUNCATED").await;
    assert_eq!(billing.ids().len(), 1);

    run_audited(&app, "subscriptions reset billing");
    billing.receives(2).await;
    await_subscription(&app, json!({"topic": topic, "state": "ACTIVE"})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_in_the_outboxs_database_follows_a_topic_move() {
    let app = app(1).await;
    let pool = sqlx::PgPool::connect(&app.url).await.unwrap();
    let applied = Arc::new(watch::Sender::new(Vec::new()));

    // Runs a consumer on the topic until `events` events have been applied in total.
    let consume = async |topic: &str, events: usize| {
        let (log, mut seen) = (Arc::clone(&applied), applied.subscribe());
        let brokers: Vec<_> = app.brokers.split(',').collect();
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

    let serving = app.serve();
    app.append(1..=1).await;
    consume(&app.topic, 1).await;

    // This event stays unread in the old topic.
    app.append(2..=2).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    await_row_count(&app, "outbox_topic", 1).await;
    serving.stop().await;

    let topic = move_destination(&app, 2).await;
    let _serving = app.serve();
    app.append(3..=3).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    consume(&topic, 3).await;
    assert_eq!(*applied.borrow(), ["order-1", "order-2", "order-3"]);
}
