//! On a topic with several schema types, a subscription passes each record's type name to its
//! receiver and can filter by it, also inside an Avro union. A value is a zero byte, a 4-byte
//! schema id from `use_bank_schemas` and the body. A record in Apicurio's own framing is held,
//! which means that it is stored in `inbox_hold` for an operator.
//!
//! The Avro records have a string `id` and an integer `n`, and Avro doubles lengths and integers.
//! The body `\0\x02` is thus `{"id": "", "n": 1}`. `bank_value(branch, id, n)` encodes a value of
//! their union, in which branch 0 is `bank.Deposited` and branch 1 is `bank.Withdrawn`.

use super::{PUBLISH, add_destination, run, use_mock_with, values};
use crate::app::TestApp;
use crate::inbox::external::Reader;
use crate::inbox::external_metadata::record_requests;
use crate::inbox::topics::fixture::{Billing, await_row_count, query_column};
use crate::wire::consumers::{resolve_held_record, wait_for_offset};
use crate::wire::{append, assert_fails};
use serde_json::{Value, json};
use testkit::service::mock_registry::{bank_union, bank_value};
use testkit::tcp_proxy::TcpProxy;

const AUDIT: &str = "syntax = 'proto3'; package bank; import 'google/protobuf/any.proto';
    message Audit { google.protobuf.Any detail = 1; }";

/// Starts a mock registry with these schema ids:
///
/// 1. The Avro union, which refers to its records' own subjects, as Confluent advises.
/// 2. The Avro record `bank.Deposited`.
/// 3. The Avro record `bank.Withdrawn`.
/// 4. The Protobuf message `bank.Audit`.
/// 5. A JSON Schema with the title `Bank note`.
async fn use_bank_schemas(app: &TestApp) -> TcpProxy {
    use_mock_with(app, |target, _| {
        let names = ["bank.Deposited", "bank.Withdrawn"];
        let record = |branch: usize| json!({"id": branch + 2, "version": 1, "schema": bank_union()[branch].to_string()});
        // The path's segments after `/schemas` or `/subjects`.
        let path = Vec::from_iter(target.split('?').next()?.split('/').skip(2));

        Some(match path[..] {
            ["ids", "1"] | ["bank", ..] => {
                let references = names.map(|name| json!({"name": name, "subject": name, "version": 1}));
                json!({"id": 1, "schema": json!(names).to_string(), "references": references})
            }
            ["ids", "2"] | ["bank.Deposited", ..] => record(0),
            ["ids", "3"] | ["bank.Withdrawn", ..] => record(1),
            ["ids", "4"] => json!({"schemaType": "PROTOBUF", "schema": AUDIT}),
            ["ids", "5"] => json!({"schemaType": "JSON", "schema": r#"{"title": "Bank note"}"#}),
            _ => return None,
        })
    })
    .await
}

/// The expected metadata headers of one request per type name.
fn schema_types(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"countersign-schema-type": name})).collect()
}

/// The payloads and metadata that a subscription delivers for the values of one key.
async fn deliver(settings: &str, values: &[&[u8]]) -> (Value, Value) {
    let reader = Reader::new(settings).await;
    let (app, requests) = (&reader.app, record_requests(&reader.billing));
    let _registry = use_bank_schemas(app).await;
    // The producer's header must not reach the receiver in place of the real type name.
    for value in values {
        reader.send(b"k", Some(value), &[("countersign-schema-type", "forged")]).await;
    }
    let _serving = app.serve();
    wait_for_offset(app, values.len()).await;
    requests("payload")
}

#[tokio::test(flavor = "multi_thread")]
async fn always_passes_the_schemas_type_name() {
    let deposited = b"\0\0\0\0\x02\0\x02";
    let withdrawn = b"\0\0\0\0\x03\0\x02";
    let note = b"\0\0\0\0\x05{}";
    let (_, metadata) = deliver("id = 'offset'", &[deposited, withdrawn, note]).await;
    assert_eq!(metadata, schema_types(&["bank.Deposited", "bank.Withdrawn", "Bank%20note"]));
}

