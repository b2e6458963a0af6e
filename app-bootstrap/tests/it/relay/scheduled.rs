//! A scheduled event waits in `outbox_scheduled` until it is due, and a background job then moves
//! it to the outbox. It is either cancelled or sent, and never early.
//!
//! `schedule` takes a SQL expression for the due time, and event ids whose first letter is their
//! aggregate.

use super::append_rules::run_as;
use crate::app::TestApp;
use crate::history::erasure::{dump_contains, erase};
use crate::inbox::topics::fixture::{audit_details, await_row_count, query_column, run_audited};
use crate::status::await_status_problems;
use crate::wire::{
    PAYLOAD, REASON, append, assert_fails, read, sql, wait_for, wait_until_delivered,
};
use sqlx::{AssertSqlSafe, Executor as _};
use testkit::snapshot::Snapshot;

/// Runs one step of that job.
const RELEASE: &str = "SET ROLE countersign_relay; SELECT countersign.release_scheduled()";

/// The aggregate is the id's first letter.
fn schedule_sql(time: &str, id: &str) -> String {
    format!(
        "SET ROLE countersign_business; SELECT countersign.schedule({time}, 'shop.order.placed', '{}', '{PAYLOAD}', event_id => '{id}')",
        &id[..1]
    )
}

async fn schedule(app: &TestApp, time: &str, ids: &[&str]) {
    for id in ids {
        sql(app, &schedule_sql(time, id)).await;
    }
}

async fn outbox_event_ids(app: &TestApp) -> Vec<String> {
    query_column(app, "SELECT event_id FROM countersign.outbox_event ORDER BY position").await
}

