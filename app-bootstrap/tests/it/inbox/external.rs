//! A subscription can read a topic that another team writes, and delivers each record once. The
//! `id` rule says where a record without an id gets one: `json:/n` is the value's field `n`, and
//! `offset` is its place in the topic. `Reader` is the fixture for such tests.
//!
//! `produce_numbered(partition, n)` writes the record `{"n": n}`.

use crate::app::{LIMIT, TestApp, eventually};
use crate::inbox::topics::fixture::{Billing, await_row_count, query_column, recreate};
use crate::status::await_status_problems;
use crate::wire::consumers::{
    accept_and_record_bodies, replay, resolve_held_record, wait_for_offset,
};
use crate::wire::{alter_topic, assert_fails, sql};
use countersign_consumer::{Consumer, Mapping, Received};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::{Value, json};

/// The subscription's settings for reading this outbox's own events.
const OWN_SOURCE: &str = "destination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]";

/// A service whose profile has only a database, brokers and a subscription, with the other team's
/// producer.
pub(crate) struct Reader {
    pub(crate) app: TestApp,
    pub(crate) billing: Billing,
    producer: FutureProducer,
}

impl Reader {
    /// Subscribes with these settings, in which `TOPIC` stands for the topic's name.
    pub(crate) async fn new(settings: &str) -> Self {
        Self::of(TestApp::migrated().await, settings).await
    }

    pub(crate) async fn of(app: TestApp, settings: &str) -> Self {
        let billing = Billing::subscribe(&app, &settings.replace("TOPIC", &app.topic)).await;
        // Turn the profile into a consumer's. Without the destination's heading, its `topic` line
        // belongs to the subscription above it. The folder `messaging` has the outbox's contracts.
        app.edit("[destinations.shop-events]", "");
        app.edit(OWN_SOURCE, "");
        std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
        let producer =
            rdkafka::ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();
        Self { app, billing, producer }
    }

    /// Writes a record to partition 0.
    pub(crate) async fn send(&self, key: &[u8], value: Option<&[u8]>, headers: &[(&str, &str)]) {
        let add = |all: OwnedHeaders, (key, value): &(&str, &str)| {
            all.insert(Header { key, value: Some(*value) })
        };
        let mut record = FutureRecord::to(&self.app.topic)
            .partition(0)
            .key(key)
            .headers(headers.iter().fold(OwnedHeaders::new(), add));
        record.payload = value;
        self.producer.send(record, LIMIT).await.unwrap();
    }

    /// Writes `{"n": number}` with a new producer, which knows the topic's current partitions.
    pub(super) async fn produce_numbered(&self, partition: i32, number: u32) {
        let producer: FutureProducer = rdkafka::ClientConfig::new()
            .set("bootstrap.servers", &self.app.brokers)
            .create()
            .unwrap();

        let value = json!({ "n": number }).to_string();
        producer
            .send(
                FutureRecord::to(&self.app.topic).partition(partition).key("k").payload(&value),
                LIMIT,
            )
            .await
            .unwrap();
    }
}

