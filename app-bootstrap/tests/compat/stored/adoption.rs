//! After an upgrade, adopted tables (applications' own outbox tables that the relay publishes) must
//! keep their plans and queued rows. `routed` has the columns of Debezium's event router, and
//! `polled` is mapped by a view. A row for an unplanned topic is quarantined, and blocks the next
//! row of its key until the plan has that topic.
//!
//! The first function runs on a release, and saves its state as a fixture. The second restores and
//! migrates that fixture. The app's database and its main topic have the same name.

use super::snapshot::{records, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{execute, wait_for_sql_value};
use crate::service::{run_action, run_command};
use std::path::Path;

/// The suffixes of the planned topic, and of one that the released plan lacks.
pub(super) const ROWS: &str = ".rows";
const NEW: &str = ".new";
pub(super) const TABLES: &str = "
    CREATE TABLE routed (id uuid PRIMARY KEY, aggregatetype text NOT NULL, aggregateid text NOT NULL, payload jsonb);
    CREATE TABLE polled (id bigserial PRIMARY KEY, aggregate text NOT NULL, body text NOT NULL, state text NOT NULL DEFAULT 'PENDING');
    CREATE VIEW polled_records AS
    SELECT 'polled-' || id AS id, id AS row_id, current_database() || '.rows' AS topic, aggregate AS key, body AS payload,
           id AS sort_key, state AS status
      FROM polled;
    INSERT INTO polled (aggregate, body) VALUES ('polled', '1')";
/// The states of the queued rows, oldest first.
pub(super) const QUEUE: &str =
    "SELECT string_agg(state, ' ' ORDER BY number) FROM countersign.outbox_adopted_row";
pub(super) const DELIVERED: &str =
    "SELECT count(*)::text FROM countersign.outbox_status WHERE state = 'DELIVERY_RECORDED'";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["adopt status", "cutover status"];

#[tokio::test(flavor = "multi_thread")]
async fn adopted_tables_resume() {
    scenario("adoption", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    execute(&app, TABLES).await;
    let topic = format!("{}{ROWS}", app.topic);
    app.create_topic(&topic, PARTITIONS).await;
    let route = "--set route.topic.replacement=${routedByValue}";
    run_command(&app, &format!("adopt plan routed {route} --topic {topic}"));
    run_command(&app, "adopt plan polled --view polled_records --quiet-seconds 0");

    let relay = app.serve();
    for table in ["routed", "polled"] {
        run_action(&app, &format!("adopt apply {table} --approval CHG-1"));
    }

    execute(&app, &row(ROWS, "routed", 1)).await;
    execute(&app, &row(NEW, "blocked", 1)).await;
    execute(&app, &row(NEW, "blocked", 2)).await;
    wait_for_sql_value(&app, QUEUE, "QUARANTINED BLOCKED").await;
    // The first row of each table.
    wait_for_sql_value(&app, DELIVERED, "2").await;
    assert_eq!(relay.stop().await, Some(0));

    // Under this isolation level, rows wait in the queue for a relay.
    let rows =
        row(ROWS, "routed", 2) + "; INSERT INTO polled (aggregate, body) VALUES ('polled', '2')";
    execute(&app, &format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {rows}; COMMIT")).await;
    wait_for_sql_value(&app, QUEUE, "QUARANTINED BLOCKED WAITING WAITING").await;
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[ROWS], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    execute(&app, &row(ROWS, "routed", 3)).await;
    execute(&app, "INSERT INTO polled (aggregate, body) VALUES ('polled', '3')").await;

    // The application's own poller is still kept from marking rows as published.
    let update = sqlx::query("UPDATE polled SET state = 'PUBLISHED'");
    let fenced = update.execute(&mut app.connect().await).await.unwrap_err();
    assert!(fenced.to_string().contains("Countersign publishes this table"), "{fenced}");

    // Only the released plan file has the routing rule and the first topic.
    let new_topic = format!("{}{NEW}", app.topic);
    app.create_topic(&new_topic, PARTITIONS).await;
    run_command(&app, &format!("adopt plan routed --topic {new_topic}"));

    let relay = app.serve();
    // Three rows of each table. The two for the new topic follow once the new plan is applied.
    wait_for_sql_value(&app, DELIVERED, "6").await;
    wait_for_sql_value(&app, QUEUE, "QUARANTINED BLOCKED").await;
    for table in ["routed", "polled"] {
        run_action(&app, &format!("adopt apply {table} --approval CHG-2"));
    }

    wait_for_sql_value(&app, DELIVERED, "8").await;
    run_command(&app, "adopt status");
    assert_eq!(relay.stop().await, Some(0));

    // Up to 0.1.2 a row blocked its key on every topic, so those fixtures have the blocked row on
    // the first topic.
    assert_eq!(
        [by_key(&app, NEW).await, by_key(&app, ROWS).await].concat(),
        [
            "blocked 1",
            "blocked 2",
            "polled 1",
            "polled 2",
            "polled 3",
            "routed 1",
            "routed 2",
            "routed 3"
        ]
    );
    assert_eq!(by_key(&app, NEW).await[0], "blocked 1");
}

/// An insert for the app's topic with this suffix.
pub(super) fn row(suffix: &str, key: &str, value: u32) -> String {
    format!(
        "INSERT INTO routed VALUES (gen_random_uuid(), current_database() || '{suffix}', '{key}', '{value}')"
    )
}

/// `KEY VALUE` of each record, in topic order within a key.
pub(super) async fn by_key(app: &TestApp, suffix: &str) -> Vec<String> {
    let mut records = records(app, suffix).await;
    records.sort_by_key(|record| record.key.clone());
    let lines =
        records.into_iter().map(|record| [record.key.unwrap(), record.value.unwrap()].join(&b' '));
    lines.map(|line| String::from_utf8(line).unwrap()).collect()
}
