//! An erasure deletes an aggregate's events: it is previewed, approved by a second operator and
//! then applied. After an upgrade, an unfinished one must continue, and a finished one must still
//! list its Kafka offsets. Each aggregate is named after its erasure's state.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{Serving, TestApp};
use crate::postgres::{append, column, wait_for_sql_value};
use crate::release::{read, run};
use crate::service::{operator_api, query, run_action};
use std::fs;
use std::path::Path;

/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 1] = ["erasures list"];

#[tokio::test(flavor = "multi_thread")]
async fn erasures_resume() {
    scenario("erasure", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    app.edit("[kafka]", "[operators]\nlisten = \"127.0.0.1:0\"\n\n[kafka]");
    for event_id in ["done-1", "done-2", "approved-1", "previewed-1", "kept-1"] {
        append(&app, event_id).await;
    }

    let relay = app.serve();
    wait_for_sql_value(&app, "SELECT count(*)::text FROM countersign.outbox_waiting", "0").await;

    // All events are delivered. Three erasures are previewed, two approved and one applied.
    for aggregate in ["done", "approved", "previewed"] {
        run_action(&app, &format!("events erase --aggregate {aggregate}"));
    }

    for aggregate in ["done", "approved"] {
        approve(&app, &relay, aggregate).await;
    }

    apply(&app, "done");
    assert_eq!(relay.stop().await, Some(0));
    let offsets = serde_json::to_string(&query(
        &app,
        &format!("erasures offsets {}", erasure_id(&app, "done")),
    ));
    fs::write(output.join("offsets.json"), offsets.unwrap() + "\n").unwrap();
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    let offsets = |documents: Vec<serde_json::Value>| {
        let places = documents.iter().map(|document| {
            ["eventId", "partition", "offset"].map(|name| document[name].to_string())
        });
        places.collect::<Vec<_>>()
    };
    let released = offsets(serde_json::from_str(&read(fixture.join("offsets.json"))).unwrap());
    // The records of `done-1` and `done-2`.
    assert_eq!(released.len(), 2);

    // Only the hash of the aggregate's ID is left to find this erasure by.
    let done = erasure_id(&app, "done");
    assert_eq!(offsets(query(&app, &format!("erasures offsets {done}"))), released);

    // The two unfinished erasures continue, which leaves only the aggregate that had none.
    let relay = app.serve();
    apply(&app, "approved");
    approve(&app, &relay, "previewed").await;
    apply(&app, "previewed");
    assert_eq!(relay.stop().await, Some(0));
    assert_eq!(column(&app, "SELECT event_id FROM countersign.outbox_event").await, ["kept-1"]);
    assert_eq!(
        column(&app, "SELECT event_id FROM countersign.outbox_erased_event ORDER BY position")
            .await,
        ["done-1", "done-2", "approved-1", "previewed-1"]
    );
}

fn erasure_id(app: &TestApp, aggregate: &str) -> String {
    crate::postgres::field(app, &format!("erasures list --aggregate {aggregate}"), "erasureId")
}

/// Approves as the relay's development operator, who is not the local user.
pub(super) async fn approve(app: &TestApp, relay: &Serving, aggregate: &str) {
    let (address, token) = operator_api(relay).await;
    run(app
        .command(&["erasures", "approve", &erasure_id(app, aggregate)])
        .args(["--reference", "INC-1", "--reason", "compatibility"])
        .env("COUNTERSIGN_SERVER", format!("http://{address}"))
        .env("COUNTERSIGN_TOKEN", token));
}

pub(super) fn apply(app: &TestApp, aggregate: &str) {
    let result = run_action(
        app,
        &format!("erasures apply {} --discard-undelivered", erasure_id(app, aggregate)),
    );
    assert_eq!(result.last().unwrap()["state"], "DONE");
}