/// Five records are sent twice and a tombstone once, so eleven records give six deliveries. An `id`
/// header takes precedence over the `id` rule, and CloudEvents with one id but different sources
/// are different events. A record is held if it has no id, is not a JSON object or exceeds
/// `record-bytes`.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_plain_json_cloud_events_and_tombstones_once() {
    let reader = Reader::new("id = 'json:/n'\nrecord-bytes = 8192").await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    alter_topic(app, &[("max.message.bytes", "500000")]).await;

    let cloud_event_headers = |source| {
        [("ce_specversion", "1.0"), ("ce_id", "1"), ("ce_source", source), ("ce_type", "Paid")]
    };
    let structured =
        br#"{"specversion": "1.0", "id": "1", "source": "/c", "type": "Paid", "data": {"c": 1}}"#;

    let key = b"\0\0\xff\x07";
    // The key is not UTF-8, and the first id is too large for a 64-bit float.
    for _ in 0..2 {
        reader.send(key, Some(br#"{"n": 9007199254740993}"#), &[("contract-id", "policy 7")]).await;
        reader.send(key, Some(br#"{"n": 2}"#), &[("id", "from-header")]).await;
        reader.send(key, Some(br#"{"a": 1}"#), &cloud_event_headers("/a")).await;
        reader.send(key, Some(br#"{"b": 1}"#), &cloud_event_headers("/b")).await;
        reader
            .send(key, Some(structured), &[("content-type", "application/cloudevents+json")])
            .await;
    }

    reader.send(key, None, &[]).await;
    app.run(&["config", "check"]);
    app.run(&["prepare"]);
    let _serving = app.serve();
    wait_for_offset(app, 11).await;

    let bodies = bodies.lock().unwrap().clone();
    let payloads: Value = bodies.iter().map(|body| body["payload"].clone()).collect();
    assert_eq!(
        payloads,
        json!([{"n": 9_007_199_254_740_993_u64}, {"n": 2}, {"a": 1}, {"b": 1}, {"c": 1}, {}])
    );
    assert_eq!([&bodies[0]["eventId"], &bodies[1]["eventId"]], ["9007199254740993", "from-header"]);
    assert_eq!(
        [&bodies[0]["contractId"], &bodies[5]["contractId"], &bodies[0]["logicalDestination"]],
        ["external.record", "external.tombstone", "external"]
    );

    // Each body must be a valid envelope.
    for body in &bodies {
        contracts::decode(body.to_string().as_bytes()).unwrap();
    }
    await_status_problems(app, &[]).await;

    let large = json!({ "n": "x".repeat(9_000) }).to_string();

    // Each value, with part of the reason why it is held. The reason also serves as a unique key.
    let held = [
        ("{}", "subscription's `id`"),
        ("[1]", "not an object"),
        ("<a/>", "not JSON"),
        (&large, "limit of 8192"),
    ];

    for (value, reason) in held {
        reader.send(reason.as_bytes(), Some(value.as_bytes()), &[]).await;
        await_row_count(app, &format!("inbox_hold WHERE strpos(reason, $${reason}$$) > 0"), 1)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrected_id_rule_delivers_a_held_record_and_then_cannot_change() {
    let reader = Reader::new("id = 'json:/typo'").await;
    let app = &reader.app;
    reader.produce_numbered(0, 1).await;
    let serving = app.serve();
    await_row_count(app, "inbox_hold", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    // This is how 0.1.3 stored the record.
    sql(app, r#"UPDATE countersign.inbox_hold SET record_value = '{"n":1}', contract_id = NULL, payload_version = NULL"#).await;
    app.edit("json:/typo", "json:/n");
    let serving = app.serve();
    resolve_held_record(app, "retry", "UNREADABLE").await;
    await_row_count(app, "inbox_hold", 0).await;
    reader.billing.receives(1).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit("json:/n", "offset");
    app.serve().logged("`id` cannot change from").await;
}

/// An `offset` id is made of the topic id, partition and offset. A replayed dead letter keeps the
/// id of its original record. A record at the same offset of a recreated topic gets another id, so
/// it is not dropped as a duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn an_offset_id_survives_a_dead_letter_but_not_a_recreated_topic() {
    let reader =
        Reader::new("id = 'offset'\ndead-letter-topic = 'TOPIC.dead'\nretry-schedule = ['10ms']")
            .await;
    let (app, dead) = (&reader.app, format!("{}.dead", reader.app.topic));
    app.create_topic(&dead, 1).await;

    let (rejected, mut ids) = tokio::sync::mpsc::unbounded_channel();
    reader.billing.respond(move |body| {
        rejected.send(body["eventId"].clone()).unwrap();
        422
    });
    reader.produce_numbered(3, 1).await;

    // The record is rejected and dead-lettered. Its replay must show the receiver the same id.
    let _serving = app.serve();
    crate::wire::read(app, &dead, 1);
    await_row_count(app, "inbox_hold", 0).await;
    let bodies = accept_and_record_bodies(&reader.billing);
    replay(app, &dead, 1).await;
    assert_eq!(ids.try_recv().unwrap(), bodies.lock().unwrap()[0]["eventId"]);

    recreate(app, crate::app::PARTITIONS).await;
    reader.produce_numbered(3, 1).await;
    reader.billing.receives(2).await;
}

/// Reconciliation expects a subscription without `contracts` to apply every event after its
/// `start`. It therefore reports the one event whose inbox row is lost, but not the three from
/// before the start.
#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_without_contracts_owes_all_events_from_its_start() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    app.append(0..3).await;
    crate::wire::wait_until_delivered(&app).await;
    assert_eq!(relay.stop().await, Some(0));

    let billing = Billing::subscribe(&app, "start = 'latest'").await;
    app.edit(OWN_SOURCE, &format!("topic = '{}'", app.topic));
    let bodies = accept_and_record_bodies(&billing);
    let _serving = app.serve_fast();
    // This row shows that the subscription has started.
    await_row_count(&app, "inbox_filter", 1).await;

    // The inbox loses every event.
    sql(&app, "CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM countersign.inbox_consumption; RETURN NULL; END';
                 CREATE TRIGGER lose AFTER INSERT ON countersign.inbox_consumption EXECUTE FUNCTION lose()").await;
    app.append(3..4).await;
    await_row_count(&app, "outbox_discrepancy", 1).await;
    assert_eq!(
        query_column(&app, "SELECT event_id FROM countersign.outbox_discrepancy").await,
        Vec::from_iter(billing.ids())
    );
    assert_eq!(bodies.lock().unwrap()[0]["contractId"], "shop.order.placed");
}

/// All 78 records have the value `{}`, but their offsets give them different ids. Skipping the
/// first must not skip the two equal records behind it, so the other 77 are delivered.
#[tokio::test(flavor = "multi_thread")]
async fn records_with_equal_values_are_delivered_and_skipped_separately() {
    let reader = Reader::new("id = 'offset'").await;
    let app = &reader.app;
    // An external record's sequence is its offset.
    reader.billing.respond(|body| if body["aggregate"]["sequence"] == 0 { 422 } else { 200 });

    // Three records for each of 26 keys.
    // The first is rejected, and its key's other two wait behind it.
    for key in (b'a'..=b'z').cycle().take(78) {
        reader.send(&[key], Some(b"{}"), &[]).await;
    }

    let _serving = app.serve();
    await_row_count(app, "inbox_hold", 3).await;
    resolve_held_record(app, "skip", "HANDLER_FAILED").await;
    await_row_count(app, "inbox_consumption", 78).await;
    assert_eq!(reader.billing.ids().len(), 77);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_handler_takes_any_record() {
    let reader = Reader::new("").await;
    reader.send(b"k", Some(br#"{"specversion": "1.0", "id": "1", "source": "/c", "type": "Paid", "data": {"n": 1}}"#), &[]).await;
    for (id, value) in [("m-1", r#"{"n": 2}"#), ("m-1", r#"{"n": 2}"#), ("m-2", r#"{"n": 3}"#)] {
        reader.send(b"k", Some(value.as_bytes()), &[("message-id", id)]).await;
    }

    sql(&reader.app, "CREATE TABLE seen (line text)").await;
    let consumer = Consumer::new("revenue", &sqlx::PgPool::connect_lazy(&reader.app.url).unwrap())
        .on_any(|mut tx, received: Received<Value>| async move {
            let line = format!("{} {}", received.payload["n"], received.event.contract_id);
            sqlx::query("INSERT INTO seen VALUES ($1)").bind(line).execute(&mut *tx).await?;
            Ok(tx)
        })
        .mapping(Mapping::default().id("header:message-id").event_type("Paid", "shop.paid"))
        .subscribe(super::rust_consumer::configuration(&reader.app))
        .unwrap();
    consumer.run(wait_for_offset(&reader.app, 4)).await.unwrap();
    assert_eq!(
        query_column(&reader.app, "TABLE seen ORDER BY 1").await,
        ["1 shop.paid", "2 external.record", "3 external.record"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_invalid_settings() {
    let reader =
        Reader::new("id = 'json:n'\nstart = '2026-12-01T00:00:00'\ndestination = 'shop'").await;
    for expected in
        ["id: the id rule must be", "a time with a zone", "not allowed with `destination`"]
    {
        assert_fails(&reader.app, &["config", "check"], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn needs_only_a_principal_that_can_read() {
    use testkit::kafka::acls::{Operation, grant, grant_group};
    use testkit::kafka::brokers::{Brokers, Listener, USERS};
    let (brokers, _lock) = Brokers::exclusive().await;
    let app = TestApp::at(brokers.addresses(Listener::Plain).join(",")).await;
    app.run(&["migrate"]);

    let reader = Reader::of(app, "id = 'json:/n'\nstart = 'latest'").await;
    let (app, (user, password)) = (&reader.app, USERS[0]);

    // Grant access to the subscription's default consumer group, and only Read on the topic.
    let group = "SELECT current_database() || '.billing.' || left(store_id::text, 8) FROM countersign.outbox_gate";
    grant_group(brokers.controller(), user, &query_column(app, group).await[0]);
    grant(brokers.controller(), user, &app.topic, &[Operation::Read]);

    // Switch the profile to the listener that requires TLS and a login.
    let [plain, safe] =
        [Listener::Plain, Listener::Safe].map(|api| brokers.addresses(api).join("\", \""));
    app.edit(&plain, &safe);

    let ca = app.path().join("ca.pem");
    std::fs::write(&ca, &brokers.authority.pem).unwrap();
    app.edit(
        "[kafka]",
        &format!(
            "[kafka]\nusername = '{user}'\npassword = '{password}'\nca = 'secret://file{}'",
            ca.display()
        ),
    );

    let _serving = app.serve_fast();
    await_row_count(app, "inbox_filter", 1).await;
    reader.produce_numbered(0, 1).await;
    reader.billing.receives(1).await;
    app.run(&["preflight"]);

    // Without DescribeConfigs, the inbox cannot tell when an id may be deleted.
    await_status_problems(app, &["INBOX_KEEPS_ALL"]).await;
    eventually("the process is ready", async || {
        app.output(&["describe"]).status.success().then_some(())
    })
    .await;
}
