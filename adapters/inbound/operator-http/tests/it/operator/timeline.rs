//! On PostgreSQL, an event's timeline keeps its latest 50 failures through operator actions, and
//! its console page offers to place or to remove a legal hold, whichever applies.

use super::console::get_page;
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, post};
use serde_json::{Value, json};

const APPEND: &str =
    "SELECT countersign.append('shop.order.placed', 'a', '{}'::text, event_id => 'e')";

/// Fails the pending event with the relay's own statement and role.
async fn fail(database: &OperatorDatabase, reason: &str) {
    let statement = include_str!(
        "../../../../../outbound/persistence-postgres/src/relay/sql/write_failure.sql"
    );
    // The statement's first two arguments locate the event: its lane and its position.
    let pending = "SELECT lane || ', ' || position FROM countersign.outbox_waiting";
    let pending = database.texts(pending).await.remove(0);
    let fail = format!(
        "SET ROLE countersign_relay; PREPARE fail (integer, bigint, text, text, text, text) AS {statement};
         EXECUTE fail ({pending}, 'EXHAUSTED', 'NOT_ACCEPTED', 'RECORD_TOO_LARGE', '{reason}')"
    );
    database.execute(&fail).await.unwrap();
}

/// Applies an operator action, such as `HOLD`, to the current version of the event `e`.
async fn dispose(database: &OperatorDatabase, disposition: &str) {
    let event = database.read("/outbox/e").await;
    let request = action_body(&json!({
        "disposition": disposition, "approval": "CHG-1",
        "deliveryGeneration": event["deliveryGeneration"], "rowVersion": event["rowVersion"],
    }));
    let key = event["rowVersion"].to_string();
    let request = post(&format!("{BASE}/outbox/e/dispositions"), &key, &request);
    let (status, outcome) = call(&database.operator("ada"), request).await;
    assert!(status.is_success(), "{outcome}");
}

async fn timeline(database: &OperatorDatabase) -> Vec<Value> {
    serde_json::from_value(database.read("/outbox/e").await["timeline"].take()).unwrap()
}

#[tokio::test]
async fn keeps_each_failure_once_with_its_time_through_operator_actions() {
    with_database(async |database| {
        database.execute(APPEND).await.unwrap();
        fail(database, "first").await;
        let before = timeline(database).await;
        dispose(database, "HOLD").await;
        dispose(database, "REMEDIATE_AND_REQUEUE").await;
        fail(database, "second").await;
        dispose(database, "SKIP_WITH_GAP").await;

        let after = timeline(database).await;
        assert_eq!(
            Vec::from_iter(after.iter().map(|entry| &entry["what"])),
            [
                "appended",
                "failed and entered EXHAUSTED: RECORD_TOO_LARGE: first",
                "hold",
                "remediate_and_requeue",
                "failed and entered EXHAUSTED: RECORD_TOO_LARGE: second",
                "skip_with_gap",
            ]
        );
        assert_eq!(after[..2], before);
    })
    .await;
}

#[tokio::test]
async fn keeps_the_latest_fifty_failures() {
    with_database(async |database| {
        database.execute(APPEND).await.unwrap();
        fail(database, "1").await;
        // Each update stands for a requeue and a further failure, with the reasons 2 to 60.
        let again = "DO $$ BEGIN FOR n IN 2..60 LOOP
            UPDATE countersign.outbox_delivery SET delivery_generation = n, row_version = n, reason = n, written_at = clock_timestamp();
        END LOOP; END $$";
        database.execute(again).await.unwrap();
        let entries = timeline(database).await;
        // The first entry is the append. Each of the others ends with its failure's reason.
        let reasons = entries[1..].iter().map(|entry| entry["what"].as_str().unwrap().rsplit(' ').next().unwrap());
        assert_eq!(Vec::from_iter(reasons), Vec::from_iter((11..=60).map(|n| n.to_string())));
    })
    .await;
}

#[tokio::test]
async fn offers_only_the_change_of_a_legal_hold_that_can_succeed() {
    with_database(async |database| {
        database.execute(APPEND).await.unwrap();
        let router = database.operator("ada");
        // `keep` is the form that places a legal hold, and `release` the one that removes it. Each
        // round ends by switching the hold.
        for held in [false, true] {
            let page = get_page(&router, "/console/events/e").await;
            let offers = |word| page.contains(&format!("href=\"/console/events/e/{word}\""));
            assert_eq!((offers("keep"), offers("release")), (!held, held), "{page}");
            assert_eq!(database.read("/outbox/e").await["legalHold"], held);
            let (path, change) =
                (format!("{BASE}/outbox/e/legal-hold"), action_body(&json!({ "held": !held })));
            let (status, outcome) = call(&router, post(&path, &held.to_string(), &change)).await;
            assert!(status.is_success(), "{outcome}");
        }
    })
    .await;
}
