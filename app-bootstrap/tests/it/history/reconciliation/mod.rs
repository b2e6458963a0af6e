//! Reconciliation reports each committed event that did not reach its topic or a subscription as a
//! discrepancy, which an operator repairs or acknowledges. It keeps an account, a row of
//! `outbox_account`, for each destination and each subscription. The account's watermark is the
//! position below which it has examined every event.
//!
//! The destination `shop-events` stands for the test's topic. `Billing` is a webhook subscription,
//! so a test that uses it has two accounts. `outbox_waiting` is the relay's queue.

mod limits;
mod quiet;
mod scheduled;
mod settings;
mod subscriptions;
mod topic;
mod verdicts;

use super::verify::use_least_privilege;
use crate::app::{TestApp, eventually, get};
use crate::inbox::topics::fixture::{
    Billing, REASON, audit_details, await_row_count, query_column, recreate, run_audited,
};
use crate::operator::actions::operator_api;
use crate::relay::scale::http_get;
use crate::wire::{sql, wait_for};
use crate::{EXIT_REJECTED, EXIT_UNHEALTHY};
use serde_json::Value;
use sqlx::{Executor as _, PgConnection};
use std::collections::BTreeSet;

/// A published destination with one partition. The product runs with its documented roles.
async fn app() -> TestApp {
    let app = TestApp::migrated().await;
    let partitions = 1;
    recreate(&app, partitions).await;
    app.prepare();
    use_least_privilege(&app).await;
    app
}

/// Moves the destination to a new topic, and returns its name.
async fn move_topic(app: &TestApp) -> String {
    let topic = format!("{}.new", app.topic);
    app.create_topic(&topic, 1).await;
    let setting = |topic: &str| format!("topic = \"{topic}\"");
    app.edit(&setting(&app.topic), &setting(&topic));
    app.run(&["contracts", "publish"]);
    topic
}

/// The statement that appends `e-FIRST` to `e-LAST`, each to an aggregate of its own.
fn append_events_sql(first: u32, last: u32) -> String {
    format!(
        "SELECT countersign.append('shop.order.placed', 'order-' || n, \
         '{{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}}', event_id => 'e-' || n) \
         FROM generate_series({first}, {last}) AS n"
    )
}

/// Appends one event and deletes its queue row in the same transaction, so it is never sent.
async fn append_and_dequeue(app: &TestApp, number: u32) {
    let delete = "DELETE FROM countersign.outbox_waiting WHERE position = currval('countersign.outbox_position')";
    sql(app, &format!("{}; {delete}", append_events_sql(number, number))).await;
}

/// Leaves a transaction open that has appended this event. The watermark cannot pass it.
async fn open_writer(app: &TestApp, number: u32) -> PgConnection {
    let mut writer = app.connect().await;
    let begin = sqlx::AssertSqlSafe(format!("BEGIN; {}", append_events_sql(number, number)));
    writer.execute(begin).await.unwrap();
    writer
}

/// The event ids `e-N` of these numbers.
fn ids(numbers: impl IntoIterator<Item = u32>) -> BTreeSet<String> {
    numbers.into_iter().map(|number| format!("e-{number}")).collect()
}

