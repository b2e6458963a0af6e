//! Scheduled and direct Avro events, with declared headers and `crc32`, from one database to another under relay kills.

use super::{REGISTER, add_version, run, use_registry};
use crate::app::{LIMIT, PARTITIONS, TestApp, consumer};
use crate::inbox::external::Reader;
use crate::inbox::topics::fixture::{rows, texts};
use crate::status::shows;
use crate::wire::consumers::accept;
use crate::wire::{sql, wait_for, wait_until_delivered};
use rdkafka::message::{Headers as _, Message as _};
use testkit::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn each_event_takes_effect_once_and_in_order() {
    let mut registry = Server::start("registry", &[]);
    let (shop, reader, url) = (
        TestApp::migrated().await,
        Reader::new("").await,
        registry.url().await,
    );
    let (topic, bodies) = (&reader.app.topic, accept(&reader.billing));
    shop.edit("[kafka]", &format!(
        "[destinations.avro]\ntopic = '{topic}'\nformat = 'avro'\nkey = 'aggregate-id'\npartitioner = 'crc32'\nheaders.item = '{{/item}}'\n[kafka]"));
    for app in [&shop, &reader.app] {
        use_registry(app, &url);
    }
    add_version(&shop, "avro", 1);
    shop.run(&REGISTER);
    let (_subscriber, mut relays) = (
        reader.app.serve_fast(),
        [shop.serve_fast(), shop.serve_fast()],
    );
    for round in 0..4 {
        sql(&shop, r#"SELECT countersign.append('shop.avro', 'a' || n % 10, '{"item": "tea"}'),
                             countersign.schedule(now() + n * interval '10 ms', 'shop.avro', 'a' || n % 10, '{"item": "tea"}')
                        FROM generate_series(1, 150) AS n"#).await;
        wait_for(
            &shop,
            "EXISTS (SELECT FROM countersign.outbox_event WHERE aggregate_event_index > 0) \
                         AND (SELECT count(*) < 150 FROM countersign.outbox_scheduled)",
        )
        .await;
        relays[round % 2].kill();
        relays[round % 2] = shop.serve_fast();
        // A direct append that overlaps a move has no defined order.
        rows(&shop, "outbox_scheduled", 0).await;
    }
    wait_until_delivered(&shop).await;
    reader.billing.receives(1_200).await;
    let verified = run(&shop, "outbox verify --destination avro");
    assert!(
        verified.replace(',', "").contains("1200  found"),
        "{verified}"
    );
    for app in [&shop, &reader.app] {
        shows(app, &[]).await;
    }
    let mut bodies = bodies.lock().unwrap().clone();
    bodies.sort_by_key(|body| body["aggregate"]["id"].to_string());
    let stored = "SELECT event_id FROM countersign.outbox_event ORDER BY countersign.envelope_term(envelope_bytes), position";
    assert_eq!(
        Vec::from_iter(bodies.iter().map(|body| body["eventId"].as_str().unwrap())),
        texts(&shop, stored).await
    );
    let consumer = consumer(&shop.brokers, topic, PARTITIONS);
    let record = consumer.poll(LIMIT).unwrap().unwrap();
    assert!(
        record
            .headers()
            .unwrap()
            .iter()
            .any(|one| one.key == "item" && one.value == Some(b"tea"))
    );
}
