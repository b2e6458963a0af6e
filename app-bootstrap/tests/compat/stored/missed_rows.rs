//! A table adopted in `queue` mode, with a queued row and with a row that its disabled trigger missed.

use super::adoption::{DELIVERED, QUEUE, ROWS, TABLES, by_key, row};
use super::scenario;
use super::snapshot::{restore, save};
use crate::postgres::{column, execute, until};
use crate::scene::{PARTITIONS, Scene};
use crate::service::{act, words};
use std::path::Path;

const STATE: &str = "SELECT capture_mode || ' ' || missed_rows FROM countersign.outbox_adoption";

#[tokio::test(flavor = "multi_thread")]
async fn missed_rows_are_reported_until_acknowledged() {
    scenario("missed-rows", record, resume).await;
}

async fn record(output: &Path) {
    let scene = Scene::ready().await;
    execute(&scene, TABLES).await;
    let topic = format!("{}{ROWS}", scene.topic);
    scene.create_topic(&topic, PARTITIONS).await;
    let route = "--set route.topic.replacement=${routedByValue}";
    words(
        &scene,
        &format!("adopt plan routed {route} --topic {topic}"),
    );
    let relay = scene.serve_fast();
    act(&scene, "adopt apply routed --approval CHG-1");
    execute(&scene, &row(ROWS, "key", 1)).await;
    until(&scene, DELIVERED, "1").await;
    execute(
        &scene,
        "ALTER TABLE routed DISABLE TRIGGER countersign_adopt",
    )
    .await;
    execute(&scene, &row(ROWS, "missed", 1)).await;
    until(&scene, STATE, "queue true").await;
    assert_eq!(relay.stop().await, Some(0));
    execute(
        &scene,
        "ALTER TABLE routed ENABLE TRIGGER countersign_adopt",
    )
    .await;
    execute(&scene, &row(ROWS, "key", 2)).await;
    save(&scene, &[ROWS], output).await;
}

async fn resume(fixture: &Path) {
    let scene = restore(fixture).await;
    execute(&scene, &row(ROWS, "key", 3)).await;
    assert_eq!(column(&scene, QUEUE).await, ["WAITING WAITING"]);
    let relay = scene.serve();
    until(&scene, DELIVERED, "3").await;
    assert_eq!(by_key(&scene, ROWS).await, ["key 1", "key 2", "key 3"]);

    assert_eq!(column(&scene, STATE).await, ["queue true"]);
    assert_eq!(scene.output(&["adopt", "status"]).status.code(), Some(7));
    execute(
        &scene,
        "SELECT countersign.acknowledge_missed_rows('public.routed', 'INC-1')",
    )
    .await;
    words(&scene, "adopt status");
    assert_eq!(relay.stop().await, Some(0));
}
