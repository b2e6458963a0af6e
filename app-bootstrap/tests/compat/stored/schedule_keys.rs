//! After an upgrade, an event that was scheduled under a key must still be replaced or cancelled by
//! that key, or sent when it is due. Each key is named after its event's expected outcome, and the
//! payload's `total` identifies the event.

use super::adoption::DELIVERED;
use super::scenario;
use super::snapshot::{restore, save};
use crate::app::TestApp;
use crate::postgres::{column, execute, wait_for_sql_value};
use std::path::Path;

const PENDING: &str = "SELECT schedule_key FROM countersign.outbox_scheduled ORDER BY 1";

#[tokio::test(flavor = "multi_thread")]
async fn a_released_key_still_replaces_and_cancels_its_event() {
    scenario("schedule-keys", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    for (key, total) in [("sent é", 1), ("replaced", 2), ("cancelled", 3)] {
        schedule(&app, key, "1 day", total).await;
    }
    schedule(&app, "pending", "1 year", 4).await;

    // A restore moves all times forward by the age of the latest appended event, so there must be
    // one.
    crate::postgres::append(&app, "appended-1").await;
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    let cancel = "SELECT countersign.cancel_by_key(key)::text FROM unnest('{cancelled, unknown}'::text[]) key";
    assert_eq!(column(&app, cancel).await, ["true", "false"]);

    schedule(&app, "replaced", "36 hours", 5).await;
    assert_eq!(column(&app, PENDING).await, ["pending", "replaced", "sent é"]);

    let two_days_pass = "UPDATE countersign.outbox_scheduled
                            SET due_at = due_at - interval '2 days', attempt_at = attempt_at - interval '2 days'";
    execute(&app, two_days_pass).await;
    let relay = app.serve();
    // `appended-1`, the event of `sent é` (total 1), and the replacement (total 5).
    wait_for_sql_value(&app, DELIVERED, "3").await;
    assert_eq!(relay.stop().await, Some(0));

    let mut records = app.records(3).await;
    records.retain(|event| event["aggregate"]["id"] == "a");
    let totals = Vec::from_iter(records.iter().map(|event| &event["payload"]["total"]));
    assert_eq!(totals, ["1", "5"]);
    assert_eq!(column(&app, PENDING).await, ["pending"]);
}

async fn schedule(app: &TestApp, key: &str, delay: &str, total: u32) {
    let call = format!(
        r#"SELECT countersign.schedule_by_key('{key}', now() + interval '{delay}', 'shop.order.placed', 'a',
                  '{{"customer": "Ada", "total": "{total}", "lines": []}}')"#
    );
    execute(app, &call).await;
}
