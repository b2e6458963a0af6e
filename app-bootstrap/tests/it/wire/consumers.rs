//! Webhook subscriptions on topics in every wire format: deduplication, holds, dead letters and replays.

use crate::inbox::topics::fixture::{Billing, operate, rows, texts};
use crate::scene::{LIMIT, Scene};
use crate::wire::{
    REASON, Sent, add_contract, append, append_full, configure, read, sql, switch_format, wait_for,
};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const FORMATS: [&str; 5] = [
    "envelope",
    "payload",
    "cloudevents",
    "cloudevents-structured",
    "envelope",
];
const SUBSCRIBED: &str = r#"contracts = ["shop.order.placed"]"#;

/// Makes the receiver accept everything, and returns the bodies that it gets from now on.
pub(crate) fn accept(billing: &Billing) -> Arc<Mutex<Vec<Value>>> {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&bodies);
    billing.respond(move |body| {
        noted.lock().unwrap().push(body.clone());
        200
    });
    bodies
}

async fn subscribed_scene(settings: &str) -> (Scene, Billing) {
    let scene = Scene::migrated().await;
    configure(
        &scene,
        "format = \"envelope\"\nkey = \"aggregate-id\"\ncompaction = \"allowed\"",
    );
    add_contract(&scene, "clinic.booked", "");
    add_contract(&scene, "clinic.erased", "tombstone = true");
    scene.prepare();
    let dead_letters = format!("{}_dead", scene.topic);
    scene.create_topic(&dead_letters, 1).await;
    let billing = Billing::subscribe(&scene, &settings.replace("DEAD", &dead_letters)).await;
    scene.edit(
        SUBSCRIBED,
        r#"contracts = ["clinic.booked", "clinic.erased"]"#,
    );
    (scene, billing)
}

async fn append_in_each_format(scene: &Scene) {
    for (pair, number) in FORMATS.windows(2).zip(1..) {
        append_full(scene, &format!("e-{number}"), number).await;
        switch_format(scene, pair[0], pair[1]).await;
    }
}

async fn stored_envelopes(scene: &Scene) -> Vec<Value> {
    let query = "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event ORDER BY position";
    let envelopes = texts(scene, query).await.into_iter();
    envelopes
        .map(|text| serde_json::from_str(&text).unwrap())
        .collect()
}

pub(crate) async fn wait_for_offset(scene: &Scene, records: usize) {
    wait_for(
        scene,
        &format!("(SELECT sum(next_offset) = {records} FROM countersign.inbox_partition)"),
    )
    .await;
}

/// Retries or skips the one held record that has a failure.
pub(crate) async fn resolve(scene: &Scene, action: &str, class: &str) {
    rows(
        scene,
        &format!("inbox_hold WHERE trouble = '{class}' AND NOT released"),
        1,
    )
    .await;
    let listed = scene.run(&["inbox", "list"]);
    scene.run(
        &[
            &["inbox", action, listed.split_once(' ').unwrap().0][..],
            &REASON,
        ]
        .concat(),
    );
}

pub(crate) async fn replay(scene: &Scene, topic: &str, events: usize) {
    operate(
        scene,
        &format!("replay count billing --topic {topic} --key again"),
    );
    rows(scene, &format!("inbox_replay WHERE matched = {events}"), 1).await;
    operate(scene, "replay begin again");
    rows(scene, "inbox_replay WHERE state = 'DONE'", 1).await;
}

