//! A webhook gets the same envelope whatever the topic's wire format, so deduplication, holds, dead
//! letters and replays work in all of them. A record without a contract gets one from the
//! subscription's mapping.

use crate::app::{LIMIT, TestApp};
use crate::inbox::topics::fixture::{Billing, await_row_count, query_column, run_audited};
use crate::wire::{
    REASON, Sent, add_contract, append, append_full, configure, read, sql, switch_format, wait_for,
};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

/// Each of the four formats, followed by the one to switch to next.
const FORMATS: [&str; 5] =
    ["envelope", "payload", "cloudevents", "cloudevents-structured", "envelope"];

const SUBSCRIBED: &str = r#"contracts = ["shop.order.placed"]"#;

/// Makes the receiver accept everything, and returns the bodies that it gets from now on.
pub(crate) fn accept_and_record_bodies(billing: &Billing) -> Arc<Mutex<Vec<Value>>> {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&bodies);
    billing.respond(move |body| {
        recorded.lock().unwrap().push(body.clone());
        200
    });
    bodies
}

/// An application with a subscription to `clinic.booked` and its tombstone `clinic.erased`.
/// `settings` can name the dead-letter topic as `DEAD`.
async fn subscribed_app(settings: &str) -> (TestApp, Billing) {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"envelope\"\nkey = \"aggregate-id\"\ncompaction = \"allowed\"");
    add_contract(&app, "clinic.booked", "");
    add_contract(&app, "clinic.erased", "tombstone = true");
    app.prepare();
    let dead_letters = format!("{}_dead", app.topic);
    app.create_topic(&dead_letters, 1).await;
    let billing = Billing::subscribe(&app, &settings.replace("DEAD", &dead_letters)).await;
    app.edit(SUBSCRIBED, r#"contracts = ["clinic.booked", "clinic.erased"]"#);
    (app, billing)
}

/// Sends `e-1` to `e-4`, one in each format. They have one aggregate, and the tenant `acme`.
async fn append_in_each_format(app: &TestApp) {
    for (pair, number) in FORMATS.windows(2).zip(1..) {
        append_full(app, &format!("e-{number}"), number).await;
        switch_format(app, pair[0], pair[1]).await;
    }
}

async fn stored_envelopes(app: &TestApp) -> Vec<Value> {
    let query = "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event ORDER BY position";
    let envelopes = query_column(app, query).await.into_iter();
    envelopes.map(|text| serde_json::from_str(&text).unwrap()).collect()
}

/// Waits until the consumers' checkpoints, summed over all partitions, have passed this many
/// records.
pub(crate) async fn wait_for_offset(app: &TestApp, records: usize) {
    wait_for(
        app,
        &format!("(SELECT sum(next_offset) = {records} FROM countersign.inbox_partition)"),
    )
    .await;
}

/// Waits until one record is held with this failure class, and runs `inbox ACTION` on it, where the
/// action is `retry` or `skip`.
pub(crate) async fn resolve_held_record(app: &TestApp, action: &str, class: &str) {
    await_row_count(app, &format!("inbox_hold WHERE trouble = '{class}' AND NOT released"), 1)
        .await;
    let listed = app.run(&["inbox", "list"]);
    let (record, _) = listed.split_once(' ').unwrap();
    app.run(&[&["inbox", action, record][..], &REASON].concat());
}

/// Replays a topic to the subscription `billing`. The replay must select this many events.
pub(crate) async fn replay(app: &TestApp, topic: &str, events: usize) {
    run_audited(app, &format!("replay count billing --topic {topic} --key again"));
    await_row_count(app, &format!("inbox_replay WHERE matched = {events}"), 1).await;
    run_audited(app, "replay begin again");
    await_row_count(app, "inbox_replay WHERE state = 'DONE'", 1).await;
}

