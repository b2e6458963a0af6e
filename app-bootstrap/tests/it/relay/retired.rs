//! A contract version can be retired once it is unused, and then rejects appends. A destination
//! whose contracts are all retired leaves `status` once its subscribers have finished.

use super::append_rules::run_as;
use super::scheduled::assert_rejected;
use crate::app::{TestApp, eventually};
use crate::inbox::topics::fixture::{Billing, audit_details, await_row_count, run_audited};
use crate::status::{await_status_problems, status};
use crate::wire::{PAYLOAD, append, sql, wait_for, wait_until_delivered};
use sqlx::Executor as _;

const RETIRE: &str = "contracts retire shop.order.placed.v1";
const APPEND: &str =
    "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'late')";

/// Runs an audited command as an operator, and asserts on its output, whether or not it succeeds.
fn assert_prints(app: &TestApp, command: &str, expected: &str) {
    let arguments: Vec<_> =
        command.split(' ').chain(["--reference", "CHG-1", "--reason", "use v2"]).collect();
    let (_, output) = run_as(app, "operator", &arguments);
    assert!(output.contains(expected), "{output}");
}

/// Retiring is refused while the version has scheduled or unresolved events, or was used recently.
/// Once it is retired, neither publishing it again nor freezing and unfreezing the outbox makes it
/// accept appends.
#[tokio::test(flavor = "multi_thread")]
async fn a_version_is_retired_only_when_unused_and_stays_so_until_it_is_unretired() {
    let app = TestApp::ready().await;
    assert_prints(&app, "contracts retire shop.order.placed", "Give its name and version");
    sql(
        &app,
        "SELECT countersign.schedule(now(), 'shop.order.placed', 'a', '{}', event_id => 's')",
    )
    .await;
    assert_prints(&app, RETIRE, "Scheduled events use");

    // After the cancellation, the time of that use still prevents it. The `2` below is the first
    // digit of its year.
    sql(&app, "SELECT countersign.cancel_scheduled('s')").await;
    assert_prints(&app, RETIRE, "was last appended or scheduled at 2");
    sql(&app, "UPDATE countersign.outbox_contract_use SET used_at = '2019-01-01Z'").await;

    // An append that commits while the action waits for it.
    let mut writer = app.connect().await;
    writer
        .execute(
            "BEGIN; SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'open')",
        )
        .await
        .unwrap();

    // Commit as soon as another session waits for this transaction.
    let commit = tokio::spawn(async move {
        let wait = "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) LOOP
                        PERFORM pg_sleep(0.02); END LOOP; END $$; COMMIT";
        writer.execute(wait).await.unwrap();
    });
    assert_prints(&app, RETIRE, "Unresolved events use");

    commit.await.unwrap();
    // Resolve the event `open`. Its append is too recent as well, until it is backdated.
    run_audited(&app, "events hold open");
    run_audited(&app, "events skip open --approval CHG-2");
    assert_prints(&app, RETIRE, "was last appended or scheduled at 2");

    sql(&app, "UPDATE countersign.outbox_event SET created_at = '2020-01-01Z'").await;
    assert_prints(&app, RETIRE, "It was last appended or scheduled at 2020-01-01 00:00:00 UTC");
    assert_eq!(audit_details(&app, "retire_contract").await.len(), 1);

    let (_, published) = run_as(&app, "operator", &["contracts", "publish"]);
    assert!(published.contains("are retired, so appends fail"));

    run_audited(&app, "outbox freeze");
    run_audited(&app, "outbox unfreeze");
    for statement in [
        APPEND,
        "SELECT countersign.schedule(now(), 'shop.order.placed', 'a', '{}')",
        r#"SELECT countersign.append_many('[{"contract": "shop.order.placed", "aggregate_id": "a", "payload": {}}]')"#,
    ] {
        assert_rejected(&app, statement, "version: retired by an operator: use v2").await;
    }
    assert_prints(
        &app,
        "bulk compensate shop.order.placed --to-version 1",
        "unretire shop.order.placed.v1",
    );
    assert_prints(&app, "contracts unretire shop.order.placed.v1", "accepted again");

    sql(&app, APPEND).await;
}

/// The steps of "Removing a destination" in the manual.
#[tokio::test(flavor = "multi_thread")]
async fn a_destination_leaves_once_its_subscriber_has_finished_and_its_topic_can_be_deleted() {
    let app = TestApp::ready().await;

    // The profile needs a destination that remains.
    let kept = format!("{}.kept", app.topic);
    app.create_topic(&kept, 1).await;
    app.edit("[kafka]", &format!("[destinations.kept]\ntopic = '{kept}'\n[kafka]"));
    app.run(&["contracts", "publish"]);

    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    // Wait until reconciliation, the job that looks for lost events, tracks the subscription.
    await_row_count(&app, "outbox_account WHERE consumer_id = 'billing'", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    // `relay.toml` is the profile without the subscription.
    let relay_only = || app.serve_with("relay.toml", &[TestApp::SHORT_INTERVALS]);
    let serving = relay_only();
    append(&app, "shop.order.placed", "e-1", "a", PAYLOAD).await;
    wait_until_delivered(&app).await;
    run_audited(&app, &format!("{RETIRE} --force"));
    let is_listed = || status(&app)["destinations"].to_string().contains("shop-events");

    // Wait until reconciliation knows that `billing` has yet to apply the event.
    wait_for(
        &app,
        "(SELECT in_transit <> '{}' FROM countersign.outbox_account WHERE consumer_id = 'billing')",
    )
    .await;
    assert!(is_listed());
    assert_eq!(serving.stop().await, Some(0));

    let serving = app.serve_fast();
    billing.receives(1).await;
    eventually("the destination has left", async || (!is_listed()).then_some(())).await;
    assert_eq!(serving.stop().await, Some(0));

    // Remove the destination, its contract and its subscription from the project.
    std::fs::rename(app.path().join("relay.toml"), app.path().join("countersign.toml")).unwrap();
    app.edit("[destinations.shop-events]", "");
    app.edit(&format!("topic = \"{}\"", app.topic), "");
    for ending in ["toml", "schema.json"] {
        std::fs::remove_file(
            app.path().join(format!("messaging/contracts/shop.order.placed.v1.{ending}")),
        )
        .unwrap();
    }

    app.run(&[
        "contracts",
        "add",
        "--name",
        "shop.kept",
        "--to",
        "kept",
        "--aggregate",
        "order",
        "--no-schema",
    ]);

    app.run(&["contracts", "publish"]);

    // A subscription can be retired only a minute after its last report.
    sql(
        &app,
        "UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '2 minutes'",
    )
    .await;
    run_audited(&app, "subscriptions retire billing --approval CHG-1");
    app.kafka().delete().await;

    let _serving = app.serve_fast();
    let healthy = await_status_problems(&app, &[]).await;
    assert!(
        !is_listed() && !healthy["reconciliation"].to_string().contains("shop-events"),
        "{healthy}"
    );
    app.run(&["preflight"]);

    // A pending event brings the destination back.
    sql(&app, "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event").await;
    assert!(is_listed());
    run_audited(&app, "contracts unretire shop.order.placed.v1");
    let (_, published) = run_as(&app, "operator", &["contracts", "publish"]);
    assert!(published.contains("contracts retire`: shop.order.placed.v1"));
}
