//! `outbox verify` compares the delivered events with the topic's records, in every wire format. It
//! tells lost and changed records from those that retention or compaction deleted.
//!
//! `Verified::counts` has one entry for each result, such as `found` or `missing`. `expired` means
//! deleted by retention, and `otherTopic` means sent to a topic that the destination had before.

use crate::app::{PARTITIONS, TestApp, eventually};
use crate::inbox::topics::fixture::{audit_details, query_column, recreate};
use crate::operator::actions::operator_api;
use crate::wire::{
    add_contract, append, append_full, configure, read, sql, switch_format, wait_for,
    wait_until_delivered,
};
use crate::{EXIT_REJECTED, EXIT_UNHEALTHY};
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::{Value, json};
use std::time::Duration;

const VERIFY: [&str; 5] = ["--json", "outbox", "verify", "--destination", "shop-events"];

/// Gives the relay and the operators users with only their own roles, and turns on the operator
/// API.
pub(crate) async fn use_least_privilege(app: &TestApp) {
    let (name, (_, server)) = (&app.topic, app.url.split_once('@').unwrap());
    let users = format!(
        "CREATE ROLE {name}_relay LOGIN PASSWORD 'test' IN ROLE countersign_relay, countersign_consumer; \
         CREATE ROLE {name}_operator LOGIN PASSWORD 'test' IN ROLE countersign_operator"
    );
    sql(app, &users).await;
    app.edit("secret://env/DATABASE_URL", &format!("postgres://{name}_relay:test@{server}"));

    let operators = format!(
        "[operators]\nlisten = \"127.0.0.1:0\"\ndatabase = \"postgres://{name}_operator:test@{server}\"\n\n[kafka]"
    );
    app.edit("[kafka]", &operators);
}

struct Verified {
    /// The report's nonzero results.
    counts: Value,
    /// The listed events.
    items: Vec<Value>,
}

/// Runs `outbox verify` with these extra variables and options. Asserts that its counts add up, and
/// that it fails exactly if it lists an event.
fn verify(app: &TestApp, environment: &[(String, String)], options: &[&str]) -> Verified {
    let mut command = app.command(&VERIFY);
    let output = command.args(options).envs(environment.iter().cloned()).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();

    let mut lines = stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let stderr = String::from_utf8_lossy(&output.stderr);
    let (report, items) = (lines.next().expect(&stderr), lines.collect::<Vec<_>>());
    let results = ["found", "missing", "different", "expired", "compacted", "otherTopic"];
    let results = results.map(|name| (name, report[name].as_u64().unwrap()));
    assert_eq!(report["events"], results.iter().map(|(_, count)| count).sum::<u64>());
    assert_eq!(
        output.status.code(),
        Some(if items.is_empty() { 0 } else { EXIT_UNHEALTHY }),
        "{stderr}"
    );

    Verified { counts: results.into_iter().filter(|(_, count)| *count > 0).collect(), items }
}