async fn produce(app: &TestApp, key: &str, value: Option<&str>, headers: &[(&str, &str)]) {
    let producer: FutureProducer =
        ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();
    let headers = headers.iter().fold(OwnedHeaders::new(), |all, (key, value)| {
        all.insert(Header { key, value: Some(*value) })
    });
    let mut record = FutureRecord::to(&app.topic).partition(0).key(key).headers(headers);
    record.payload = value;
    producer.send(record, LIMIT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_retries_and_deduplicates_every_format_as_its_envelope() {
    let (app, billing) = subscribed_app("").await;
    billing.respond(|_| 422);
    let _serving = app.serve();
    append_in_each_format(&app).await;
    await_row_count(
        &app,
        "inbox_hold WHERE tenant_scope = 'acme' AND contract_id = 'clinic.booked'",
        4,
    )
    .await;

    await_row_count(&app, "inbox_hold WHERE trouble IS NOT NULL", 1).await;
    let bodies = accept_and_record_bodies(&billing);
    resolve_held_record(&app, "retry", "HANDLER_FAILED").await;
    await_row_count(&app, "inbox_hold", 0).await;

    // The inbox has the hashes of the stored envelopes, so they were rebuilt byte for byte.
    await_row_count(
        &app,
        "inbox_consumption JOIN countersign.outbox_event USING (event_id, envelope_sha256)",
        4,
    )
    .await;

    // Send all four again, and then a tombstone in each format, with the format as its event id.
    sql(&app, "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event").await;
    for pair in FORMATS.windows(2) {
        append(&app, "clinic.erased", pair[0], "a \"ö\"", "{}").await;
        switch_format(&app, pair[0], pair[1]).await;
    }

    // Four events, their four duplicates and four tombstones.
    wait_for_offset(&app, 12).await;
    let stored = stored_envelopes(&app).await;
    assert_eq!(*bodies.lock().unwrap(), stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_keep_the_original_record_and_can_be_replayed() {
    let (app, billing) =
        subscribed_app("dead-letter-topic = \"DEAD\"\ndefault-contract = \"clinic.erased\"").await;
    billing.respond(|_| 422);
    let _serving = app.serve();
    append_in_each_format(&app).await;
    let dead_letters = format!("{}_dead", app.topic);
    read(&app, &dead_letters, 4);

    // The fifth dead letter is another producer's tombstone.
    produce(&app, "k", None, &[("id", "foreign"), ("region", "eu")]).await;

    let mut letters = read(&app, &dead_letters, 5);
    let originals = read(&app, &app.topic, 5);
    for letter in &mut letters {
        assert!(letter.header("dead-letter-trouble").unwrap().starts_with("HANDLER_FAILED"));
        letter.headers.retain(|(name, _)| !name.starts_with("dead-letter-"));
        let same = |original: &Sent| {
            (&original.key, &original.value, &original.headers)
                == (&letter.key, &letter.value, &letter.headers)
        };
        assert!(originals.iter().any(same), "{letter:?}");
    }

    let bodies = accept_and_record_bodies(&billing);
    replay(&app, &dead_letters, 5).await;
    let stored = stored_envelopes(&app).await;
    let bodies = bodies.lock().unwrap();
    assert_eq!(bodies[..4], stored);
    assert_eq!((&bodies[4]["eventId"], &bodies[4]["payload"]), (&json!("foreign"), &json!({})));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_dead_letters_of_an_own_destination_omit_credentials() {
    const CREDENTIALS: [&str; 3] = ["Authorization", "proxy-authorization", "cookie"];
    // The subscription reads either this outbox's destination, or another producer's topic.
    for is_own in [true, false] {
        let settings = "dead-letter-topic = \"DEAD\"\ndefault-contract = \"clinic.erased\"";
        let (mut app, billing) = subscribed_app(settings).await;
        let own_topic = app.topic.clone();
        if !is_own {
            app.topic.push_str("_other");
            app.create_topic(&app.topic, 1).await;
            app.edit("destination = \"shop-events\"", &format!("topic = '{}'", app.topic));
        }

        let mut headers = vec![("id", "1"), ("cookie-consent", "yes")];
        headers.extend(CREDENTIALS.map(|name| (name, "secret")));
        produce(&app, "k", None, &headers).await;
        app.topic = own_topic;
        billing.respond(|_| 422);
        let _serving = app.serve();

        let letter = read(&app, &format!("{}_dead", app.topic), 1).remove(0);
        assert_eq!(letter.header("cookie-consent"), Some("yes"));
        assert_eq!(CREDENTIALS.map(|name| letter.header(name).is_none()), [is_own; 3]);
    }
}

/// Three of the seven records are delivered: the first once its type is mapped, the one whose
/// invalid id is replaced by its hash, and the tombstone. A copy that differs only in its trace is
/// a duplicate, and an unmapped type is skipped. The two that reuse id `1` with another value or
/// key are collisions.
#[tokio::test(flavor = "multi_thread")]
async fn maps_deduplicates_and_detects_collisions_of_records_without_a_contract() {
    let (app, billing) = subscribed_app("").await;
    let bodies = accept_and_record_bodies(&billing);
    let payload = Some(r#"{"tenantId": "not-the-tenant", "n": 1}"#);
    let booked = |id| [("id", id), ("kind", "Booked")];
    produce(&app, "a-1", payload, &booked("1")).await;

    let serving = app.serve();
    await_row_count(
        &app,
        "inbox_hold WHERE trouble = 'UNKNOWN_CONTRACT' AND tenant_scope = 'system'",
        1,
    )
    .await;
    assert_eq!(serving.stop().await, Some(0));

    // Map its type header to a contract. The held record still has that header, so a retry works.
    app.edit(
        "[subscriptions.billing]",
        "[subscriptions.billing]\ntype-header = \"kind\"\ntypes = \
         [\"Booked=clinic.booked.v3\"]\ntombstone-contract = \"clinic.erased\"",
    );

    let _serving = app.serve();
    resolve_held_record(&app, "retry", "UNKNOWN_CONTRACT").await;
    await_row_count(&app, "inbox_hold", 0).await;
    produce(&app, "a-1", payload, &[("id", "1"), ("kind", "Booked"), ("traceparent", "other")])
        .await;

    produce(&app, "a-1", payload, &[("id", "2"), ("kind", "Unmapped")]).await;
    produce(&app, " odd key", Some("[1]"), &booked("odd id")).await;
    produce(&app, "a-1", None, &booked("3")).await;
    for (key, value) in [("a-1", Some("{}")), ("a-2", payload)] {
        produce(&app, key, value, &booked("1")).await;
        resolve_held_record(&app, "skip", "IDENTITY_COLLISION").await;
    }

    wait_for_offset(&app, 7).await;
    {
        let bodies = bodies.lock().unwrap();
        let find = |id: &str| bodies.iter().find(|body| body["eventId"] == id).unwrap();
        assert_eq!(bodies.len(), 3, "{bodies:?}");
        assert_eq!(
            *find("1"),
            json!({
                "envelopeVersion": 1, "eventId": "1", "contractId": "clinic.booked", "payloadVersion": 3,
                "logicalDestination": "shop-events",
                "aggregate": {"type": "appointment", "id": "a-1", "sequence": 0, "eventIndex": 0},
                "occurredAt": find("1")["occurredAt"], "correlationId": "1", "contentType": "application/json",
                "payload": {"tenantId": "not-the-tenant", "n": 1}
            })
        );
        assert_eq!(find("3")["contractId"], "clinic.erased");
        assert_eq!(
            find(&domain_core::hashing::Sha256Digest::of(b"odd id").to_hex())["payload"],
            json!([1])
        );
    }

    // The event's `occurredAt` is the record's timestamp.
    let timestamp = read(&app, &app.topic, 1)[0].timestamp;
    let occurred = bodies.lock().unwrap()[0]["occurredAt"].as_str().unwrap().to_owned();
    wait_for(&app, &format!("extract(epoch FROM timestamptz '{occurred}') * 1000 = {timestamp}"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_malformed_records_with_a_reason_and_rejects_bad_mappings() {
    // The first record below lacks an event id, and the second one's value is not JSON.
    let (app, _billing) = subscribed_app("").await;
    produce(
        &app,
        "1",
        Some("{}"),
        &[("ce_contractid", "clinic.booked"), ("ce_payloadversion", "1")],
    )
    .await;
    produce(&app, "2", Some("\0countersign.captured.v1\0E"), &[("contract-id", "clinic.booked")])
        .await;

    let _serving = app.serve();
    await_row_count(&app, "inbox_hold WHERE trouble = 'UNREADABLE'", 2).await;
    assert_eq!(
        query_column(&app, "SELECT reason FROM countersign.inbox_hold ORDER BY record_offset")
            .await,
        ["the record has no `id`", "the record's value is not JSON"]
    );

    // Each of these three mappings is invalid.
    let table = "[subscriptions.billing]";
    app.edit(table, &format!("{table}\ntypes = [\"Booked\"]\ndefault-contract = \"clinic.other\"\ntombstone-contract = \"Erased\""));
    let message = String::from_utf8(app.output(&["config", "check"]).stderr).unwrap();
    for expected in [
        "types: each entry must have the form TYPE=CONTRACT",
        "default-contract: clinic.other version 1 is mapped, but the consumer does not subscribe to it",
        "tombstone-contract: Erased: ",
    ] {
        assert!(message.contains(expected), "{message}");
    }
}
