//! Another team's record has no envelope, so a subscription derives its contract from its type, its
//! aggregate from its key, and its event id from a header or the `id` rule. Two different records
//! with one id are an `IDENTITY_COLLISION`.
//!
//! The `id` rule is the setting that says where an id comes from. `Reader` is the subscription
//! `billing` with a producer for its topic, and `reader.send` takes a key, a value and headers.

use super::external::Reader;
use crate::history::erasure::{dump_contains, erase};
use crate::inbox::topics::fixture::{await_row_count, await_subscription};
use crate::wire::consumers::{accept_and_record_bodies, resolve_held_record, wait_for_offset};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const PAYMENT_TYPES: &str = "contracts = ['payment.paid', 'payment.refunded']
types = ['Paid=payment.paid', 'Refunded=payment.refunded']";

/// The headers of a binary CloudEvent of type `Paid`.
fn cloud_event<'a>(id: &'a str, extra_headers: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let attributes =
        [("ce_specversion", "1.0"), ("ce_source", "/pay"), ("ce_type", "Paid"), ("ce_id", id)];
    [&attributes, extra_headers].concat()
}

/// The named field of each webhook body, as an array.
fn fields(bodies: &Mutex<Vec<Value>>, name: &str) -> Value {
    let bodies = bodies.lock().unwrap();
    bodies.iter().map(|body| body[name].clone()).collect()
}

