//! Events that are appended while the authority is CDC (Debezium), but no connector exists, are
//! never published. Retention must keep them, and an operator can requeue them once the relay
//! (`POLLING_V2`) is the authority again. `outbox epoch` changes the authority. It needs appends to
//! be frozen, and the number of the current epoch, which each change increases.

use super::{
    NOTHING_PENDING, append_numbered, assert_fails, assert_numbered_in_order, execute, value,
    wait_until,
};
use crate::app::TestApp;

fn with_audit_flags(command: &str) -> Vec<&str> {
    command.split(' ').chain(["--reference", "CHG-1", "--reason", "test"]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_and_requeues_events_appended_under_cdc_without_a_connector() {
    let app = TestApp::ready().await;
    for command in ["outbox freeze", "outbox epoch --expected 1 CDC", "outbox unfreeze"] {
        app.run(&with_audit_flags(command));
    }

    // Append the events numbered 1 to 20. Such an event normally has a row in `outbox_delivery`,
    // which marks it as unverified. The first ten lack it, as an earlier release left them. Without
    // its history row, migration 11 runs again and adds those rows.
    append_numbered(&app.url, 1, 10).await;
    let downgrade = "DELETE FROM countersign.outbox_delivery; DELETE FROM countersign.migration WHERE version = 11";
    execute(&app.url, downgrade).await;
    append_numbered(&app.url, 11, 20).await;

    // Runs retention with a period of zero, and returns the number of deleted events.
    let retention = "countersign.remove_old('0', 100)";
    assert_eq!(value(&app.url, retention).await, "0");
    app.run(&["migrate"]);

    // All 20 are reported as unverified, and cannot be requeued while CDC is the authority.
    let relay = app.serve();
    relay.logged("UNVERIFIED_EVENTS").await;
    let status = app.run(&["outbox", "status"]);
    assert!(status.contains("unresolved events: 20\n"), "{status}");

    let listed = app.run(&["events", "list", "--json", "--state", "LEGACY_RECORDED_UNVERIFIED"]);
    assert_eq!(listed.matches("LEGACY_RECORDED_UNVERIFIED").count(), 20, "{listed}");
    let id = value(&app.url, "SELECT min(event_id) FROM countersign.outbox_event").await;
    assert_fails(&app, &with_audit_flags(&format!("events requeue {id}")), "POLLING_V2");

    // Unchanged row versions show that a requeue does not update the stored events.
    let row_versions =
        "SELECT array_agg((ctid, xmin) ORDER BY position) FROM countersign.outbox_event";
    let before = value(&app.url, row_versions).await;

    for command in [
        "outbox freeze",
        "outbox epoch --expected 2 POLLING_V2",
        "events requeue --all --state LEGACY_RECORDED_UNVERIFIED --no-input",
        "outbox unfreeze",
    ] {
        app.run(&with_audit_flags(command));
    }
    assert_numbered_in_order(&app, 20).await;

    // Once they are delivered, retention deletes them.
    wait_until(&app.url, NOTHING_PENDING).await;
    assert_eq!(value(&app.url, row_versions).await, before);
    assert_eq!(value(&app.url, retention).await, "20");
}
