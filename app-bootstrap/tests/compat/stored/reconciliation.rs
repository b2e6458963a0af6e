//! After an upgrade, a subscription must continue from its checkpoint (the offset saved in the
//! database), and a missing event that reconciliation found must still be listed and repairable.
//!
//! `applied-1` was consumed. `lost-1` was never published, because its queue row was deleted.

use super::snapshot::{committed, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{append, column, execute, field, wait_for_sql_value};
use crate::service::{Receiver, SUBSCRIPTION, WEBHOOK_URL, run_action};
use rdkafka::admin::AdminOptions;
use std::path::Path;

const DISCREPANCIES: &str = "SELECT coalesce(string_agg(kind || ' ' || event_id, ', '), '') FROM countersign.outbox_discrepancy";
/// Counts the *accounts* in which reconciliation has checked both events. It keeps one for the
/// outbox and one for the subscription, each with the position that it has reached, and the
/// positions before that which are still `in_transit`.
const CHECKED_ACCOUNTS: &str = "
    SELECT count(*)::text FROM countersign.outbox_account
     WHERE checked_below > (SELECT max(position) FROM countersign.outbox_event)
       AND (SELECT position FROM countersign.outbox_event WHERE event_id = 'applied-1') <> ALL (in_transit)";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["reconciliation status", "reconciliation list"];

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_and_open_discrepancies_resume() {
    scenario("reconciliation", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(None);
    app.edit("[kafka]", &format!("{SUBSCRIPTION}\n[kafka]"));
    app.edit(WEBHOOK_URL, &receiver.url);
    append(&app, "lost-1").await;
    execute(&app, "DELETE FROM countersign.outbox_waiting").await;
    append(&app, "applied-1").await;

    let relay = app.serve_fast();
    eventually("the subscription commits its record", async || {
        (committed(&app).await == 1).then_some(())
    })
    .await;
    wait_for_sql_value(&app, DISCREPANCIES, "NOT_PUBLISHED lost-1").await;
    wait_for_sql_value(&app, CHECKED_ACCOUNTS, "2").await;
    assert_eq!(relay.stop().await, Some(0));

    app.edit(&receiver.url, WEBHOOK_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    assert_eq!(field(&app, "reconciliation list", "eventId"), "lost-1");

    let status = app.output(&["reconciliation", "status"]).status;
    // Exit code 7: a problem was found.
    assert_eq!(status.code(), Some(7));

    // Without the inbox rows and the group's offsets, only the checkpoint prevents a second
    // `applied-1`.
    execute(&app, "DELETE FROM countersign.inbox_consumption").await;
    let group = "SELECT group_id FROM countersign.inbox_subscription";
    let group = column(&app, group).await.remove(0);
    let (admin, options) = (app.admin(), AdminOptions::new());
    let deleted = admin.delete_groups(&[&group], &options).await;
    deleted.unwrap().remove(0).unwrap();

    let receiver = Receiver::start(None);
    app.edit(WEBHOOK_URL, &receiver.url);
    append(&app, "applied-2").await;
    let relay = app.serve_fast();
    assert_eq!(receiver.wait_for(&["applied-2"]).await, ["applied-2"]);

    run_action(&app, "reconciliation repair");
    let received = receiver.wait_for(&["lost-1"]).await;
    assert_eq!(received, ["applied-2", "lost-1"]);

    wait_for_sql_value(&app, DISCREPANCIES, "").await;
    assert_eq!(relay.stop().await, Some(0));
}
