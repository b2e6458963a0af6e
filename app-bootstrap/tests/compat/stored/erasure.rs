//! A finished, an approved and a previewed erasure. Each erases the aggregate that is named after its state.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::postgres::{append, column, until};
use crate::release::{read, run};
use crate::scene::{Scene, Serving};
use crate::service::{act, operator_api, query};
use std::fs;
use std::path::Path;

const REPORTS: [&str; 1] = ["erasures list"];

#[tokio::test(flavor = "multi_thread")]
async fn erasures_resume() {
    scenario("erasure", record, resume).await;
}

async fn record(output: &Path) {
    let scene = Scene::ready().await;
    scene.edit(
        "[kafka]",
        "[operators]\nlisten = \"127.0.0.1:0\"\n\n[kafka]",
    );
    for id in ["done-1", "done-2", "approved-1", "previewed-1", "kept-1"] {
        append(&scene, id).await;
    }
    let relay = scene.serve();
    until(
        &scene,
        "SELECT count(*)::text FROM countersign.outbox_waiting",
        "0",
    )
    .await;
    for aggregate in ["done", "approved", "previewed"] {
        act(&scene, &format!("events erase --aggregate {aggregate}"));
    }
    for aggregate in ["done", "approved"] {
        approve(&scene, &relay, aggregate).await;
    }
    apply(&scene, "done");
    assert_eq!(relay.stop().await, Some(0));
    let offsets = serde_json::to_string(&query(
        &scene,
        &format!("erasures offsets {}", id(&scene, "done")),
    ));
    fs::write(output.join("offsets.json"), offsets.unwrap() + "\n").unwrap();
    save_fields(&reports(&scene, &REPORTS), output);
    save(&scene, &[], output).await;
}

async fn resume(fixture: &Path) {
    let scene = restore(fixture).await;
    assert_fields_remain(&reports(&scene, &REPORTS), fixture);
    let offsets = |documents: Vec<serde_json::Value>| {
        let places = documents
            .iter()
            .map(|it| ["eventId", "partition", "offset"].map(|name| it[name].to_string()));
        places.collect::<Vec<_>>()
    };
    let released = offsets(serde_json::from_str(&read(fixture.join("offsets.json"))).unwrap());
    assert_eq!(released.len(), 2);
    // Only the hash of the aggregate's ID is left to find this erasure by.
    let done = id(&scene, "done");
    assert_eq!(
        offsets(query(&scene, &format!("erasures offsets {done}"))),
        released
    );

    let relay = scene.serve();
    apply(&scene, "approved");
    approve(&scene, &relay, "previewed").await;
    apply(&scene, "previewed");
    assert_eq!(relay.stop().await, Some(0));
    assert_eq!(
        column(&scene, "SELECT event_id FROM countersign.outbox_event").await,
        ["kept-1"]
    );
    assert_eq!(
        column(
            &scene,
            "SELECT event_id FROM countersign.outbox_erased_event ORDER BY position"
        )
        .await,
        ["done-1", "done-2", "approved-1", "previewed-1"]
    );
}

fn id(scene: &Scene, aggregate: &str) -> String {
    crate::postgres::field(
        scene,
        &format!("erasures list --aggregate {aggregate}"),
        "erasureId",
    )
}

/// Approves as the relay's development operator, who is not the local user.
pub(super) async fn approve(scene: &Scene, relay: &Serving, aggregate: &str) {
    let (address, token) = operator_api(relay).await;
    run(scene
        .command(&["erasures", "approve", &id(scene, aggregate)])
        .args(["--reference", "INC-1", "--reason", "compatibility"])
        .env("COUNTERSIGN_SERVER", format!("http://{address}"))
        .env("COUNTERSIGN_TOKEN", token));
}

pub(super) fn apply(scene: &Scene, aggregate: &str) {
    let result = act(scene, &format!("erasures apply {}", id(scene, aggregate)));
    assert_eq!(result.last().unwrap()["state"], "DONE");
}