/// A `type` or `eventType` header chooses the contract only if `types` lists its value (record 4).
/// Otherwise the CloudEvent's own type does (1 and 2), even if the record has an `id` header (3 and
/// 6). Record 5 repeats `ce_type` with an unlisted type, and the last value counts, so it is
/// filtered out.
#[tokio::test(flavor = "multi_thread")]
async fn a_cloud_events_type_decides_unless_a_header_is_mapped() {
    let reader = Reader::new(PAYMENT_TYPES).await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    for (id, header) in [
        ("1", ("type", "json")),
        ("2", ("eventType", "v2")),
        ("3", ("id", "e-3")),
        ("4", ("eventType", "Refunded")),
        ("5", ("ce_type", "Unmapped")),
    ] {
        let value = format!(r#"{{"n": {id}}}"#);
        reader.send(b"k", Some(value.as_bytes()), &cloud_event(id, &[header])).await;
    }

    let structured = json!({ "specversion": "1.0", "id": "6", "source": "/pay", "type": "Paid", "data": { "n": 6 } });
    reader.send(b"k", Some(structured.to_string().as_bytes()), &[("id", "e-6")]).await;
    let _serving = app.serve();
    wait_for_offset(app, 6).await;
    let (paid, refunded) = ("payment.paid", "payment.refunded");
    assert_eq!(fields(&bodies, "contractId"), json!([paid, paid, paid, refunded, paid]));
    assert_eq!(fields(&bodies, "payload"), json!([1, 2, 3, 4, 6].map(|n| json!({ "n": n }))));

    await_subscription(app, json!({ "filtered": 1, "stored": 0 })).await;
    assert!(app.run(&["subscriptions", "list"]).contains("filtered out: 1"));
}

/// The two records of each pair have the same id but different keys, so they could be delivered in
/// parallel. The receiver must still get only one record of each of the ten pairs.
#[tokio::test(flavor = "multi_thread")]
async fn holds_the_second_of_two_records_that_arrive_together_with_one_id() {
    let reader = Reader::new("id = 'json:/id'").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    for pair in 0..10 {
        for key in ["a", "b"] {
            let value = json!({ "id": pair, "key": key }).to_string();
            reader.send(format!("{key}{pair}").as_bytes(), Some(value.as_bytes()), &[]).await;
        }
    }

    let _serving = app.serve();
    wait_for_offset(app, 20).await;
    assert_eq!(bodies.lock().unwrap().len(), 10);

    await_row_count(app, "inbox_hold WHERE trouble = 'IDENTITY_COLLISION'", 10).await;
}

/// An operator can erase a held record by the aggregate id that its receiver saw, whether the key
/// was binary, wrapped by Kafka Connect or plain text. Such records have the aggregate type
/// `external`, so an erasure for the type `order` deletes none.
#[tokio::test(flavor = "multi_thread")]
async fn erases_held_records_by_the_aggregate_that_the_webhook_showed() {
    let reader = Reader::new("id = 'offset'\nretry-schedule = ['10ms']").await;
    let (app, shown) = (&reader.app, Arc::new(Mutex::new(Vec::new())));
    let recorded = Arc::clone(&shown);
    reader.billing.respond(move |body| {
        recorded.lock().unwrap().push(body.clone());
        400
    });

    let keys: [&[u8]; 4] = [
        b"\0\xff\x07",
        br#"{"schema": {"type": "string", "optional": false}, "payload": "wrapped"}"#,
        br#"{"schema": null, "payload": {"id":  7}}"#,
        b"text",
    ];
    for (number, key) in keys.into_iter().enumerate() {
        let value = json!({ "secret": format!("private-{number}") }).to_string();
        reader.send(key, Some(value.as_bytes()), &[]).await;
    }

    let _serving = app.serve();
    await_row_count(app, "inbox_hold WHERE trouble IS NOT NULL", 4).await;
    let other_type = erase(app, "--aggregate text --aggregate-type order").await;
    assert_eq!(other_type["erased"]["heldRecords"], 0);

    for (number, option) in [(0, ""), (1, ""), (2, ""), (3, " --aggregate-type external")] {
        let (secret, shown) = (format!("private-{number}"), shown.lock().unwrap().clone());
        let body = shown.iter().find(|body| body["payload"]["secret"] == secret);
        let aggregate = body.unwrap()["aggregate"]["id"].as_str().unwrap();
        let result = erase(app, &format!("--aggregate {aggregate}{option}")).await;
        assert_eq!(result["erased"]["heldRecords"], 1, "{aggregate}");
        assert!(!dump_contains(app, &secret));
    }
}

/// An `id` header takes precedence over the `id` rule, so the second update with the header
/// `customer-7` is held as a collision. With `id-header = 'ignore'`, records get their id from `n`
/// and tombstones from their offset, so all five arrive. The setting cannot be removed afterwards,
/// because records would get new ids and be applied again.
#[tokio::test(flavor = "multi_thread")]
async fn the_id_rule_outranks_an_id_header_only_after_an_opt_in_that_is_kept() {
    let reader = Reader::new("id = 'json:/n'").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    let update =
        async |value: Option<&[u8]>| reader.send(b"k", value, &[("id", "customer-7")]).await;
    update(Some(br#"{"n": 1}"#)).await;
    update(Some(br#"{"n": 2}"#)).await;

    let serving = app.serve();
    await_row_count(app, "inbox_hold WHERE reason LIKE '%id-header%'", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("id = 'json:/n'", "id = 'json:/n'\nid-header = 'ignore'");
    let serving = app.serve();
    resolve_held_record(app, "retry", "IDENTITY_COLLISION").await;
    for value in [None, Some(&br#"{"n": 3}"#[..]), None] {
        update(value).await;
    }

    reader.billing.receives(5).await;
    let ids = fields(&bodies, "eventId");

    // The other two are the tombstones.
    assert_eq!([&ids[0], &ids[1], &ids[3]], ["customer-7", "2", "3"]);

    await_row_count(app, "inbox_hold", 0).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("id-header = 'ignore'", "");
    app.serve().logged("`id-header` cannot change").await;
}

/// Another team's payload is delivered unchanged even if it contains `\u0000`. Countersign's own
/// CloudEvents have a `contractid` attribute, but `C-7` is not a contract name, so these two are
/// delivered as ordinary records instead of being held as damaged events.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_a_nul_and_a_cloud_event_with_its_own_contract_id() {
    let reader = Reader::new("id = 'offset'\ncontracts = ['external.record']").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    reader.send(b"k", Some(br#"{"text": "a\u0000b"}"#), &[]).await;
    let binary = cloud_event("1", &[("ce_contractid", "C-7")]);
    reader.send(b"k", Some(br#"{"n": 1}"#), &binary).await;
    let structured = json!({ "specversion": "1.0", "id": "2", "source": "/pay", "type": "Paid", "contractid": "C-7", "data": { "n": 2 } });
    let content_type = [("content-type", "application/cloudevents+json")];
    reader.send(b"k", Some(structured.to_string().as_bytes()), &content_type).await;

    // This tombstone is filtered out, because `contracts` does not list `external.tombstone`.
    reader.send(b"k", None, &[]).await;
    let _serving = app.serve();
    wait_for_offset(app, 4).await;
    assert_eq!(fields(&bodies, "payload"), json!([{ "text": "a\0b" }, { "n": 1 }, { "n": 2 }]));

    await_row_count(app, "inbox_hold", 0).await;
}

/// The `id` rule is locked only once it has given an id to a record. The tombstone gets its id from
/// its offset, the second record from its header, and the third is held because it has no field
/// `typo`. The rule can therefore still be corrected, and a retry delivers the third record.
#[tokio::test(flavor = "multi_thread")]
async fn a_misspelled_rule_can_be_corrected_after_records_that_did_not_need_it() {
    let reader = Reader::new("id = 'json:/typo'").await;
    let app = &reader.app;
    reader.send(b"a", None, &[]).await;
    reader.send(b"b", Some(b"{}"), &[("id", "e-1")]).await;
    let (partition, n) = (0, 7);
    reader.produce_numbered(partition, n).await;
    let serving = app.serve();
    wait_for_offset(app, 3).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("json:/typo", "json:/n");
    let _serving = app.serve();
    resolve_held_record(app, "retry", "UNREADABLE").await;
    reader.billing.receives(3).await;
}

/// Each pair is a `start` time as the profile has it and as `config show` prints it.
/// A time without a zone is rejected.
#[tokio::test(flavor = "multi_thread")]
async fn start_takes_a_toml_time_and_a_time_as_psql_prints_it() {
    let reader = Reader::new("start = 'earliest'").await;
    let (app, mut previous) = (&reader.app, "'earliest'");
    for (written, shown) in [
        ("2026-03-04T05:06:07Z", "2026-03-04T05:06:07Z"),
        ("2026-03-04 05:06:07+01:00", "2026-03-04T05:06:07+01:00"),
        ("'2026-03-04 05:06:07+00'", "2026-03-04T05:06:07+00:00"),
        ("'2026-03-04 05:06:07.123456-03:30'", "2026-03-04T05:06:07.123456-03:30"),
    ] {
        app.edit(previous, written);
        assert!(app.run(&["config", "show"]).contains(shown), "{written}");
        previous = written;
    }

    for local in ["2026-03-04T05:06:07", "'2026-03-04 05:06:07'"] {
        app.edit(previous, local);
        crate::wire::assert_fails(app, &["config", "check"], "a time with a zone");
        previous = local;
    }
}
