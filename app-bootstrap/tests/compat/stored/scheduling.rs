//! After an upgrade, scheduled events must be sent with their stored bytes when they are due,
//! unless they are cancelled. A retired contract version must still reject appends.
//!
//! `fired-1` has been sent. `due-1`, `due-2` and `cancelled-1` are due in a day, in that order, and
//! `later-1` in a year.

use super::adoption::DELIVERED;
use super::snapshot::{records, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::TestApp;
use crate::postgres::{column, execute, wait_for_sql_value};
use crate::service::{run_action, run_command};
use serde_json::Value;
use sqlx::Executor as _;
use std::path::Path;

const APPEND_RETIRED: &str =
    r#"SELECT countersign.append('shop.order.noted', 'a', '{"note": "x"}')"#;
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["scheduled count", "scheduled list"];

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_events_fire_and_a_retired_version_stays_retired() {
    scenario("scheduling", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::migrated().await;
    std::fs::write(app.path().join("note.json"), r#"{"note": "x"}"#).unwrap();

    let add = "contracts add --name shop.order.noted --to shop-events --aggregate order";
    run_command(&app, &format!("{add} --sample note.json"));
    run_command(&app, "contracts lock");
    run_command(&app, "contracts publish");
    run_action(&app, "contracts retire shop.order.noted.v1");

    for (id, delay) in [
        ("fired-1", "0"),
        ("due-2", "25 hours"),
        ("due-1", "24 hours"),
        ("cancelled-1", "26 hours"),
        ("later-1", "1 year"),
    ] {
        let schedule = format!(
            r#"SELECT countersign.schedule(now() + interval '{delay}', 'shop.order.placed', 'a',
                   '{{"customer": "김하늘", "total": "19.90", "lines": []}}', event_id => '{id}')"#
        );
        execute(&app, &schedule).await;
    }

    let relay = app.serve();
    wait_for_sql_value(&app, DELIVERED, "1").await;
    assert_eq!(relay.stop().await, Some(0));

    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);

    // Publishing again does not reopen the retired version.
    run_command(&app, "contracts publish");
    let refusal = app.connect().await.execute(APPEND_RETIRED).await;
    let refusal = format!("{:?}", refusal.unwrap_err());
    assert!(refusal.contains("retired by an operator"), "{refusal}");

    // Only an event that has not been sent can be cancelled.
    let cancel = "SELECT countersign.cancel_scheduled(id)::text FROM unnest('{cancelled-1, fired-1}'::text[]) id";
    assert_eq!(column(&app, cancel).await, ["true", "false"]);

    // The two events that become due are sent after `fired-1`, with their stored bytes.
    let stored = "SELECT convert_from(envelope_bytes, 'UTF8') FROM countersign.outbox_scheduled
                   WHERE event_id LIKE 'due-%' ORDER BY event_id";
    let stored = column(&app, stored).await;
    let two_days_pass = "UPDATE countersign.outbox_scheduled
                            SET due_at = due_at - interval '2 days', attempt_at = attempt_at - interval '2 days'";
    execute(&app, two_days_pass).await;

    let relay = app.serve();
    wait_for_sql_value(&app, DELIVERED, "3").await;
    assert_eq!(relay.stop().await, Some(0));

    let main_topic_suffix = "";
    let sent = records(&app, main_topic_suffix).await.into_iter();
    let sent: Vec<_> =
        sent.map(|record| String::from_utf8(record.value.unwrap()).unwrap()).collect();
    assert_eq!(sent[0].parse::<Value>().unwrap()["eventId"], "fired-1");
    assert_eq!(sent[1..], stored);

    let pending = "SELECT event_id FROM countersign.outbox_scheduled";
    assert_eq!(column(&app, pending).await, ["later-1"]);

    run_action(&app, "contracts unretire shop.order.noted.v1");
    execute(&app, APPEND_RETIRED).await;
}