/// The entries of `reconciliation list` with these options.
fn discrepancies(app: &TestApp, options: &[&str]) -> Vec<Value> {
    let list = app.run(&[&["--json", "reconciliation", "list"], options].concat());
    list.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits until exactly these events are listed with this kind.
async fn await_discrepancies(app: &TestApp, kind: &str, wanted: &BTreeSet<String>) {
    eventually(&format!("{kind} lists {wanted:?}"), async || {
        let listed = discrepancies(app, &["--kind", kind]);
        let listed = listed.iter().map(|entry| entry["eventId"].as_str().unwrap().to_owned());
        (listed.collect::<BTreeSet<_>>() == *wanted).then_some(())
    })
    .await;
}

/// The result of `countersign reconciliation status`.
struct Status {
    exit: Option<i32>,
    json: Value,
}

fn status(app: &TestApp) -> Status {
    let output = app.output(&["--json", "reconciliation", "status"]);
    Status { exit: output.status.code(), json: serde_json::from_slice(&output.stdout).unwrap() }
}

/// Waits until this many accounts have a verdict for every event, and nothing is missing.
async fn await_reconciled(app: &TestApp, accounts: usize) {
    eventually("the accounts balance", async || {
        let Status { exit, json: status } = status(app);
        let all = status["accounts"].as_array()?;
        let settled = |entry: &Value| entry["state"] == "CHECKED" && entry["inTransit"] == 0;
        (exit == Some(0) && all.len() == accounts && all.iter().all(settled)).then_some(())
    })
    .await;
}

/// Waits until `describe` fails with this problem code while the process stays ready. With `None`,
/// waits until it succeeds.
async fn await_finding(app: &TestApp, finding: Option<&str>) {
    eventually(&format!("describe shows {finding:?}"), async || {
        let output = app.output(&["describe"]);
        let text = String::from_utf8(output.stdout).unwrap();
        let shown = match finding {
            Some(code) => {
                output.status.code() == Some(EXIT_UNHEALTHY)
                    && text.contains(code)
                    && !text.contains("not ready")
            }
            None => output.status.success(),
        };
        shown.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_repairs_a_deleted_queue_row() {
    let app = app().await;
    let billing = Billing::subscribe(&app, "").await;
    sql(&app, &append_events_sql(1, 2)).await;
    append_and_dequeue(&app, 3).await;

    let metrics = crate::health::enable_metrics(&app);
    let serving = app.serve_fast();
    await_discrepancies(&app, "NOT_PUBLISHED", &ids([3])).await;
    await_finding(&app, Some("EVENTS_MISSING")).await;
    assert_eq!(status(&app).exit, Some(EXIT_UNHEALTHY));
    assert_eq!(discrepancies(&app, &[]).len(), 1);

    // The metrics and the console show the missing event too.
    let gauge = "countersign_reconciliation_missing_events{messaging_destination_name=\"shop-events\",messaging_consumer_group_name=\"\"} 1.0";
    eventually(gauge, async || get(&metrics, "/metrics")?.contains(gauge).then_some(())).await;
    let page = http_get(&operator_api(&serving).await, "/console/recovery");
    for part in ["/console/events/e-3", "Resend missing events"] {
        assert!(page.contains(part), "{page}");
    }

    // Repair it through the operator API.
    let mut repair = app.command(&["--json", "reconciliation", "repair"]);
    let repaired = repair.args(REASON).envs(operator_api(&serving).await).output().unwrap();
    assert!(repaired.status.success(), "{repaired:?}");

    billing.receives(3).await;
    await_reconciled(&app, 2).await;
    await_finding(&app, None).await;
    assert_eq!(audit_details(&app, "repair_missing_events").await[0]["resent"], 1);

    // Nothing is left to repair.
    let again = app.output(&[&["reconciliation", "repair"][..], &REASON].concat());
    assert_eq!(again.status.code(), Some(EXIT_REJECTED));
}

/// An open transaction keeps reconciliation from examining e-2 to e-4, so retention deletes those
/// three unchecked. It keeps the missing e-1 until an operator acknowledges the discrepancy.
#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_missing_events_and_counts_unchecked_ones() {
    let app = app().await;
    append_and_dequeue(&app, 1).await;
    let serving = app.serve_fast();
    await_discrepancies(&app, "NOT_PUBLISHED", &ids([1])).await;
    let _writer = open_writer(&app, 99).await;
    sql(&app, &append_events_sql(2, 4)).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    assert_eq!(serving.stop().await, Some(0));

    // Runs retention with a period of zero, and returns the number of deleted events.
    let retention = "SELECT countersign.remove_old('0 s', 100)::text";
    assert_eq!(query_column(&app, retention).await, ["3"]);
    let account = status(&app).json["accounts"][0].clone();
    assert_eq!(account["missing"], 1);
    assert_eq!(account["notChecked"][0], "events that retention deleted first: 3");

    run_audited(&app, "reconciliation acknowledge --event e-1");
    assert_eq!(status(&app).exit, Some(0));
    assert_eq!(discrepancies(&app, &["--acknowledged"])[0]["eventId"], "e-1");
    assert_eq!(audit_details(&app, "acknowledge_discrepancies").await[0]["eventIds"][0], "e-1");
    assert_eq!(query_column(&app, retention).await, ["1"]);
}

/// An account that cannot advance is stalled, and its `stall` column has the reason.
#[tokio::test(flavor = "multi_thread")]
async fn reports_a_full_account_and_a_consumer_on_an_old_topic() {
    let app = app().await;
    // The replica role disables the table's triggers for this update.
    let backdate_events = "SET session_replication_role = replica; \
               UPDATE countersign.outbox_event SET created_at = created_at - interval '11 minutes'";
    let stalls = "SELECT stall FROM countersign.reconciliation_status() WHERE stall IS NOT NULL";
    sql(&app, &append_events_sql(1, 1)).await;

    // An account is FULL when it waits for 10,000 events, and its next event is more than ten
    // minutes old. `in_transit` has the positions that it waits for, here made-up ones, and an
    // empty `consumer_id` marks the destination's account.
    let fill = "INSERT INTO countersign.outbox_account (destination, consumer_id, checked_below, in_transit) \
                VALUES ('shop-events', '', 0, ARRAY(SELECT generate_series(-10000::bigint, -1)))";
    sql(&app, fill).await;
    assert!(query_column(&app, stalls).await.is_empty());

    sql(&app, backdate_events).await;
    assert_eq!(query_column(&app, stalls).await, ["FULL"]);
    sql(&app, "DELETE FROM countersign.outbox_account").await;

    // An account stalls with OLD_TOPIC if its subscription does not follow a move to a new topic.
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    billing.receives(1).await;
    await_reconciled(&app, 2).await;
    assert_eq!(serving.stop().await, Some(0));

    move_topic(&app).await;
    sql(&app, &append_events_sql(2, 2)).await;
    sql(&app, backdate_events).await;

    // Remove `billing` from the profile. No process then serves it, so it stays on the old topic.
    app.edit("[subscriptions.billing]", "[subscriptions.other]");
    let serving = app.serve_fast();
    await_finding(&app, Some("RECONCILIATION_STALLED")).await;
    assert_eq!(query_column(&app, stalls).await, ["OLD_TOPIC"]);
    assert_eq!(serving.stop().await, Some(0));

    app.edit("[subscriptions.other]", "[subscriptions.billing]");
    let _serving = app.serve_fast();
    eventually("the stall ends", async || {
        query_column(&app, stalls).await.is_empty().then_some(())
    })
    .await;
}

mod soak {
    use super::{
        Billing, app, append_events_sql, await_discrepancies, await_finding, ids, open_writer, sql,
        wait_for,
    };
    use sqlx::Executor as _;

    #[tokio::test(flavor = "multi_thread")]
    async fn reports_deleted_rows_within_two_minutes_at_default_intervals() {
        let app = app().await;
        let _billing = Billing::subscribe(&app, "").await;

        // The open transaction keeps reconciliation back until e-3 has lost its inbox row and e-5
        // its queue row.
        let mut writer = open_writer(&app, 1).await;
        let _serving = app.serve();
        sql(&app, &append_events_sql(2, 4)).await;
        wait_for(&app, "(SELECT count(*) = 3 FROM countersign.inbox_consumption)").await;
        sql(&app, "DELETE FROM countersign.inbox_consumption WHERE event_id = 'e-3'").await;
        super::append_and_dequeue(&app, 5).await;
        writer.execute("COMMIT").await.unwrap();

        let reported = async {
            await_discrepancies(&app, "NOT_CONSUMED", &ids([3])).await;
            await_discrepancies(&app, "NOT_PUBLISHED", &ids([5])).await;
            await_finding(&app, Some("EVENTS_MISSING")).await;
        };
        tokio::time::timeout(std::time::Duration::from_mins(2), reported).await.unwrap();
    }
}
