//! With `key-format = 'registry'`, a subscription decodes a record's key and uses it as the
//! aggregate id. Such a key is a zero byte, a 4-byte schema id and the encoded value. The framing
//! follows Confluent's `DualSchemaIdDeserializer.java`, and a key of type `bytes` follows its
//! `AbstractKafkaAvroSerializer.java`.
//!
//! An Avro string starts with twice its length, so `\x06c-7` is `c-7`. `inbox_hold` stores each
//! record that cannot be delivered (is held), and the later records of its key.

use super::use_mock_with;
use crate::history::erasure::erase;
use crate::inbox::external::Reader;
use crate::inbox::topics::fixture::await_row_count;
use crate::wire::assert_fails;
use crate::wire::consumers::{accept_and_record_bodies, wait_for_offset};
use serde_json::{Value, json};
use testkit::tcp_proxy::TcpProxy;

const DECODING: &str = "id = 'offset'\nkey-format = 'registry'";
/// `{"id": 1001}` under schema 1.
const ROW_KEY: &[u8] = b"\0\0\0\0\x01\xd2\x0f";

/// Starts a mock registry with four key schemas. It answers only requests that name the topic's key
/// subject.
async fn use_key_schemas(reader: &Reader) -> TcpProxy {
    let subject = format!("?subject={}-key", reader.app.topic);
    use_mock_with(&reader.app, move |target, _| {
        let row =
            json!({"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]});
        Some(match target.strip_suffix(&subject)? {
            "/schemas/ids/1" => json!({"schema": row.to_string()}),
            "/schemas/ids/2" => json!({"schema": r#""string""#}),
            "/schemas/ids/3" => json!({"schema": r#""bytes""#}),
            "/schemas/ids/4" => json!({
                "schemaType": "PROTOBUF",
                "schema": "syntax = 'proto3'; message Key { string sku = 1; }",
            }),
            _ => return None,
        })
    })
    .await
}

/// The aggregate id of each webhook request, in offset order.
fn aggregate_ids(bodies: &[Value]) -> Vec<String> {
    let mut bodies = Vec::from_iter(bodies);
    bodies.sort_by_key(|body| body["aggregate"]["sequence"].as_i64());
    let id = |body: &Value| body["aggregate"]["id"].as_str().unwrap().to_owned();
    bodies.into_iter().map(id).collect()
}

/// Without the setting, the aggregate id is the key's SHA-256. With it, a record or message becomes
/// JSON, a string its text, and bytes Base64 (`raw` is `cmF3`); a key without a schema id is
/// unchanged. The last key is truncated, so its record is held.
#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_names_its_entity_only_after_opting_in() {
    let reader = Reader::new("id = 'offset'").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    let _registry = use_key_schemas(&reader).await;
    reader.send(ROW_KEY, None, &[]).await;
    let serving = app.serve();
    wait_for_offset(app, 1).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("id = 'offset'", DECODING);
    let string_key = b"\0\0\0\0\x02\x06c-7";
    let bytes_key = b"\0\0\0\0\x03raw";
    let protobuf_key = b"\0\0\0\0\x04\0\x0a\x03tea";
    for key in [ROW_KEY, string_key, bytes_key, protobuf_key, b"plain"] {
        reader.send(key, None, &[]).await;
    }

    let schema_id_header = [("__key_schema_id", "\0\0\0\0\x02")];
    reader.send(b"\x06c-8", Some(b"{}"), &schema_id_header).await;
    let truncated_key = b"\0\0\0\0\x01\x80";
    reader.send(truncated_key, None, &[]).await;
    let _serving = app.serve();
    wait_for_offset(app, 8).await;

    let hash = domain_core::hashing::Sha256Digest::of(ROW_KEY).to_hex();
    let (row, product) = (r#"{"id":1001}"#, r#"{"sku":"tea"}"#);
    assert_eq!(
        aggregate_ids(&bodies.lock().unwrap()),
        [&hash, row, "c-7", "cmF3", product, "plain", "c-8"]
    );

    let held = "inbox_hold WHERE reason LIKE 'cannot decode the key: %schema 1%'";
    await_row_count(app, held, 1).await;
}

/// The keys decode to `c-7` and `ac-7`, and each has two stored records. Erasing `c-7` must leave
/// the other key's records, although its bytes contain `c-7` too.
#[tokio::test(flavor = "multi_thread")]
async fn erases_stored_records_by_their_decoded_key() {
    let reader = Reader::new(DECODING).await;
    let app = &reader.app;
    assert_fails(app, &["config", "check"], "needs registry.url");

    let _registry = use_key_schemas(&reader).await;
    for key in [&b"\0\0\0\0\x02\x06c-7"[..], b"\0\0\0\0\x02\x08ac-7"] {
        reader.send(key, Some(b"not JSON"), &[]).await;
        reader.send(key, Some(b"{}"), &[]).await;
    }

    let _serving = app.serve();
    await_row_count(app, "inbox_hold", 4).await;
    let erased = erase(app, "--aggregate c-7").await;
    assert_eq!(erased["erased"]["heldRecords"], 2);

    // The records of `ac-7` have offsets 2 and 3.
    await_row_count(app, "inbox_hold WHERE record_offset >= 2", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erases_an_oversized_record_whose_key_schema_was_not_cached() {
    let reader = Reader::new(&format!("{DECODING}\nrecord-bytes = 8192")).await;
    let app = &reader.app;
    let _registry = use_key_schemas(&reader).await;
    let value = json!({"note": "x".repeat(8_192)}).to_string();
    let key = b"\0\0\0\0\x02\x06c-7";
    reader.send(key, Some(value.as_bytes()), &[]).await;
    let _serving = app.serve();
    await_row_count(app, "inbox_hold WHERE reason LIKE '%limit of 8192'", 1).await;
    let erased = erase(app, "--aggregate c-7").await;
    assert_eq!(erased["erased"]["heldRecords"], 1);
}
