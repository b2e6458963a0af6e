//! Two records are twins if they have the same value and get the same id from the subscription's
//! `id` rule, but differ in type or key. The later twin is held as an `IDENTITY_COLLISION`, while a
//! true duplicate is dropped.
//!
//! A held record is stored in `inbox_hold` for an operator. `Reader` is the subscription `billing`
//! with a producer for its topic, and `reader.send` takes a key, a value and headers. Records are
//! numbered by their offsets.

use super::external::Reader;
use crate::inbox::topics::fixture::{await_row_count, query_column};
use crate::wire::consumers::{accept_and_record_bodies, resolve_held_record, wait_for_offset};
use crate::wire::sql;
use countersign_consumer::{Consumer, Mapping, Received};
use serde_json::Value;

const VALUE: Option<&[u8]> = Some(br#"{"ref":"p2"}"#);
const RULE: &str = "id = 'json:/ref'";

async fn collision_offsets(reader: &Reader) -> Vec<String> {
    let held = "SELECT record_offset::text FROM countersign.inbox_hold WHERE trouble = 'IDENTITY_COLLISION' ORDER BY 1";
    query_column(&reader.app, held).await
}

/// Sends `VALUE` under one key once for each type, which it puts in this header.
async fn send_types(reader: &Reader, header: &str, types: &[&str]) {
    for kind in types {
        reader.send(b"k", VALUE, &[(header, kind)]).await;
    }
}

/// Record 1 is a duplicate of record 0, because JSON quotes around a type are ignored. Record 2 has
/// another type and record 3 another key, so both are held.
#[tokio::test(flavor = "multi_thread")]
async fn holds_a_twin_and_drops_a_duplicate() {
    let reader = Reader::new(RULE).await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    send_types(&reader, "type", &["Sent", "\"Sent\"", "Lost"]).await;
    let _serving = app.serve();
    wait_for_offset(app, 3).await;
    reader.send(b"other", VALUE, &[("type", "Sent")]).await;
    wait_for_offset(app, 4).await;
    assert_eq!(collision_offsets(&reader).await, ["2", "3"]);

    // `twin_hash` is the inbox's hash of the key and type. An earlier release stored none.
    // Without it, a twin is dropped as a duplicate.
    sql(app, "UPDATE countersign.inbox_consumption SET twin_hash = NULL").await;
    reader.send(b"third", VALUE, &[]).await;
    wait_for_offset(app, 5).await;
    await_row_count(app, "inbox_hold", 2).await;
    assert_eq!(bodies.lock().unwrap().len(), 1);
}

/// Types that were read under different `type-header` settings cannot be compared. After the
/// change, a copy of the first record has no type, but must be dropped as a duplicate instead of
/// being held.
#[tokio::test(flavor = "multi_thread")]
async fn compares_the_configured_type_header_until_the_setting_changes() {
    let reader = Reader::new(&format!("{RULE}\ntype-header = 'kind'")).await;
    let app = &reader.app;
    send_types(&reader, "kind", &["Sent", "Lost"]).await;
    let serving = app.serve();
    wait_for_offset(app, 2).await;
    assert_eq!(collision_offsets(&reader).await, ["1"]);

    resolve_held_record(app, "skip", "IDENTITY_COLLISION").await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("type-header = 'kind'", "");
    send_types(&reader, "kind", &["Sent"]).await;
    let _serving = app.serve();
    wait_for_offset(app, 3).await;
    assert_eq!(collision_offsets(&reader).await, [""; 0]);
}

/// Skipping the rejected record 0 also discards its duplicate, record 1. Record 2 has another type,
/// so it stays and is held as a collision.
#[tokio::test(flavor = "multi_thread")]
async fn skipping_a_record_keeps_its_twin() {
    let reader = Reader::new(&format!("{RULE}\nretry-schedule = ['10ms']")).await;
    let app = &reader.app;
    reader.billing.respond(|_| 400);
    send_types(&reader, "type", &["Sent", "Sent", "Lost"]).await;

    let _serving = app.serve();
    wait_for_offset(app, 3).await;
    resolve_held_record(app, "skip", "HANDLER_FAILED").await;
    assert_eq!(
        query_column(app, "SELECT record_offset::text FROM countersign.inbox_hold").await,
        ["2"]
    );

    await_row_count(app, "inbox_hold WHERE trouble = 'IDENTITY_COLLISION'", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_consumer_holds_a_twin() {
    let reader = Reader::new("").await;
    let app = &reader.app;
    send_types(&reader, "type", &["Sent", "Sent", "Lost"]).await;
    let consumer = Consumer::with_pool("revenue", &sqlx::PgPool::connect_lazy(&app.url).unwrap())
        .handle_any(async |_, _: Received<Value>| Ok(()))
        .mapping(Mapping::default().id("json:/ref"))
        .subscribe(super::rust_consumer::configuration(app))
        .unwrap();
    consumer.run(wait_for_offset(app, 3)).await.unwrap();
    assert_eq!(collision_offsets(&reader).await, ["2"]);
}
