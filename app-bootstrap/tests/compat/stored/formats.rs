//! After an upgrade, the relay must encode a payload to the same Avro, Protobuf or JSON Schema
//! bytes, from the stored (pinned) schema and without the registry. An event keeps the headers that
//! its destination declared when it was appended.
//!
//! Each format has a destination, a delivered event and a pending one with the same payload. The
//! pending Avro event was appended before the headers changed.

use super::adoption::DELIVERED;
use super::scenario;
use super::snapshot::{records, restore, save};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{execute, wait_for_sql_value};
use crate::release::read;
use crate::service::{REGISTRY_URL, run_command};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use testkit::server::Server;

struct Format {
    name: &'static str,
    contract: &'static str,
    /// The options of `contracts add`, which end with the schema's file.
    source: &'static str,
    schema: &'static str,
    payload: &'static str,
}

/// The Avro and Protobuf samples cover many types, and values whose encoding could easily change:
/// negative numbers, an integer beyond 2^53, defaults and unsorted maps.
const FORMATS: [Format; 3] = [
    Format {
        name: "avro",
        contract: "shop.avro",
        source: "--avro order.avsc",
        schema: r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
            {"name": "item", "type": "string"},
            {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
            {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
            {"name": "day", "type": {"type": "int", "logicalType": "date"}},
            {"name": "currency", "type": {"type": "enum", "name": "Currency", "symbols": ["EUR", "GBP", "USD"]}},
            {"name": "note", "type": ["null", "string"], "default": null},
            {"name": "count", "type": "int", "default": 7},
            {"name": "amount", "type": ["int", "long"]},
            {"name": "weight", "type": "float"},
            {"name": "digest", "type": {"type": "fixed", "name": "Digest", "size": 3}},
            {"name": "tags", "type": {"type": "map", "values": "boolean"}},
            {"name": "lines", "type": {"type": "array", "items":
                {"type": "record", "name": "Line", "fields": [{"name": "price", "type": "double"}]}}}]}"#,
        payload: r#"{"item": "café", "total": "-19.90", "at": "2026-03-04T05:06:07.000008Z", "day": "1969-12-31",
            "currency": "GBP", "amount": {"long": 9007199254740993}, "weight": 0.5, "digest": "AP8H",
            "tags": {"z": true, "a": false, "m": true}, "lines": [{"price": 0.1}, {"price": -2}]}"#,
    },
    Format {
        name: "protobuf",
        contract: "shop.proto",
        source: "--message Order --proto order.proto",
        schema: r#"syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto";
            message Line { double price = 1; }
            message Order {
                enum Currency { EUR = 0; GBP = 1; }
                string item = 1; sint64 item_count = 2; Currency currency = 3; google.protobuf.Timestamp at = 4;
                repeated Line lines = 5; repeated int32 sizes = 6; map<string, bool> tags = 7; bytes digest = 8;
                optional int32 discount = 9; oneof payer { string card = 10; uint32 account = 11; }
            }"#,
        payload: r#"{"item": "café", "itemCount": "-9007199254740993", "currency": "GBP", "at": "2026-03-04T05:06:07.000008Z",
            "lines": [{"price": 0.1}, {}], "sizes": [1, -1], "tags": {"z": true, "a": false, "m": true}, "digest": "AP8H",
            "discount": 0, "account": 0}"#,
    },
    Format {
        name: "json-schema",
        contract: "shop.json",
        source: "--schema order.json",
        schema: r#"{"$schema": "http://json-schema.org/draft-07/schema#", "title": "Order", "type": "object",
            "properties": {"item": {"type": "string"}, "total": {"type": "number"}}, "additionalProperties": false}"#,
        payload: r#"{"total": 19.90, "item": "café"}"#,
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn pinned_schemas_and_header_sets_give_the_released_records() {
    scenario("formats", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let mut registry = Server::start("registry", &[]);
    let app = TestApp::migrated().await;
    let url = registry.url().await;
    app.edit("[kafka]", &format!("[registry]\nurl = '{url}'\n\n[kafka]"));
    for format in &FORMATS {
        add(&app, format).await;
    }

    // The Avro destination declares a constant header and one from the payload.
    app.edit(
        "format = 'avro'",
        "format = 'avro'\nkey = 'aggregate-id'\npartitioner = 'crc32'\n\
         headers = { source = 'old', item = '{/item}' }",
    );

    run_command(&app, "contracts lock");
    run_command(&app, "contracts publish --register");
    append_each(&app, "delivered").await;
    let relay = app.serve();
    wait_for_sql_value(&app, DELIVERED, "3").await;
    assert_eq!(relay.stop().await, Some(0));

    append_each(&app, "pending").await;
    app.edit("source = 'old'", "source = 'new'");
    run_command(&app, "contracts publish");
    app.edit(&url, REGISTRY_URL);
    save(&app, &[".avro", ".protobuf", ".json-schema"], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;

    // The registry is unreachable, and the current commands must leave the released files
    // unchanged.
    let [closed_port] = testkit::ports::reserve();
    app.edit(REGISTRY_URL, &format!("http://127.0.0.1:{closed_port}"));
    let lock = app.path().join("messaging/contracts/contracts.lock");
    let released_lock = read(&lock);
    assert_adding_again_changes_nothing(&app);

    run_command(&app, "contracts lock");
    assert_eq!(read(&lock), released_lock);
    run_command(&app, "contracts publish");
    append_each(&app, "new").await;
    let relay = app.serve();
    // Each of the three formats now has a delivered, a pending and a new event.
    wait_for_sql_value(&app, DELIVERED, "9").await;

    // The first record is the release's, and the two that the current relay sent must equal it.
    for Format { name, .. } in FORMATS {
        let sent = records(&app, &format!(".{name}")).await;
        assert_eq!(sent.len(), 3, "{name}");
        let released = (sent[0].partition, &sent[0].key, &sent[0].value);
        for record in &sent[1..] {
            assert_eq!((record.partition, &record.key, &record.value), released, "{name}");
        }

        if name == "avro" {
            let header =
                |name| Vec::from_iter(sent.iter().filter_map(|record| record.header(name)));
            assert_eq!(header("source"), ["old", "old", "new"]);
            assert_eq!(header("item"), ["café"; 3]);
        }

        let verified = run_command(&app, &format!("outbox verify --destination {name}"));
        assert!(verified.contains(" 3  found"), "{verified}");
    }
    assert_eq!(relay.stop().await, Some(0));
}

/// Adds the format's topic, destination and contract.
async fn add(app: &TestApp, format: &Format) {
    let name = format.name;
    let topic = format!("{}.{name}", app.topic);
    app.create_topic(&topic, PARTITIONS).await;
    let destination = format!("[destinations.{name}]\ntopic = '{topic}'\nformat = '{name}'");
    app.edit("[kafka]", &format!("{destination}\n\n[kafka]"));
    add_contract(app, format);
}

fn assert_adding_again_changes_nothing(app: &TestApp) {
    let files = || {
        let entries = fs::read_dir(app.path().join("messaging/contracts")).unwrap();
        BTreeMap::from_iter(
            entries.map(|entry| entry.unwrap().path()).map(|path| (path.clone(), read(path))),
        )
    };
    let released = files();
    for format in &FORMATS {
        add_contract(app, format);
    }
    assert_eq!(files(), released);
}

fn add_contract(app: &TestApp, format: &Format) {
    let Format { name, contract, source, .. } = format;
    let (_, file) = source.rsplit_once(' ').unwrap();
    fs::write(app.path().join(file), format.schema).unwrap();
    let add = format!("contracts add --name {contract} --to {name} --aggregate order {source}");
    run_command(app, &add);
}

/// Appends each format's payload, as an event with the id `PREFIX-FORMAT`.
async fn append_each(app: &TestApp, prefix: &str) {
    for format in FORMATS {
        let (contract, payload) = (format.contract, format.payload);
        let id = format!("{prefix}-{}", format.name);
        let append = format!(
            "SELECT countersign.append('{contract}', 'a', '{payload}', event_id => '{id}')"
        );
        execute(app, &append).await;
    }
}
