//! A receiver always gets a record's standard CloudEvents attributes and valid trace context. It
//! gets other headers only if `forward-headers` lists them and they fit the size limit.
//!
//! Those values reach a webhook as HTTP headers, here called its *metadata*. `Reader` is the
//! subscription `billing` with a producer for its topic, and `reader.send` takes a key, a value and
//! headers.

use super::external::Reader;
use crate::app::TestApp;
use crate::inbox::topics::fixture::{Billing, await_row_count};
use crate::wire::consumers::{resolve_held_record, wait_for_offset};
use crate::wire::{assert_fails, configure};
use countersign_consumer::{Consumer, Mapping, Received};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Makes the receiver accept everything.
/// The returned function gives two arrays: one field of each request's body, and each request's
/// metadata.
pub(crate) fn record_requests(billing: &Billing) -> impl Fn(&str) -> (Value, Value) + use<> {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&requests);
    billing.respond_with_metadata(move |body, metadata| {
        log.lock().unwrap().push((body.clone(), metadata.clone()));
        200
    });

    move |field| {
        let requests = requests.lock().unwrap();
        let fields = requests.iter().map(|(body, _)| body[field].clone()).collect();
        (fields, requests.iter().map(|(_, metadata)| metadata.clone()).collect())
    }
}

/// Sends equal events in both content modes, with the ids 1 and 2.
async fn send_cloud_events(reader: &Reader) {
    let binary = [
        ("ce_specversion", "1.0"),
        ("ce_id", "1"),
        ("ce_source", "/pay"),
        ("ce_type", "\"Paid\""),
        ("content-type", "application/json"),
        ("ce_region", "7"),
        ("ce_unlisted", "x"),
        ("ce_traceparent", TRACE),
        ("ce_tracestate", "a=b"),
        ("traceparent", "invalid"),
        ("X-Tenant", "acme"),
    ];
    reader.send(b"k", Some(b"{}"), &binary).await;

    let structured = json!({
        "specversion": "1.0", "id": "2", "source": "/pay", "type": "Paid", "datacontenttype": "application/json",
        "subject": null, "region": 7, "unlisted": "x", "traceparent": TRACE, "tracestate": "a=b", "data": {},
    });
    reader.send(b"k", Some(structured.to_string().as_bytes()), &[("x-tenant", "acme")]).await;
}

fn standard_metadata(id: &str) -> Value {
    json!({
        "countersign-ce-specversion": "1.0", "countersign-ce-id": id, "countersign-ce-source": "/pay",
        "countersign-ce-type": "Paid", "countersign-ce-datacontenttype": "application/json",
        "traceparent": TRACE, "tracestate": "a=b",
    })
}

/// The third record arrives without metadata. Its `tracestate` is dropped with its invalid
/// `traceparent`, and a producer cannot set `countersign-schema-type`.
#[tokio::test(flavor = "multi_thread")]
async fn always_passes_standard_attributes_and_a_valid_trace() {
    let reader = Reader::new("id = 'offset'").await;
    let requests = record_requests(&reader.billing);
    send_cloud_events(&reader).await;
    let dropped =
        [("traceparent", "invalid"), ("tracestate", "a=b"), ("countersign-schema-type", "forged")];
    reader.send(b"k", Some(b"{}"), &dropped).await;

    let _serving = reader.app.serve();
    wait_for_offset(&reader.app, 3).await;
    let (_, metadata) = requests("payload");
    assert_eq!(metadata, json!([standard_metadata("1"), standard_metadata("2"), null]));
}

