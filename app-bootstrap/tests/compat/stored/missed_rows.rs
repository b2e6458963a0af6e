//! A table adopted in `queue` mode, with a queued row and with a row that its disabled trigger missed.

use super::adoption::{DELIVERED, QUEUE, ROWS, TABLES, by_key, row};
use super::scenario;
use super::snapshot::{restore, save};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{column, execute, until};
use crate::service::{act, words};
use std::path::Path;

const STATE: &str = "SELECT capture_mode || ' ' || missed_rows FROM countersign.outbox_adoption";

#[tokio::test(flavor = "multi_thread")]
async fn missed_rows_are_reported_until_acknowledged() {
    scenario("missed-rows", record, resume).await;
}

async fn record(output: &Path) {
    let app = TestApp::ready().await;
    execute(&app, TABLES).await;
    let topic = format!("{}{ROWS}", app.topic);
    app.create_topic(&topic, PARTITIONS).await;
    let route = "--set route.topic.replacement=${routedByValue}";
    words(&app, &format!("adopt plan routed {route} --topic {topic}"));
    let relay = app.serve_fast();
    act(&app, "adopt apply routed --approval CHG-1");
    execute(&app, &row(ROWS, "key", 1)).await;
    until(&app, DELIVERED, "1").await;
    execute(&app, "ALTER TABLE routed DISABLE TRIGGER countersign_adopt").await;
    execute(&app, &row(ROWS, "missed", 1)).await;
    until(&app, STATE, "queue true").await;
    assert_eq!(relay.stop().await, Some(0));
    execute(&app, "ALTER TABLE routed ENABLE TRIGGER countersign_adopt").await;
    execute(&app, &row(ROWS, "key", 2)).await;
    save(&app, &[ROWS], output).await;
}

async fn resume(fixture: &Path) {
    let app = restore(fixture).await;
    execute(&app, &row(ROWS, "key", 3)).await;
    assert_eq!(column(&app, QUEUE).await, ["WAITING WAITING"]);
    let relay = app.serve();
    until(&app, DELIVERED, "3").await;
    assert_eq!(by_key(&app, ROWS).await, ["key 1", "key 2", "key 3"]);

    assert_eq!(column(&app, STATE).await, ["queue true"]);
    assert_eq!(app.output(&["adopt", "status"]).status.code(), Some(7));
    execute(
        &app,
        "SELECT countersign.acknowledge_missed_rows('public.routed', 'INC-1')",
    )
    .await;
    words(&app, "adopt status");
    assert_eq!(relay.stop().await, Some(0));
}