async fn await_verify_counts(app: &TestApp, expected: Value) {
    eventually(&expected.to_string(), async || {
        (verify(app, &[], &[]).counts == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn distinguishes_retention_from_deleted_records_and_deleted_topics() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let relay = app.serve_fast();

    // More than one page of events and of records.
    let events = "SELECT countersign.append('shop.order.placed', 'order-' || n % 50, \
                  '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}', event_id => 'e-' || n) FROM generate_series(1, 4500) AS n";
    sql(&app, events).await;
    wait_until_delivered(&app).await;
    wait_for(&app, "EXISTS (SELECT FROM countersign.outbox_topic)").await;

    // Through the operator API, the verification finds every event and is audited.
    let server = operator_api(&relay).await;
    assert_eq!(verify(&app, &server, &[]).counts, json!({ "found": 4500 }));
    assert_eq!(audit_details(&app, "verify_topic").await.len(), 1);
    assert_eq!(relay.warnings(), "");
    assert_eq!(relay.stop().await, Some(0));

    // No event is that recent.
    let later = ["--since", "2999-01-01T00:00:00Z"];
    assert_eq!(verify(&app, &[], &later).counts, json!({}));

    // Make the first report look as if its process had died halfway and its lease had expired.
    // Resuming it must give the right count, whatever was counted before.
    let crashed = "UPDATE countersign.outbox_verification SET state = 'RUNNING', finished_at = NULL, found = 17, \
                   lease_until = clock_timestamp() WHERE since IS NULL RETURNING report_id";
    let crashed = &query_column(&app, crashed).await[0];
    let resumed = app.run(&["outbox", "verify", "--report", crashed]);
    assert!(resumed.contains(" 4500  found"), "{resumed}");

    // The records are younger than the topic's retention, so their deletion is a loss.
    app.kafka().delete_before(0, 10).await;
    let Verified { counts, items } = verify(&app, &[], &[]);
    assert_eq!(counts, json!({ "found": 4490, "missing": 10 }));

    let offsets: Vec<_> = items.iter().map(|item| item["offset"].as_i64().unwrap()).collect();
    assert_eq!(offsets, (0..10).collect::<Vec<_>>());

    // With a size limit on the topic, retention may have deleted them.
    app.kafka().configure(&[("retention.bytes", "1000000000")]).await;
    await_verify_counts(&app, json!({ "found": 4490, "expired": 10 })).await;

    // Without the topic, every event is missing, and they are listed in order.
    app.kafka().delete().await;
    let Verified { counts, items } = verify(&app, &[], &["--limit", "5000"]);
    assert_eq!(counts, json!({ "missing": 4500 }));

    let named = items.iter().map(|item| item["eventId"].as_str().unwrap().to_owned());
    assert!(named.eq((1..=4500).map(|number| format!("e-{number}"))));

    // In a new topic, retention explains nothing, even if its log starts after the acknowledged
    // offsets. Ten filler records are written and deleted, and one has e-7's id with another value.
    app.create_topic(&app.topic, PARTITIONS).await;
    app.kafka().configure(&[("retention.bytes", "1000000000")]).await;
    for _ in 0..10 {
        produce(&app, "other", "{}").await;
    }

    produce(&app, "e-7", "changed").await;
    app.kafka().delete_before(0, 10).await;
    let Verified { counts, items } = verify(&app, &[], &[]);
    assert_eq!(counts, json!({ "missing": 4499, "different": 1 }));
    assert_eq!((&items[6]["eventId"], &items[6]["problem"]), (&json!("e-7"), &json!("DIFFERENT")));

    // The verifications leave no working rows behind.
    wait_for(&app, "NOT EXISTS (SELECT FROM countersign.outbox_verification_expected)").await;

    let unknown = app.output(&["outbox", "verify", "--destination", "nowhere"]);
    assert_eq!(unknown.status.code(), Some(EXIT_REJECTED));
}

/// Writes a record to partition 0, with `id` as its key and as its event id header.
async fn produce(app: &TestApp, id: &str, value: &str) {
    let mut config = ClientConfig::new();
    let producer: FutureProducer = config.set("bootstrap.servers", &app.brokers).create().unwrap();
    let headers = OwnedHeaders::new().insert(Header { key: "id", value: Some(id) });
    let record = FutureRecord::to(&app.topic).partition(0).key(id).payload(value).headers(headers);
    producer.send(record, Duration::from_secs(30)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_every_wire_format() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"envelope\"\nkey = \"aggregate-id\"\ncompaction = \"allowed\"");
    add_contract(&app, "clinic.booked", "event-type = \"Booked\"");
    add_contract(&app, "clinic.deleted", "tombstone = true");
    app.prepare();

    let relay = app.serve();

    // Send one event and one tombstone in each of four formats. `append_full` appends an event with
    // every optional field, and takes its id, here the format's name.
    let mut previous = "envelope";
    for (sequence, format) in
        (1..).zip(["envelope", "payload", "cloudevents", "cloudevents-structured"])
    {
        switch_format(&app, previous, format).await;
        append_full(&app, format, sequence).await;
        append(&app, "clinic.deleted", &format!("{format}-null"), "b", "{}").await;
        previous = format;
    }

    wait_until_delivered(&app).await;
    assert_eq!(verify(&app, &[], &[]).counts, json!({ "found": 8 }));

    // In the `record` format, the payload spells out the Kafka record. It needs a topic of its own.
    // Its records have no id, and two of them are identical.
    assert_eq!(relay.stop().await, Some(0));

    let mut app = app;
    let topic = format!("{}-records", app.topic);
    app.edit(&format!("topic = \"{}\"", app.topic), &format!("topic = \"{topic}\""));
    app.topic = topic;
    app.create_topic(&app.topic, 1).await;
    app.edit("key = \"aggregate-id\"\n", "");
    switch_format(&app, previous, "record").await;

    let _relay = app.serve();
    wait_for(&app, "(SELECT count(*) = 2 FROM countersign.outbox_topic)").await;
    let identical = r#"{"key": "k", "value": "v", "headers": [["h", null]]}"#;
    for (id, payload) in [("twin-1", identical), ("twin-2", identical), ("null", "{}")] {
        append(&app, "clinic.booked", id, "c", payload).await;
    }

    wait_until_delivered(&app).await;
    assert_eq!(verify(&app, &[], &[]).counts, json!({ "found": 3, "otherTopic": 8 }));
    app.kafka().delete_before(0, 1).await;
    assert_eq!(verify(&app, &[], &[]).counts, json!({ "found": 2, "missing": 1, "otherTopic": 8 }));

    recreate(&app, 1).await;
    assert_eq!(verify(&app, &[], &[]).counts, json!({ "missing": 3, "otherTopic": 8 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn allows_for_compaction() {
    let app = TestApp::migrated().await;
    configure(&app, "compaction = \"allowed\"");
    add_contract(&app, "clinic.booked", "");
    let compact =
        [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0.0")];
    app.kafka().configure(&compact).await;
    app.prepare();
    let _relay = app.serve();

    // Each event starts a segment.
    // The cleaner ignores the active one, so it keeps e-4 as the key's latest record.
    for number in 1..=5 {
        append(&app, "clinic.booked", &format!("e-{number}"), "a", "{}").await;
        wait_until_delivered(&app).await;
    }

    eventually("the cleaner has run", async || {
        let first = read(&app, &app.topic, 1).remove(0);
        (first.header("id") == Some("e-4")).then_some(())
    })
    .await;

    // e-4 and e-5 are found.
    assert_eq!(verify(&app, &[], &[]).counts, json!({ "found": 2, "compacted": 3 }));
}
