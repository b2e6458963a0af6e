//! A subscription decodes records with the schema registry, and delivers them as JSON. It waits
//! during a registry outage, and holds only the records that cannot be decoded. A held record is
//! stored in `inbox_hold` for an operator, and blocks the later records of its key.
//!
//! `Reader` is a subscription to another producer's topic, and `billing` is its webhook receiver.
//! The setting `id = 'json:/item'` takes the event id from the payload's `item`.

use super::{PUBLISH, add_destination, add_version, use_mock, values};
use crate::app::TestApp;
use crate::history::erasure::{dump_contains, erase};
use crate::inbox::external::Reader;
use crate::inbox::topics::fixture::{Billing, await_row_count, query_column};
use crate::status::await_status_problems;
use crate::wire::append;
use crate::wire::consumers::{
    accept_and_record_bodies, replay, resolve_held_record, wait_for_offset,
};
use serde_json::{Value, json};

/// `{"item": "tea"}` in Avro, after Confluent's prefix: a zero byte and schema id 1.
const TEA: &[u8] = b"\0\0\0\0\x01\x06tea";

#[tokio::test(flavor = "multi_thread")]
async fn waits_out_an_outage_and_holds_only_the_keys_of_bad_records() {
    let reader = Reader::new("id = 'json:/item'").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    let mut registry = use_mock(app).await;
    registry.cut().await;

    let truncated = &TEA[..8];
    let unknown_schema_id = b"\0\0\0\0\x09\x06tea";
    let impossible_string_length = b"\0\0\0\0\x01\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    // The mock's schema 2 is a linked list, in which each byte 2 opens another node.
    let nested_too_deeply = [&b"\0\0\0\0\x02"[..], &vec![2; 100_000]].concat();
    let records = [truncated, unknown_schema_id, impossible_string_length, &nested_too_deeply, TEA];

    // Each record has its own key, so that none blocks another.
    for (value, key) in records.into_iter().zip(b'a'..) {
        reader.send(&[key], Some(value), &[]).await;
    }

    let _serving = app.serve_fast();
    let status = await_status_problems(app, &["CONSUMER_WAITS"]).await.to_string();
    assert!(status.contains("the schema registry is unavailable"), "{status}");
    await_row_count(app, "inbox_hold", 0).await;

    // With the registry back, the four bad records are held and the valid one is delivered.
    registry.restore().await;
    wait_for_offset(app, 5).await;
    await_row_count(app, "inbox_hold WHERE trouble = 'UNREADABLE' AND reason LIKE '%schema %'", 4)
        .await;
    assert_eq!(bodies.lock().unwrap()[0]["payload"], json!({"item": "tea"}));

    await_status_problems(app, &["RECORDS_HELD"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_bytes_and_can_be_replayed() {
    let reader = Reader::new(
        "id = 'json:/item'\ndead-letter-topic = 'TOPIC.dead'\nretry-schedule = ['10ms']",
    )
    .await;
    let (app, dead) = (&reader.app, format!("{}.dead", reader.app.topic));
    let _registry = use_mock(app).await;
    app.create_topic(&dead, 1).await;
    reader.billing.respond(|_| 422);
    reader.send(b"k", Some(TEA), &[]).await;
    let _serving = app.serve();
    assert_eq!(values(app, &dead, 1), [TEA]);

    await_row_count(app, "inbox_hold", 0).await;
    let bodies = accept_and_record_bodies(&reader.billing);
    replay(app, &dead, 1).await;
    assert_eq!(bodies.lock().unwrap()[0]["payload"], json!({"item": "tea"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_records_of_own_events_can_be_erased_and_retried_after_a_restart() {
    let app = TestApp::migrated().await;
    let _registry = use_mock(&app).await;
    add_destination(&app, "avro").await;
    add_version(&app, "avro", 1);
    app.run(&PUBLISH);

    let billing = Billing::subscribe(&app, "retry-schedule = ['10ms']").await;
    // Subscribe to the Avro destination instead of the default one.
    app.edit(
        "\"shop-events\"\ncontracts = [\"shop.order.placed\"]",
        "'avro'\ncontracts = ['shop.avro']",
    );

    billing.respond(|_| 422);
    append(&app, "shop.avro", "erased", "a", r#"{"item": "a private matter"}"#).await;
    append(&app, "shop.avro", "kept", "b", r#"{"item": "tea"}"#).await;
    let serving = app.serve();
    await_row_count(&app, "inbox_hold WHERE trouble = 'HANDLER_FAILED'", 2).await;
    assert_eq!(erase(&app, "--aggregate a").await["erased"]["heldRecords"], 1);
    assert!(!dump_contains(&app, "a private matter"));
    assert_eq!(serving.stop().await, Some(0));

    let bodies = accept_and_record_bodies(&billing);
    resolve_held_record(&app, "retry", "HANDLER_FAILED").await;
    let _serving = app.serve();
    await_row_count(&app, "inbox_hold", 0).await;

    // Only the event `kept` is left, and the receiver got its original envelope.
    let stored = query_column(
        &app,
        "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event",
    )
    .await;
    assert_eq!(*bodies.lock().unwrap(), [serde_json::from_str::<Value>(&stored[0]).unwrap()]);
}

mod release_tier {
    use super::*;
    use crate::wire::sql;
    use countersign_consumer::{Consumer, Mapping, Received, Registry};
    use testkit::service::registry::{FORMATS, convert, request, write_schema};

    #[tokio::test(flavor = "multi_thread")]
    async fn confluent_records_reach_a_webhook_and_a_rust_handler_once() {
        let mut registry = testkit::server::Server::start("registry", &[]);
        let reader = Reader::new("id = 'json:/item'").await;
        let (app, bodies, url) =
            (&reader.app, accept_and_record_bodies(&reader.billing), registry.url().await);
        super::super::use_registry(app, &url);

        let mut requests = Vec::new();
        for format in FORMATS {
            requests.push(request(
                format,
                &write_schema(app, format, 1),
                &json!({ "item": format }),
            ));
            requests.push(request(
                format,
                &write_schema(app, format, 2),
                &json!({ "item": format!("{format} é"), "count": 2 }),
            ));
        }

        // Encode the six payloads with Confluent's serializers, and send each twice.
        for value in convert(app, &url, &requests).iter().cycle().take(2 * requests.len()) {
            reader
                .send(b"k", Some(&serde_json::from_value::<Vec<u8>>(value.clone()).unwrap()), &[])
                .await;
        }

        let _serving = app.serve();
        sql(app, "CREATE TABLE seen (payload json, place serial)").await;
        let consumer = Consumer::new("revenue", &sqlx::PgPool::connect_lazy(&app.url).unwrap())
            .on_any(|mut tx, received: Received<Value>| async move {
                sqlx::query("INSERT INTO seen VALUES ($1::json)")
                    .bind(received.payload.to_string())
                    .execute(&mut *tx)
                    .await?;
                Ok(tx)
            })
            .mapping(Mapping::default().id("json:/item"))
            .registry(Registry::new(&url, None).unwrap())
            .subscribe(crate::inbox::rust_consumer::configuration(app))
            .unwrap();

        // The offsets of the two consumers, 12 each, are added up.
        consumer.run(wait_for_offset(app, 24)).await.unwrap();

        assert_eq!(
            query_column(app, "SELECT reason FROM countersign.inbox_hold WHERE reason IS NOT NULL")
                .await,
            [""; 0]
        );

        let payloads =
            |all: &[Value]| Value::from_iter(all.iter().map(|one| one["payload"].clone()));
        let handled =
            query_column(app, "SELECT json_agg(payload ORDER BY place)::text FROM seen").await;
        assert_eq!(serde_json::from_str::<Value>(&handled[0]).unwrap(), payloads(&requests));
        assert_eq!(payloads(&bodies.lock().unwrap()), payloads(&requests));
    }
}