async fn produce(scene: &Scene, key: &str, value: Option<&str>, headers: &[(&str, &str)]) {
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", &scene.brokers)
        .create()
        .unwrap();
    let headers = headers
        .iter()
        .fold(OwnedHeaders::new(), |all, (key, value)| {
            all.insert(Header {
                key,
                value: Some(*value),
            })
        });
    let mut record = FutureRecord::to(&scene.topic)
        .partition(0)
        .key(key)
        .headers(headers);
    record.payload = value;
    producer.send(record, LIMIT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_retries_and_deduplicates_every_format_as_its_envelope() {
    let (scene, billing) = subscribed_scene("").await;
    billing.respond(|_| 422);
    let _serving = scene.serve();
    append_in_each_format(&scene).await;
    rows(
        &scene,
        "inbox_hold WHERE tenant_scope = 'acme' AND contract_id = 'clinic.booked'",
        4,
    )
    .await;
    rows(&scene, "inbox_hold WHERE trouble IS NOT NULL", 1).await;
    let bodies = accept(&billing);
    resolve(&scene, "retry", "HANDLER_FAILED").await;
    rows(&scene, "inbox_hold", 0).await;
    // The inbox has the hashes of the stored envelopes, so they were rebuilt byte for byte.
    rows(
        &scene,
        "inbox_consumption JOIN countersign.outbox_event USING (event_id, envelope_sha256)",
        4,
    )
    .await;

    sql(
        &scene,
        "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event",
    )
    .await;
    for pair in FORMATS.windows(2) {
        append(&scene, "clinic.erased", pair[0], "a \"ö\"", "{}").await;
        switch_format(&scene, pair[0], pair[1]).await;
    }
    wait_for_offset(&scene, 12).await;
    let stored = stored_envelopes(&scene).await;
    assert_eq!(*bodies.lock().unwrap(), stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_keep_the_original_record_and_can_be_replayed() {
    let (scene, billing) =
        subscribed_scene("dead-letter-topic = \"DEAD\"\ndefault-contract = \"clinic.erased\"")
            .await;
    billing.respond(|_| 422);
    let _serving = scene.serve();
    append_in_each_format(&scene).await;
    let dead_letters = format!("{}_dead", scene.topic);
    read(&scene, &dead_letters, 4);
    produce(&scene, "k", None, &[("id", "foreign"), ("region", "eu")]).await;

    let mut letters = read(&scene, &dead_letters, 5);
    let originals = read(&scene, &scene.topic, 5);
    for letter in &mut letters {
        assert!(
            letter
                .header("dead-letter-trouble")
                .unwrap()
                .starts_with("HANDLER_FAILED")
        );
        letter
            .headers
            .retain(|(name, _)| !name.starts_with("dead-letter-"));
        let same = |one: &Sent| {
            (&one.key, &one.value, &one.headers) == (&letter.key, &letter.value, &letter.headers)
        };
        assert!(originals.iter().any(same), "{letter:?}");
    }
    let bodies = accept(&billing);
    replay(&scene, &dead_letters, 5).await;
    let stored = stored_envelopes(&scene).await;
    let bodies = bodies.lock().unwrap();
    assert_eq!(bodies[..4], stored);
    assert_eq!(
        (&bodies[4]["eventId"], &bodies[4]["payload"]),
        (&json!("foreign"), &json!({}))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_deduplicates_and_detects_collisions_of_records_without_a_contract() {
    let (scene, billing) = subscribed_scene("").await;
    let bodies = accept(&billing);
    let payload = Some(r#"{"tenantId": "not-the-tenant", "n": 1}"#);
    let booked = |id| [("id", id), ("kind", "Booked")];
    produce(&scene, "a-1", payload, &booked("1")).await;
    let serving = scene.serve();
    rows(
        &scene,
        "inbox_hold WHERE trouble = 'UNKNOWN_CONTRACT' AND tenant_scope = 'system'",
        1,
    )
    .await;
    assert_eq!(serving.stop().await, Some(0));

    // The held record still has its type header.
    scene.edit(
        "[subscriptions.billing]",
        "[subscriptions.billing]\ntype-header = \"kind\"\ntypes = \
         [\"Booked=clinic.booked.v3\"]\ntombstone-contract = \"clinic.erased\"",
    );
    let _serving = scene.serve();
    resolve(&scene, "retry", "UNKNOWN_CONTRACT").await;
    rows(&scene, "inbox_hold", 0).await;
    produce(
        &scene,
        "a-1",
        payload,
        &[("id", "1"), ("kind", "Booked"), ("traceparent", "other")],
    )
    .await;
    produce(&scene, "a-1", payload, &[("id", "2"), ("kind", "Unmapped")]).await;
    produce(&scene, " odd key", Some("[1]"), &booked("odd id")).await;
    produce(&scene, "a-1", None, &booked("3")).await;
    for (key, value) in [("a-1", Some("{}")), ("a-2", payload)] {
        produce(&scene, key, value, &booked("1")).await;
        resolve(&scene, "skip", "IDENTITY_COLLISION").await;
    }
    wait_for_offset(&scene, 7).await;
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
    let timestamp = read(&scene, &scene.topic, 1)[0].timestamp;
    let occurred = bodies.lock().unwrap()[0]["occurredAt"]
        .as_str()
        .unwrap()
        .to_owned();
    wait_for(
        &scene,
        &format!("extract(epoch FROM timestamptz '{occurred}') * 1000 = {timestamp}"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_malformed_records_with_a_reason_and_rejects_bad_mappings() {
    let (scene, _billing) = subscribed_scene("").await;
    produce(
        &scene,
        "1",
        Some("{}"),
        &[
            ("ce_contractid", "clinic.booked"),
            ("ce_payloadversion", "1"),
        ],
    )
    .await;
    produce(
        &scene,
        "2",
        Some("\0countersign.captured.v1\0E"),
        &[("contract-id", "clinic.booked")],
    )
    .await;
    let _serving = scene.serve();
    rows(&scene, "inbox_hold WHERE trouble = 'UNREADABLE'", 2).await;
    assert_eq!(
        texts(
            &scene,
            "SELECT reason FROM countersign.inbox_hold ORDER BY record_offset"
        )
        .await,
        ["the record has no `id`", "the record's value is not JSON"]
    );

    let table = "[subscriptions.billing]";
    scene.edit(table, &format!("{table}\ntypes = [\"Booked\"]\ndefault-contract = \"clinic.other\"\ntombstone-contract = \"Erased\""));
    let message = String::from_utf8(scene.output(&["config", "check"]).stderr).unwrap();
    for expected in [
        "types: each entry must have the form TYPE=CONTRACT",
        "default-contract: clinic.other version 1 is mapped, but the consumer does not subscribe to it",
        "tombstone-contract: Erased: ",
    ] {
        assert!(message.contains(expected), "{message}");
    }
}
