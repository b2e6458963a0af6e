//! A trigger queues the rows of an adopted table (an application's own outbox table) for the relay.
//! If it was disabled for a while, `adopt status` must still report the missed rows after an
//! upgrade (exit code 7), until they are acknowledged. Queued rows are still published.
//!
//! `row(ROWS, key, value)` is an insert into the table `routed`, for the topic with the suffix
//! `ROWS`. `DELIVERED` counts the delivered events, `QUEUE` lists the states of the queued rows,
//! and `by_key` returns `KEY VALUE` for each record.

use super::adoption::{DELIVERED, QUEUE, ROWS, TABLES, by_key, row};
use super::scenario;
use super::snapshot::{restore, save};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{column, execute, wait_for_sql_value};
use crate::service::{run_action, run_command};
use std::path::Path;

const EXIT_PROBLEM_FOUND: i32 = 7;

/// The trigger's mode, and whether rows may have been missed, such as `queue true`.
const STATE: &str = "SELECT capture_mode || ' ' || missed_rows FROM countersign.outbox_adoption";

#[tokio::test(flavor = "multi_thread")]
async fn missed_rows_are_reported_until_acknowledged() {
    scenario("missed-rows", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    execute(&app, TABLES).await;
    let topic = format!("{}{ROWS}", app.topic);
    app.create_topic(&topic, PARTITIONS).await;
    let route = "--set route.topic.replacement=${routedByValue}";
    run_command(&app, &format!("adopt plan routed {route} --topic {topic}"));

    let relay = app.serve_fast();
    run_action(&app, "adopt apply routed --approval CHG-1");
    execute(&app, &row(ROWS, "key", 1)).await;
    wait_for_sql_value(&app, DELIVERED, "1").await;
    execute(&app, "ALTER TABLE routed DISABLE TRIGGER countersign_adopt").await;
    execute(&app, &row(ROWS, "missed", 1)).await;
    wait_for_sql_value(&app, STATE, "queue true").await;
    assert_eq!(relay.stop().await, Some(0));

    execute(&app, "ALTER TABLE routed ENABLE TRIGGER countersign_adopt").await;
    execute(&app, &row(ROWS, "key", 2)).await;
    save(&app, &[ROWS], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    execute(&app, &row(ROWS, "key", 3)).await;
    // The release's row 2 and the new row 3 are queued. The row with the key `missed` is not.
    assert_eq!(column(&app, QUEUE).await, ["WAITING WAITING"]);

    let relay = app.serve();
    wait_for_sql_value(&app, DELIVERED, "3").await;
    assert_eq!(by_key(&app, ROWS).await, ["key 1", "key 2", "key 3"]);

    assert_eq!(column(&app, STATE).await, ["queue true"]);
    assert_eq!(app.output(&["adopt", "status"]).status.code(), Some(EXIT_PROBLEM_FOUND));
    execute(&app, "SELECT countersign.acknowledge_missed_rows('public.routed', 'INC-1')").await;
    run_command(&app, "adopt status");
    assert_eq!(relay.stop().await, Some(0));
}
