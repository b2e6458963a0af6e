//! After an upgrade, an outbox that Debezium published (CDC) must return to the relay with every
//! event sent once. The release leaves an event that was confirmed in the topic, a published but
//! unconfirmed one, and two unpublished ones.
//!
//! A dump has no replication slot, so the outbox continues as after a restore: with a gap and a
//! recovery cutover. A gap means that events may be missing from the topic, and a cutover changes
//! the publisher. Each event is named after its state in the release.

use super::snapshot::{records, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{PARTITIONS, TestApp, environment};
use crate::postgres::{append, column, execute, wait_for_sql_value};
use crate::service::{Receiver, parse, run_action};
use application_core::debezium::ports::connect::{ConnectorAction, KafkaConnect as _};
use outbound_kafka_connect::ConnectClient;
use serde_json::Value;
use std::path::Path;

/// Kafka Connect's address in the saved profile, which each run replaces.
const CONNECT_URL: &str = "http://localhost:8083";
const STATES: &str = "SELECT string_agg(event_id || ' ' || state, ', ' ORDER BY position) FROM countersign.outbox_status \
                      WHERE contract_id = 'shop.order.placed'";
/// The states that the release leaves. Under CDC, an event is `CLAIMED` until it is confirmed.
const RELEASED_STATES: &str =
    "confirmed-1 DELIVERY_RECORDED, published-1 CLAIMED, missed-1 CLAIMED, missed-2 CLAIMED";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["cutover status", "outbox status"];
const EXIT_PROBLEM_FOUND: i32 = 7;
/// The suffix of the topic for sentinels: events that a cutover appends to test a publisher.
const SENTINELS: &str = ".cutover";

#[tokio::test(flavor = "multi_thread")]
async fn cdc_state_resumes() {
    scenario("cdc", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let (app, connect) = (TestApp::new().await, environment("COUNTERSIGN_TEST_CONNECT_URL"));
    let name = &app.topic;
    for suffix in [SENTINELS, ".heartbeat"] {
        app.create_topic(&format!("{name}{suffix}"), PARTITIONS).await;
    }

    let tables = format!(
        "[cdc]\nconnect-url = \"{connect}\"\nname = \"{name}\"\nproperties = \"secret://env/CDC_PROPERTIES\"\n\
         ordered-contracts = \"allow\"\nunvalidated-payloads = \"allow\"\n\n\
         [destinations.countersign-cutover]\ntopic = \"{name}{SENTINELS}\"\n\n[kafka]"
    );
    app.edit("[kafka]", &tables);
    app.prepare();

    let relay = app.serve();
    cut_over(&app, "--to cdc").await;
    append(&app, "confirmed-1").await;
    wait_for_sql_value(&app, STATES, "confirmed-1 DELIVERY_RECORDED").await;

    // A confirmed event is also proved once the connector's offset and its slot have passed it.
    wait_for_sql_value(
        &app,
        "SELECT bool_and(proved_at IS NOT NULL)::text FROM countersign.outbox_cdc_proof",
        "true",
    )
    .await;
    assert_eq!(relay.stop().await, Some(0));

    // The connector publishes this event, but no relay is running to confirm it.
    append(&app, "published-1").await;
    app.records(2).await;

    // Without the connector and its slot, the next two events are not published.
    let connector =
        column(&app, "SELECT name FROM countersign.outbox_cdc_connector").await.remove(0);
    let client = ConnectClient::new(&connect).unwrap();
    client.apply(&connector, ConnectorAction::Delete).await.unwrap();

    let slot = "FROM pg_replication_slots WHERE database = current_database()";
    wait_for_sql_value(&app, &format!("SELECT active::text {slot}"), "false").await;
    execute(&app, &format!("SELECT pg_drop_replication_slot(slot_name) {slot}")).await;
    for id in ["missed-1", "missed-2"] {
        append(&app, id).await;
    }

    wait_for_sql_value(&app, STATES, RELEASED_STATES).await;
    save_fields(&reports(&app, &REPORTS), output);
    app.edit(&connect, CONNECT_URL);
    save(&app, &[SENTINELS], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    // The recovery must not need Kafka Connect.
    let unavailable = Receiver::answering(|_| 503);
    app.edit(CONNECT_URL, &unavailable.url);
    assert_fields_remain(&reports(&app, &REPORTS), fixture);

    wait_for_sql_value(&app, STATES, RELEASED_STATES).await;
    // The released trigger still assigns new events to the connector.
    append(&app, "missed-3").await;
    let verified = command(&app, "cdc verify --json").output().unwrap();
    assert_eq!(verified.status.code(), Some(EXIT_PROBLEM_FOUND), "{verified:?}");
    assert!(parse(str::from_utf8(&verified.stdout).unwrap())[0]["gap"].is_string());

    let relay = app.serve();
    cut_over(&app, "--to polling --recover").await;
    append(&app, "missed-4").await;
    let pending =
        "SELECT count(*)::text FROM countersign.outbox_status WHERE state <> 'DELIVERY_RECORDED'";
    wait_for_sql_value(&app, pending, "0").await;
    assert_eq!(relay.stop().await, Some(0));

    let main_topic_suffix = "";
    let envelopes = records(&app, main_topic_suffix).await.into_iter();
    let envelopes =
        envelopes.map(|record| serde_json::from_slice::<Value>(&record.value.unwrap()).unwrap());
    let mut ids: Vec<_> =
        envelopes.map(|envelope| envelope["eventId"].as_str().unwrap().to_owned()).collect();
    // A stable sort by aggregate keeps the topic's order within each.
    ids.sort_by(|a, b| a.split('-').next().cmp(&b.split('-').next()));
    assert_eq!(ids, ["confirmed-1", "missed-1", "missed-2", "missed-3", "missed-4", "published-1"]);
}

/// Waits until a relay is running, and then plans, approves and runs a cutover.
async fn cut_over(app: &TestApp, flags: &str) {
    wait_for_sql_value(
        app,
        "SELECT (count(*) > 0)::text FROM countersign.outbox_worker \
         WHERE lease_until > now() AND NOT leaving",
        "true",
    )
    .await;

    let audited = |line: &str| {
        crate::release::run(command(app, line).args([
            "--reference",
            "CHG-1",
            "--reason",
            "compatibility",
        ]))
    };
    audited(&format!("cutover plan {flags} --freeze-limit 120"));

    let id = column(app, "SELECT max(id)::text FROM countersign.cutover").await.remove(0);
    run_action(app, &format!("cutover approve {id} --approval CHG-1"));
    audited("cutover run");
}

/// A command that can read the connector's properties.
fn command(app: &TestApp, line: &str) -> std::process::Command {
    let url = url::Url::parse(&app.url).unwrap();
    let properties = format!(
        "database.hostname={}\ndatabase.port={}\ndatabase.dbname={}\ndatabase.user={}\ndatabase.password={}",
        url.host_str().unwrap(),
        url.port().unwrap_or(5432),
        app.topic,
        url.username(),
        url.password().unwrap_or_default()
    );

    let mut command = app.command(&Vec::from_iter(line.split(' ')));
    command.env("CDC_PROPERTIES", properties);
    command
}