/// Only `bank.Withdrawn` is mapped. The first three values are `bank.Deposited`, so they are
/// skipped, including the corrupt one and the one inside a union.
#[tokio::test(flavor = "multi_thread")]
async fn maps_and_filters_by_the_schemas_type_name() {
    let settings = "id = 'offset'\ntype-from = 'schema'\ncontracts = ['bank.out']\ntypes = ['bank.Withdrawn=bank.out']";
    let (corrupt, deposited, withdrawn) =
        (b"\0\0\0\0\x02\x7e", b"\0\0\0\0\x02\0\x02", b"\0\0\0\0\x03\0\x04");
    assert_eq!(
        deliver(settings, &[corrupt, deposited, &bank_value(0, "a", 1), withdrawn]).await,
        (json!([{"id": "", "n": 2}]), schema_types(&["bank.Withdrawn"]))
    );
}

/// A Protobuf `Any` field that is not set is omitted. If the schema does not define its packed
/// type, here `a/B`, the receiver gets the type's URL and the bytes in Base64.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_an_unset_and_an_unknown_any() {
    let unset = b"\0\0\0\0\x04\0";
    let unknown = b"\0\0\0\0\x04\0\x0a\x08\x0a\x03a/B\x12\x01\xff";
    assert_eq!(
        deliver("id = 'offset'", &[unset, unknown]).await,
        (
            json!([{}, {"detail": {"@type": "a/B", "value": "/w=="}}]),
            schema_types(&["bank.Audit"; 2])
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn finds_the_id_inside_a_union_and_keeps_the_body() {
    let (first, second) = (bank_value(0, "a", 1), bank_value(1, "b", 2));
    // The copy of `first` is dropped as a duplicate only if its id is found.
    let (payloads, _) = deliver("id = 'json:/id'", &[&first, &first, &second]).await;
    assert_eq!(
        payloads,
        json!([{"bank.Deposited": {"id": "a", "n": 1}}, {"bank.Withdrawn": {"id": "b", "n": 2}}])
    );
}

/// The record is held because there is no `id` rule. Its retry needs no registry, and
/// `unions = 'unwrap'` removes the type's name from the payload, although the id pointer still sees
/// it. The setting cannot be removed, because a redelivered record would then have another body.
#[tokio::test(flavor = "multi_thread")]
async fn unwraps_a_stored_record_after_an_opt_in_that_is_kept() {
    // The comment marks the place for later settings.
    let reader = Reader::new("# settings").await;
    let (app, requests) = (&reader.app, record_requests(&reader.billing));
    let mut registry = use_bank_schemas(app).await;
    reader.send(b"k", Some(&bank_value(1, "b", 2)), &[]).await;
    let serving = app.serve();
    wait_for_offset(app, 1).await;
    assert_eq!(serving.stop().await, Some(0));

    registry.cut().await;
    app.edit("# settings", "id = 'json:/bank.Withdrawn/id'\nunions = 'unwrap'");
    let serving = app.serve();
    resolve_held_record(app, "retry", "UNREADABLE").await;
    await_row_count(app, "inbox_consumption WHERE event_id = 'b'", 1).await;
    assert_eq!(
        requests("payload"),
        (json!([{"id": "b", "n": 2}]), schema_types(&["bank.Withdrawn"]))
    );
    assert_eq!(serving.stop().await, Some(0));

    app.edit("unions = 'unwrap'", "");
    app.serve().logged("`unions` cannot change").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_two_contracts_under_one_union() {
    let app = TestApp::migrated().await;
    let (_registry, topic) = (use_bank_schemas(&app).await, add_destination(&app, "avro").await);
    let add = "contracts add --to avro --aggregate account --subject bank --name";
    run(&app, &format!("{add} bank.in --message Deposited"));
    run(&app, &format!("{add} bank.out --message bank.Withdrawn"));

    let unknown = format!("{add} bank.lent --message Lent");
    assert_fails(
        &app,
        &Vec::from_iter(unknown.split(' ')),
        "--message: bank.Deposited, bank.Withdrawn",
    );

    app.run(&PUBLISH);
    let billing = Billing::subscribe(&app, "").await;
    app.edit(
        "\"shop-events\"\ncontracts = [\"shop.order.placed\"]",
        "'avro'\ncontracts = ['bank.in', 'bank.out']",
    );

    let (requests, payload) = (record_requests(&billing), json!({"id": "a", "n": 1}));
    for contract in ["bank.in", "bank.out"] {
        append(&app, contract, contract, "a", &payload.to_string()).await;
    }

    let _serving = app.serve();
    billing.receives(2).await;
    assert_eq!(values(&app, &topic, 2), [0, 1].map(|branch| bank_value(branch, "a", 1)));
    assert_eq!(
        requests("payload"),
        (json!([payload, payload]), schema_types(&["bank.Deposited", "bank.Withdrawn"]))
    );
}

/// Apicurio's serializers put the schema id in a header, or write it with eight bytes. The first
/// three records are held with advice for the producer. The fourth has that header too, but its
/// value is plain JSON, so it is not held.
#[tokio::test(flavor = "multi_thread")]
async fn a_hold_names_apicurios_framing() {
    let reader = Reader::new("id = 'offset'\nkey-format = 'registry'").await;
    let app = &reader.app;
    let _registry = use_bank_schemas(app).await;
    let header = [("apicurio.value.globalId", "\0\0\0\0\0\0\0\x02")];
    let without_id = b"\x02a\x02";
    let long_id = b"\0\0\0\0\0\0\0\0\x02\x02a\x02";
    reader.send(b"a", Some(without_id), &header).await;
    reader.send(b"b", Some(long_id), &[]).await;
    reader.send(long_id, Some(b"{}"), &[]).await;
    reader.send(b"c", Some(b"{}"), &header).await;

    let _serving = app.serve();
    wait_for_offset(app, 4).await;
    let reasons =
        query_column(app, "SELECT reason FROM countersign.inbox_hold ORDER BY record_offset").await;
    assert_eq!(reasons.len(), 3);

    for (reason, expected) in
        reasons.iter().zip(["apicurio.value.globalId", "eight bytes", "key has Apicurio's"])
    {
        assert!(
            reason.contains(expected)
                && reason.contains("as-confluent=true")
                && reason.ends_with("skip this one"),
            "{reason}"
        );
    }
}

/// A structured CloudEvent, and its bytes from a JSON Schema serializer.
fn framed_cloud_event(id: &str, kind: &str) -> (Value, Vec<u8>) {
    let event =
        json!({"specversion": "1.0", "source": "/bank", "id": id, "type": kind, "data": {"n": id}});
    let framed = format!("\0\0\0\0\x05{event}");
    (event, framed.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_filters_and_identifies_a_framed_cloud_event() {
    let (_, paid) = framed_cloud_event("1", "Paid");
    let (_, other) = framed_cloud_event("2", "Other");
    let settings = "contracts = ['bank.in']\ntypes = ['Paid=bank.in']";
    let (payloads, metadata) = deliver(settings, &[&other, &paid, &paid]).await;
    assert_eq!(payloads, json!([{"n": "1"}]));
    assert_eq!(metadata[0]["countersign-ce-source"], "/bank");
}

/// If `contracts` lists `external.record`, a structured CloudEvent with a schema id counts as an
/// ordinary record. It arrives whole and gets its id from its offset, so both copies are delivered.
#[tokio::test(flavor = "multi_thread")]
async fn a_framed_cloud_event_under_the_default_contract_keeps_its_id_and_body() {
    let (event, framed) = framed_cloud_event("1", "Paid");
    let settings =
        "id = 'offset'\ncontracts = ['bank.in', 'external.record']\ntypes = ['Paid=bank.in']";
    let (payloads, _) = deliver(settings, &[&framed, &framed]).await;
    assert_eq!(payloads, json!([event, event]));
}
