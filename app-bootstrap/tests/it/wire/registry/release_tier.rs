//! Each event reaches another service's webhook once and in its aggregate's order, although relays
//! are killed. The test combines features that other files test alone: Avro, scheduled events, a
//! header taken from the payload and the `crc32` partitioner. It runs in the release tier, the slow
//! tests that precede a release.

use super::{REGISTER, add_version, run, use_registry};
use crate::app::{LIMIT, PARTITIONS, TestApp, consumer};
use crate::inbox::external::Reader;
use crate::inbox::topics::fixture::{await_row_count, query_column};
use crate::status::await_status_problems;
use crate::wire::consumers::accept_and_record_bodies;
use crate::wire::{sql, wait_for, wait_until_delivered};
use rdkafka::message::{Headers as _, Message as _};
use testkit::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn each_event_takes_effect_once_and_in_order() {
    let mut registry = Server::start("registry", &[]);
    // `shop` publishes. `reader` has its own database, and a webhook subscription to the topic.
    let (shop, reader, url) =
        (TestApp::migrated().await, Reader::new("").await, registry.url().await);
    let (topic, bodies) = (&reader.app.topic, accept_and_record_bodies(&reader.billing));
    shop.edit("[kafka]", &format!(
        "[destinations.avro]\ntopic = '{topic}'\nformat = 'avro'\nkey = 'aggregate-id'\npartitioner = 'crc32'\nheaders.item = '{{/item}}'\n[kafka]"));
    for app in [&shop, &reader.app] {
        use_registry(app, &url);
    }

    add_version(&shop, "avro", 1);
    shop.run(&REGISTER);

    let (_subscriber, mut relays) =
        (reader.app.serve_fast(), [shop.serve_fast(), shop.serve_fast()]);

    for round in 0..4 {
        // Append 150 events to ten aggregates, and schedule 150 more over the next 1.5 seconds.
        sql(&shop, r#"SELECT countersign.append('shop.avro', 'a' || n % 10, '{"item": "tea"}'),
                             countersign.schedule(now() + n * interval '10 ms', 'shop.avro', 'a' || n % 10, '{"item": "tea"}')
                        FROM generate_series(1, 150) AS n"#).await;

        // Kill a relay once this round's scheduled events have begun to move to the outbox. Here,
        // only they have an event index above zero.
        wait_for(
            &shop,
            "EXISTS (SELECT FROM countersign.outbox_event WHERE aggregate_event_index > 0) \
                         AND (SELECT count(*) < 150 FROM countersign.outbox_scheduled)",
        )
        .await;
        relays[round % 2].kill();
        relays[round % 2] = shop.serve_fast();

        // Let them all move before the next round, because an append during a move has no defined
        // order.
        await_row_count(&shop, "outbox_scheduled", 0).await;
    }

    wait_until_delivered(&shop).await;
    // Four rounds of 300 events.
    reader.billing.receives(1_200).await;
    let verified = run(&shop, "outbox verify --destination avro");
    assert!(verified.replace(',', "").contains("1200  found"), "{verified}");

    for app in [&shop, &reader.app] {
        await_status_problems(app, &[]).await;
    }

    // Group both sides by aggregate.
    // The stable sort keeps the arrival order, which must be the outbox's.
    let mut bodies = bodies.lock().unwrap().clone();
    bodies.sort_by_key(|body| body["aggregate"]["id"].to_string());

    // `envelope_term` extracts the aggregate id from an envelope.
    let stored = "SELECT event_id FROM countersign.outbox_event ORDER BY countersign.envelope_term(envelope_bytes), position";
    assert_eq!(
        Vec::from_iter(bodies.iter().map(|body| body["eventId"].as_str().unwrap())),
        query_column(&shop, stored).await
    );

    // The records have the header that is taken from the payload.
    let consumer = consumer(&shop.brokers, topic, PARTITIONS);
    let record = consumer.poll(LIMIT).unwrap().unwrap();
    assert!(
        record.headers().unwrap().iter().any(|one| one.key == "item" && one.value == Some(b"tea"))
    );
}