pub(super) async fn assert_rejected(app: &TestApp, statement: &str, expected: &str) {
    let result = app.connect().await.execute(AssertSqlSafe(statement)).await;
    assert!(result.is_err() && format!("{result:?}").contains(expected), "{statement}: {result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_is_cancelled_or_sent_and_never_early_with_two_relays_and_a_kill() {
    let app = TestApp::ready().await;
    let (mut killed, _survivor) = (app.serve(), app.serve());
    await_row_count(&app, "outbox_worker", 2).await;

    // Schedule 600 events of seven aggregates, 5 ms apart. `plan` records which were cancelled.
    sql(&app, &format!(
        "CREATE TABLE plan AS SELECT n, 'e-' || n AS event_id, now() + interval '1 s' + n * interval '5 ms' AS due, false AS cancelled
           FROM generate_series(1, 600) AS n;
         SELECT countersign.schedule(due, 'shop.order.placed', 'a' || n % 7, '{PAYLOAD}', event_id => event_id) FROM plan;
         UPDATE plan SET cancelled = countersign.cancel_scheduled(event_id) WHERE n = 1")).await;

    // Race with the relays: 200 ms after every tenth event is due, cancel it and the four before
    // it. Each such transaction keeps its locks for 40 ms, and every second one is rolled back.
    let cancel = sql(&app, "DO $$ BEGIN FOR step IN 1..60 LOOP
        PERFORM pg_sleep_until(due + interval '200 ms') FROM plan WHERE n = 10 * step;
        UPDATE plan SET cancelled = countersign.cancel_scheduled(event_id) WHERE n BETWEEN 10 * step - 4 AND 10 * step;
        PERFORM pg_sleep(0.04);
        IF step % 2 = 0 THEN COMMIT; ELSE ROLLBACK; END IF;
    END LOOP; END $$");

    tokio::join!(cancel, async {
        wait_for(&app, "EXISTS (TABLE countersign.outbox_event)").await;
        killed.kill();
    });
    await_row_count(&app, "outbox_scheduled", 0).await;

    // Events that were both cancelled and sent, or neither, or were sent early or out of order.
    let wrong = "SELECT event_id FROM (SELECT *, lag(position) OVER (PARTITION BY n % 7, cancelled ORDER BY n) AS previous
                                         FROM plan LEFT JOIN countersign.outbox_event USING (event_id)) AS outcome
                  WHERE cancelled = (position IS NOT NULL) OR created_at < due OR position < previous";
    assert_eq!(query_column(&app, wrong).await, [""; 0]);

    wait_until_delivered(&app).await;

    // No event has failed.
    await_row_count(&app, "outbox_delivery", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_time_without_a_zone_a_duplicate_and_a_required_sequence() {
    let app = TestApp::ready().await;
    for time in [
        "'2100-01-01 09:00'",
        "localtimestamp",
        "current_date",
        "NULL",
        "'2100-13-01T09:00Z'",
        "'infinity'::timestamptz",
    ] {
        assert_rejected(&app, &schedule_sql(time, "a1"), "deliver_at: must be a time with a zone")
            .await;
    }

    schedule(&app, "'2100-01-01T09:00:00+02:00'", &["a1"]).await;
    append(&app, "shop.order.placed", "a2", "a", PAYLOAD).await;
    // SQLSTATE 23505 is a unique violation.
    for (id, expected) in [("a1", "23505"), ("a2", "23505"), ("a b", "event_id: must be")] {
        assert_rejected(&app, &schedule_sql("now()", id), expected).await;
    }

    // A `jsonb` payload is accepted too.
    sql(&app, &schedule_sql("now()", "a3").replace("}'", "}'::jsonb")).await;
    sql(&app, "SELECT countersign.require_sequence('shop.order.placed', 1, true)").await;
    assert_rejected(&app, &schedule_sql("now()", "a4"), "cannot be scheduled").await;

    sql(&app, RELEASE).await;
    assert_eq!(outbox_event_ids(&app).await, ["a2", "a3"]);
}

/// The scheduled `a1` cannot enter the outbox, because an appended event has taken its id. `a2`
/// waits behind it, while `b1` of another aggregate is sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_event_is_reported_and_blocks_only_its_aggregate_until_it_is_cancelled() {
    let app = TestApp::ready().await;
    // An append does not see the id of a schedule that has not committed.
    let mut writer = app.connect().await;
    let open = format!("BEGIN; {}", schedule_sql("now()", "a1"));
    writer.execute(AssertSqlSafe(open)).await.unwrap();
    append(&app, "shop.order.placed", "a1", "c", PAYLOAD).await;
    writer.execute("COMMIT").await.unwrap();
    schedule(&app, "now()", &["a2", "b1"]).await;

    let relay = app.serve();
    relay.logged("a due event cannot enter the outbox").await;
    await_status_problems(&app, &["DELIVERY_STALLED"]).await;
    assert_eq!(outbox_event_ids(&app).await, ["a1", "b1"]);

    let (_, listed) = run_as(&app, "operator", &["scheduled", "list", "--aggregate", "a"]);
    assert!(
        listed.starts_with("a1  FAILED") && listed.contains("this id was appended\na2  DUE"),
        "{listed}"
    );
    assert_eq!(app.run(&["scheduled", "count", "--event", "a2"]), "1\n");

    let cancel = || {
        let (_, output) =
            run_as(&app, "operator", &[&["scheduled", "cancel", "a1"][..], &REASON].concat());
        output
    };
    assert!(cancel().contains("Cancelled the scheduled event a1."));
    assert!(cancel().contains("No scheduled event"));
    assert_eq!(
        audit_details(&app, "cancel_scheduled").await[0]["contract"],
        "shop.order.placed.v1"
    );

    await_row_count(&app, "outbox_event", 3).await;
    await_status_problems(&app, &[]).await;
}

/// No relay runs, so `DOWN` is always reported. An event that is scheduled in the past is overdue
/// only from the time of that call. Detaching a database copy suspends its scheduled `a2` and holds
/// its pending `a1`, which `status` reports as `TROUBLE`.
#[tokio::test(flavor = "multi_thread")]
async fn an_overdue_event_is_a_stall_unless_the_outbox_is_frozen_or_detached() {
    let app = TestApp::ready().await;
    schedule(&app, "now() - interval '1 year'", &["a1"]).await;
    await_status_problems(&app, &["DOWN"]).await;
    let age = "UPDATE countersign.outbox_scheduled SET due_at = due_at - interval '3 minutes'";
    sql(&app, age).await;
    await_status_problems(&app, &["DOWN", "DELIVERY_STALLED"]).await;

    run_audited(&app, "outbox freeze");
    // CS002 is the SQLSTATE of a frozen outbox.
    assert_rejected(&app, &schedule_sql("now()", "a2"), "CS002").await;

    sql(&app, RELEASE).await;
    await_status_problems(&app, &["DOWN", "FROZEN"]).await;
    assert_eq!(outbox_event_ids(&app).await, [""; 0]);

    run_audited(&app, "outbox unfreeze");
    sql(&app, RELEASE).await;

    schedule(&app, "now()", &["a2"]).await;
    sql(&app, age).await;
    let store =
        query_column(&app, "SELECT left(store_id::text, 8) FROM countersign.outbox_gate").await;
    run_audited(&app, &format!("outbox detach --approval CHG-1 --confirm {}", store[0]));
    schedule(&app, "now()", &["a3"]).await;
    sql(&app, RELEASE).await;
    assert_eq!(outbox_event_ids(&app).await, ["a1", "a3"]);
    assert!(app.run(&["scheduled", "list"]).starts_with("a2  SUSPENDED"));

    await_status_problems(&app, &["DOWN", "TROUBLE"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_sends_the_same_record_again() {
    let app = TestApp::ready().await;
    schedule(&app, "now()", &["a1"]).await;
    let backup = Snapshot::take(&app.topic).await;
    let relay = app.serve();
    read(&app, &app.topic, 1);
    assert_eq!(relay.stop().await, Some(0));

    backup.restore().await;
    // The event gets another position this time, which must not change its record.
    sql(&app, "SELECT nextval('countersign.outbox_position')").await;
    let _relay = app.serve_fast();
    let records = read(&app, &app.topic, 2);
    assert_eq!((&records[0].key, &records[0].value), (&records[1].key, &records[1].value));

    await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_scheduled_events() {
    let app = TestApp::ready().await;
    schedule(&app, "'2100-01-01 00:00Z'", &["a1", "a2"]).await;

    // Schedule an event of the tenant `b1` under a key that has a person's name. `PAYLOAD` has
    // another, `Adä`. The statement is derived from a plain one: the key goes before the time, and
    // the event id becomes the tenant.
    let keyed =
        schedule_sql("'remind Grace', now()", "b1").replace("schedule(", "schedule_by_key(");
    sql(&app, &keyed.replace("event_id", "tenant_id")).await;

    for (subject, events) in [("--aggregate a", 2), ("--tenant b1", 1)] {
        assert!(dump_contains(&app, "Adä") && dump_contains(&app, "Grace"));
        let result = erase(&app, subject).await;
        assert_eq!(
            [&result["preview"]["undelivered"], &result["erased"]["events"]],
            [events; 2],
            "{result}"
        );
    }
    assert!(!dump_contains(&app, "Adä") && !dump_contains(&app, "Grace"));
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_names_the_scheduled_event_that_a_new_rule_would_reject() {
    let app = TestApp::ready().await;
    schedule(&app, "now()", &["a1"]).await;

    // Each case is some text of the profile, that text with the new rule, and the expected error.
    for (original, with_rule, expected) in [
        ("environment =", "tenants = 'required'\nenvironment =", "have no tenant"),
        (
            "[destinations.shop-events]\n",
            "[destinations.shop-events]\nunvalidated-payloads = 'refuse'\n",
            "were not validated",
        ),
    ] {
        app.edit(original, with_rule);
        assert_fails(&app, &["contracts", "publish"], expected);
        assert_fails(&app, &["contracts", "publish"], "One is a1");
        app.edit(with_rule, original);
    }
}