/// Records keep their headers while they wait behind a held record. Values are percent-encoded, so
/// 1,400 spaces exceed the limit of 4,096 bytes, and that header is omitted and counted.
#[tokio::test(flavor = "multi_thread")]
async fn forwards_listed_headers_of_stored_records_within_the_limit() {
    let reader =
        Reader::new("id = 'offset'\nforward-headers = ['note', 'X-Tenant', 'ce_region']").await;
    let (app, requests) = (&reader.app, record_requests(&reader.billing));

    // The other records are stored behind this one.
    reader.send(b"k", Some(b"<a/>"), &[]).await;
    send_cloud_events(&reader).await;
    for note in ["a b+\"%é\r\n", &" ".repeat(1_400)] {
        reader.send(b"k", Some(b"{}"), &[("note", note), ("X-Tenant", "")]).await;
    }

    let _serving = app.serve();
    await_row_count(app, "inbox_hold", 5).await;
    resolve_held_record(app, "skip", "UNREADABLE").await;
    reader.billing.receives(4).await;

    let [binary, structured] = ["1", "2"].map(|id| {
        let mut metadata = standard_metadata(id);
        metadata["countersign-header-x-tenant"] = "acme".into();
        metadata["countersign-ce-region"] = "7".into();
        metadata
    });
    let encoded = json!({"countersign-header-x-tenant": "", "countersign-header-note": "a%20b+%22%25%C3%A9%0D%0A"});
    let too_large = json!({"countersign-header-x-tenant": "", "countersign-omitted-headers": "1"});
    let (_, metadata) = requests("payload");
    assert_eq!(metadata, json!([binary, structured, encoded, too_large]));
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_a_header_of_an_envelope_and_keeps_its_hash() {
    let app = TestApp::migrated().await;
    configure(&app, "headers = { region = 'eu' }");
    app.prepare();
    let billing = Billing::subscribe(&app, "forward-headers = ['region']").await;
    let requests = record_requests(&billing);
    app.append(0..1).await;

    let _serving = app.serve();
    await_row_count(
        &app,
        "inbox_consumption JOIN countersign.outbox_event USING (event_id, envelope_sha256)",
        1,
    )
    .await;
    let (_, metadata) = requests("payload");
    assert_eq!(metadata[0]["countersign-header-region"], "eu");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_handler_reads_the_metadata() {
    let reader = Reader::new("").await;
    let app = &reader.app;
    let (sender, events) = std::sync::mpsc::channel();
    send_cloud_events(&reader).await;

    let consumer = Consumer::with_pool("revenue", &sqlx::PgPool::connect_lazy(&app.url).unwrap())
        .handle_any(async move |_, received: Received<Value>| {
            sender.send(received.event).unwrap();
            Ok(())
        })
        .mapping(Mapping::default().forward_header("X-Tenant"))
        .subscribe(super::rust_consumer::configuration(app))
        .unwrap();
    consumer.run(wait_for_offset(app, 2)).await.unwrap();

    for id in ["1", "2"] {
        let event = events.try_recv().unwrap();
        assert_eq!(event.header("X-Tenant").unwrap(), b"acme");
        assert_eq!(event.cloud_event_attributes()["id"], id);
        assert_eq!(event.record.headers.traceparent.as_deref(), Some(TRACE));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_wildcards_credentials_and_conflicting_settings() {
    let reader = Reader::new("# setting").await;
    for (setting, expected) in [
        ("forward-headers = ['X-*']", "no wildcard"),
        ("forward-headers = ['Proxy-Authorization']", "credentials"),
        ("forward-headers = ['x_api_key']", "credentials"),
        ("forward-headers = ['countersign-union']", "reserved"),
        ("forward-headers = ['a', 'A']", "listed twice"),
        ("unions = 'unwrap'", "needs registry.url"),
        ("type-from = 'schema'\ntype-header = 'kind'", "remove one setting"),
    ] {
        reader.app.edit("# setting", setting);
        assert_fails(&reader.app, &["config", "check"], expected);
        reader.app.edit(setting, "# setting");
    }
}

/// Proxies drop or merge names with `_` and `.`, so such headers are also sent under an escaped
/// name. The plain headers use over 3,000 of the 4,096 bytes, so the escaped copy of `big_one` is
/// omitted and counted.
#[tokio::test(flavor = "multi_thread")]
async fn escaped_names_use_only_the_room_that_the_plain_ones_leave() {
    let reader =
        Reader::new("id = 'offset'\nforward-headers = ['big_one', 'A.b', 'a-b', 'c-d']").await;
    let (requests, long) = (record_requests(&reader.billing), "x".repeat(1_500));
    let headers = [("big_one", &*long), ("A.b", "dot"), ("a-b", "hyphen"), ("c-d", &long)];
    reader.send(b"k", Some(b"{}"), &headers).await;
    let _serving = reader.app.serve();
    crate::wire::consumers::wait_for_offset(&reader.app, 1).await;

    // An escaped name has `-2e` for a dot and `-2d` for a hyphen.
    let expected = json!([{
        "countersign-header-big_one": long, "countersign-header-a.b": "dot",
        "countersign-header-a-b": "hyphen", "countersign-header-c-d": long,
        "countersign-escaped-header-a-2eb": "dot", "countersign-escaped-header-a-2db": "hyphen",
        "countersign-omitted-escaped-headers": "1",
    }]);
    let (_, metadata) = requests("payload");
    assert_eq!(metadata, expected);
}
