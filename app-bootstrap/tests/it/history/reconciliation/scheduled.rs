//! A restore can bring back a scheduled event that was replaced and sent after the backup. In every
//! wire format, reconciliation reports the sent record as `UNEXPLAINED`, unless it equals the
//! restored event.
//!
//! A record and an event with the same id are compared by the envelope's hash or, in formats
//! without an envelope, by their sequence and `occurredAt`. That time defaults to the due time, so
//! rescheduling an event changes it.

use super::{app, await_discrepancies, discrepancies};
use crate::inbox::topics::fixture::{await_row_count, query_column};
use crate::wire::{PAYLOAD, sql, wait_for};
use std::collections::BTreeSet;
use testkit::snapshot::Snapshot;

/// The backup has three scheduled events. `same` is then sent unchanged. The other two are replaced
/// and sent an hour early: `id` keeps its id with another `occurredAt`, and the one under the
/// schedule key `key` gets a new id.
async fn lists_the_records_that_the_restored_schedule_lacks(format: &str) {
    let app = app().await;
    let topic = format!("topic = \"{}\"", app.topic);
    app.edit(&topic, &format!("{topic}\nformat = \"{format}\""));
    app.run(&["contracts", "publish"]);

    // The aggregate id `a","time":"` imitates a structured CloudEvent's `time` member, which the
    // comparison finds by text search. It must not be mistaken for the real one.
    let event = format!(r#"'shop.order.placed', 'a","time":"', '{PAYLOAD}'"#);
    // Schedules, or replaces, the event with the id `id` and the one under the key `key`.
    let schedule = |time| {
        format!(
            "SELECT countersign.cancel_scheduled('id'), countersign.schedule({time}, {event}, event_id => 'id'),
                    countersign.schedule_by_key('key', {time}, {event})"
        )
    };

    // Reconcile once to save the server's start time and a table's file path.
    // A change in them reveals the restore.
    sql(&app, "SELECT countersign.reconcile('shop-events', false, 10)").await;
    sql(&app, &schedule("now() + interval '1 hour'")).await;
    sql(&app, &format!("SELECT countersign.schedule(now(), {event}, event_id => 'same')")).await;
    let backup = Snapshot::take(&app.topic).await;

    // Make both due now, and wait until all three events are sent.
    sql(&app, &schedule("now()")).await;
    let serving = app.serve_fast();
    await_row_count(&app, "outbox_event", 3).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    assert_eq!(serving.stop().await, Some(0));

    let lost = "SELECT event_id FROM countersign.outbox_event WHERE event_id <> 'same'";
    let lost = BTreeSet::from_iter(query_column(&app, lost).await);

    backup.restore().await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "UNEXPLAINED", &lost).await;

    // Sending the revived event does not explain the record that has its id.
    sql(&app, "UPDATE countersign.outbox_scheduled SET due_at = now(), attempt_at = now()").await;
    await_row_count(&app, "outbox_event", 3).await;

    // Wait until reconciliation has examined every event.
    let checked = "(SELECT checked_below > (SELECT max(position) FROM countersign.outbox_event) FROM countersign.outbox_account)";
    wait_for(&app, checked).await;
    assert_eq!(discrepancies(&app, &[]).len(), lost.len());
}

macro_rules! formats {
    ($($name:ident: $format:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            lists_the_records_that_the_restored_schedule_lacks($format).await;
        }
    )*};
}

formats! {
    compares_an_envelope: "envelope";
    compares_headers: "payload";
    compares_cloud_event_headers: "cloudevents";
    compares_a_structured_cloud_event: "cloudevents-structured";
}
