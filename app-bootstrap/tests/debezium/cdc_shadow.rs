//! A shadow connector rehearses publishing with Debezium (CDC): it copies new events to a separate
//! topic while the relay keeps publishing. Its records must equal the relay's, and
//! `cdc shadow compare` must report each one that is missing or differs. An event is *confirmed*
//! once its record is found in the shadow's topic. The argument of `CdcOutbox::new` has further
//! settings for `[cdc]`, of which a shadow needs none.

use crate::EXIT_PROBLEM_FOUND;
use crate::app::within;
use crate::cdc_fixture::{CdcOutbox, PAYLOAD};
use crate::connect::{CONNECT_LIMIT, read, records};
use application_core::history::ports::topic_reader::{ReadFrom, TopicRecord};
use domain_core::cdc::ConnectorRole::Shadow;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::json;

const EXIT_SUCCESS: i32 = 0;

/// A record without its offset and timestamp.
/// Debezium sends an absent trace context as null headers.
fn content(mut record: TopicRecord) -> impl PartialEq + std::fmt::Debug {
    record.headers.retain(|(name, value)| value.is_some() || !name.starts_with("trace"));
    record.headers.sort();
    (record.partition, record.key, record.headers, record.value)
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_records_equal_the_relays_and_differences_are_reported() {
    let outbox = CdcOutbox::new("").await;
    let (app, topic) = (&outbox.app, format!("{}.shadow", outbox.app.topic));
    // Counts the events with CDC columns, which are filled only while a connector exists.
    let stamped = "SELECT count(*) FROM countersign.outbox_event \
                    WHERE num_nonnulls(dispatch_authority, publication_epoch, cdc_destination, cdc_timestamp) > 0";
    outbox.append(&["history"]).await;
    assert_eq!(outbox.value(stamped).await, "0");

    // The shadow copies every event after its slot is created, including `early`, which precedes
    // the connector's start.
    outbox.cdc.prepare(Shadow).await.unwrap();
    outbox.append(&["early"]).await;
    let name =
        outbox.json(EXIT_SUCCESS, "cdc shadow start")["connector"].as_str().unwrap().to_owned();
    app.append(0..20).await;

    // The event `007` has what could be changed on the way: an id that looks like a number, quotes,
    // a trace context and a future date. Its text is incompressible, so it is stored out of line.
    outbox
        .sql(
            "SELECT countersign.append('shop.order.placed', 'Zoë \"東京\"', \
             json_build_object('total', '1', 'lines', '[]'::json, \
                 'customer', (SELECT 'é😀' || string_agg(md5(n::text), '') \
                 FROM generate_series(1, 10000) n))::text, \
                 traceparent => '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01', \
                 tracestate => 'a=\"1\",b=2', \
                 event_id => '007', occurred_at => '2999-01-01Z')",
        )
        .await;

    let report = outbox.json(EXIT_SUCCESS, "cdc shadow compare");
    // `early`, the 20 ordinary events and `007`. The relay sends `history` too, which makes 23.
    assert_eq!(report["events"], json!({"matched": 22, "mismatched": 0, "missing": 0}));

    // Compare the shadow's records with those that the relay sends.
    let relay = app.serve();
    let mut relayed = records(app, &app.topic, 23).await;
    relay.stop().await;
    relayed.retain(|record| record.header("id") != Some("history"));
    let shadowed = read(app, &topic, ReadFrom::Beginning).await;

    // A record's timestamp is the time of the append, not the event's own future date.
    let dated = shadowed.iter().find(|record| record.header("id") == Some("007")).unwrap();
    let appended = "SELECT floor(extract(epoch FROM created_at) * 1000) FROM countersign.outbox_event WHERE event_id = '007'";
    assert_eq!(dated.timestamp.unwrap().to_string(), outbox.value(appended).await);

    // A value that is larger than a page after compression can only be stored out of line.
    let toasted = "SELECT pg_column_size(envelope_bytes) > 8192 FROM countersign.outbox_event WHERE event_id = '007'";
    assert_eq!(outbox.value(toasted).await, "true");

    for record in shadowed.iter().filter(|record| record.header("id") != Some("007")) {
        for name in ["traceparent", "tracestate"] {
            assert!(record.headers.contains(&(name.to_owned(), None)), "{:?}", record.headers);
        }
    }
    assert_eq!(shadowed.len(), relayed.len());

    for (shadowed, relayed) in shadowed.into_iter().zip(relayed) {
        assert_eq!(content(shadowed), content(relayed));
    }

    assert_reports_altered_records(&outbox, &topic).await;
    assert_removal_leaves_nothing(&outbox, &name).await;

    // The 22 matched events, `altered` and `rekeyed` have CDC columns, and a later event has none.
    outbox.append(&["later"]).await;
    assert_eq!(outbox.value(stamped).await, "24");
}

/// A record with the right id but another value or key does not confirm its event. This stops the
/// shadow, and writes one record of each kind to its `topic` instead. Both get the key of
/// `altered`.
async fn assert_reports_altered_records(outbox: &CdcOutbox, topic: &str) {
    let app = &outbox.app;
    outbox.cdc.stop(Shadow).await.unwrap();
    within(CONNECT_LIMIT, "the shadow stops", async || {
        outbox.cdc.verify(Shadow).await.unwrap()?.is_stopped().then_some(())
    })
    .await;
    outbox.append(&["altered", "rekeyed"]).await;

    let key = outbox
        .value("SELECT partition_key_text FROM countersign.outbox_event WHERE event_id = 'altered'")
        .await;
    let producer: FutureProducer =
        rdkafka::ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();

    let envelope = "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_event WHERE event_id = 'rekeyed'";
    let envelope = outbox.value(envelope).await;
    for (id, value) in [("altered", PAYLOAD), ("rekeyed", &envelope)] {
        let headers = OwnedHeaders::new().insert(Header { key: "id", value: Some(id) });
        let record = FutureRecord::to(topic).key(&key).payload(value).headers(headers);
        producer.send(record, CONNECT_LIMIT).await.unwrap();
    }

    let report = outbox.json(EXIT_PROBLEM_FOUND, "cdc shadow compare --wait 0");
    assert_eq!(report["events"], json!({"matched": 22, "mismatched": 2, "missing": 2}));
    assert_eq!(report["appendedLater"], 0);
}

/// Removing the shadow `name` leaves no slot, publication, enabled trigger or unconfirmed event.
async fn assert_removal_leaves_nothing(outbox: &CdcOutbox, name: &str) {
    assert!(outbox.run_expecting_exit(EXIT_SUCCESS, "cdc remove --shadow").contains(name));
    let left = format!(
        "SELECT (SELECT count(*) FROM pg_replication_slots WHERE slot_name = '{name}') + (SELECT count(*) FROM pg_publication) \
              + (SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'cdc%' AND tgenabled <> 'D') \
              + (SELECT count(*) FROM countersign.outbox_cdc_pending)"
    );
    assert_eq!(outbox.value(&left).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn compare_succeeds_only_without_unconfirmed_events_and_counts_later_ones_apart() {
    let outbox = CdcOutbox::new("").await;
    outbox.cdc.prepare(Shadow).await.unwrap();
    outbox.append(&["first"]).await;
    let report = outbox.json(EXIT_PROBLEM_FOUND, "cdc shadow compare --wait 0");
    assert_eq!(report["events"]["missing"], 1);

    // Each confirmation appends another event, so one is always in flight, as under load.
    outbox
        .sql(&format!(
            "CREATE FUNCTION append_next() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                 PERFORM countersign.append('shop.order.placed', 'next', '{PAYLOAD}'); \
                 RETURN NULL; END $$; \
             CREATE TRIGGER append_next AFTER DELETE ON countersign.outbox_cdc_pending \
                 FOR EACH ROW EXECUTE FUNCTION public.append_next()"
        ))
        .await;

    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc shadow start");
    let report = outbox.json(EXIT_SUCCESS, "cdc shadow compare");
    assert_eq!(report["events"]["missing"], 0, "{report}");
    assert_eq!(report["appendedLater"], 1, "{report}");
}

/// The schema never partitions `outbox_event`; the generated publication must still be right if it
/// is.
#[tokio::test(flavor = "multi_thread")]
async fn maps_a_partitioned_table_through_its_root() {
    let outbox = CdcOutbox::new("").await;
    outbox
        .sql(
            "SET search_path = countersign; \
             ALTER TABLE outbox_event RENAME TO unpartitioned; \
             CREATE TABLE outbox_event (LIKE unpartitioned INCLUDING DEFAULTS, \
             PRIMARY KEY (position)) PARTITION BY HASH (position); \
             CREATE TABLE even PARTITION OF outbox_event FOR \
             VALUES WITH (MODULUS 2, REMAINDER 0); \
             CREATE TABLE odd PARTITION OF outbox_event FOR \
             VALUES WITH (MODULUS 2, REMAINDER 1); \
             GRANT SELECT (position, created_at) ON outbox_event TO countersign_operator",
        )
        .await;

    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc shadow start");
    outbox.app.append(0..10).await;
    assert_eq!(
        outbox.value("SELECT count(DISTINCT tableoid) FROM countersign.outbox_event").await,
        "2"
    );
    assert_eq!(outbox.json(EXIT_SUCCESS, "cdc shadow compare")["events"]["matched"], 10);
}
