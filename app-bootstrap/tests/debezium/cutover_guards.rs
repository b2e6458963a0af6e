//! A cutover changes the outbox's publisher between the relay and Debezium. It needs an approval,
//! has one runner (a `cutover run` process) at a time, limits how long appends are frozen, and
//! rejects writers and runners that are out of date. `gate()` shows the publisher (`POLLING_V2` is
//! the relay), the epoch, which rises with each cutover, and whether appends are open or frozen.
//!
//! `approved(flags)` plans and approves a cutover. `kill_after("STEP:recorded", command)` kills the
//! command once that step is stored. `load.advance()` waits until the writers have committed more,
//! and `assert_delivered` checks that the topic has all their events, in order.

use crate::app::signal;
use crate::cutover::start_writers;
use crate::cutover_fixture::{Outbox, append, id, is_from_connector, sqlstate, text};
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED};
use sqlx::Executor as _;
use std::process::Stdio;
use tokio::task::block_in_place;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn needs_an_approval_and_audits_every_transition() {
    let outbox = Outbox::new().await;
    assert!(outbox.status().is_null());
    for (line, reason) in [
        ("cutover run", "no unfinished cutover"),
        ("cutover plan --to polling", "the publisher is POLLING_V2"),
        ("cutover plan --to cdc --recover", "only to a cutover to polling"),
        ("cutover plan --to cdc --connector-principal connect", "TYPE:NAME"),
        ("cutover plan --to cdc --connector-principal User:connect", "no authorizer"),
    ] {
        let output = outbox.run_expecting_exit(EXIT_REJECTED, line);
        assert!(output.contains(reason), "{line}: {output}");
    }

    let plan = outbox.run_expecting_exit(EXIT_SUCCESS, "cutover plan --to cdc --freeze-limit 120");
    assert!(plan.contains("(point of no return)"), "{plan}");
    assert_eq!(outbox.replication_objects().await, "");

    for (line, reason) in [
        ("cutover plan --to cdc", "finish or abort it"),
        ("cutover run", "not approved"),
        ("cutover approve 1", "needs an approval"),
        ("cutover approve 2 --approval CAB-1", "does not exist"),
    ] {
        let output = outbox.run_expecting_exit(EXIT_REJECTED, line);
        assert!(output.contains(reason), "{line}: {output}");
    }

    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover approve 1 --approval CAB-1");
    // An operator's own freeze outlasts the cutover.
    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox freeze");

    // The documented privileges are enough.
    let (user, mut admin) = (format!("{}_cutover", outbox.app.topic), outbox.app.connect().await);
    let create = format!(
        "CREATE ROLE {user} LOGIN REPLICATION PASSWORD 'secret' IN ROLE countersign_operator"
    );
    admin.execute(sqlx::AssertSqlSafe(create)).await.unwrap();

    let url = testkit::postgres::with_login(&outbox.app.url, &user, "secret");
    let as_operator = |line| {
        let output =
            block_in_place(|| outbox.command(line).env("DATABASE_URL", &url).output().unwrap());
        assert!(output.status.success(), "{line}: {}", text(&output));
    };
    as_operator("cutover run");
    assert_eq!(outbox.gate().await, "CDC 2 FROZEN");
    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox unfreeze");

    // The audit log has every action with its approval, one denied action, and each step in order.
    let audit = "SELECT string_agg(concat_ws(':', coalesce(details::json ->> 'step', act), approval), ' ' ORDER BY number) \
                   FROM countersign.outbox_audit WHERE subject = 'cutover-1' OR act = 'switch_epoch'";
    assert_eq!(
        outbox.value(audit).await,
        "plan_cutover denied approve_cutover:CAB-1 run_cutover check prepare start-connector catch-up freeze drain \
         switch_epoch switch confirm unfreeze reconcile finish_cutover"
    );

    // They are enough for the way back too.
    as_operator("cutover plan --to polling --recover");
    as_operator("cutover approve 2 --approval CAB-2");
    as_operator("cutover run");
    assert_eq!(outbox.gate().await, "POLLING_V2 3 OPEN");

    admin.execute(sqlx::AssertSqlSafe(format!("DROP ROLE {user}"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_the_freeze_at_its_limit_and_on_an_interrupt() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    // A pause that begins after the checks keeps the relay from draining.
    let prepare_stalled_cutover = async |flags| {
        outbox.approved(flags);
        outbox.kill_after("catch-up:recorded", "cutover run");
        outbox.run_expecting_exit(EXIT_SUCCESS, "outbox pause --all");
        load.advance().await;
    };

    // The freeze ends at its limit of one second.
    prepare_stalled_cutover("--to cdc --freeze-limit 1").await;
    let output = outbox.run_expecting_exit(EXIT_FAILURE, "cutover run");
    assert!(output.contains("timed out"), "{output}");
    assert_eq!(outbox.gate().await, "POLLING_V2 1 OPEN");

    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox unpause --all");
    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover abort");

    // No other command may interfere with the second cutover's freeze, but SIGINT ends it.
    prepare_stalled_cutover("--to cdc").await;
    let mut runner = outbox.command("cutover run");
    let runner = runner.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    outbox.until("SELECT admission = 'FROZEN' FROM countersign.outbox_gate").await;

    for (line, reason) in [
        ("cutover run", "another process"),
        ("cutover abort", "another process"),
        ("outbox unfreeze", "cutover 2 is running"),
    ] {
        let output = outbox.run_expecting_exit(EXIT_REJECTED, line);
        assert!(output.contains(reason), "{line}: {output}");
    }

    signal(runner.id(), "-INT");
    let output = block_in_place(|| runner.wait_with_output().unwrap());
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    assert_eq!(outbox.gate().await, "POLLING_V2 1 OPEN");

    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox unpause --all");
    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover run");
    assert_eq!(outbox.gate().await, "CDC 2 OPEN");

    outbox.assert_delivered(&load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_runner_that_died_while_frozen_and_rejects_a_manual_switch() {
    let outbox = Outbox::new().await;
    let load = start_writers(&outbox).await;
    outbox.approved("--to cdc");
    outbox.kill_after("drain:recorded", "cutover run");
    outbox.relay.logged("CUTOVER_STALLED").await;

    let status = outbox.app.run(&["outbox", "status"]);
    for part in ["CUTOVER_STALLED", "it has frozen appends", "runbooks/CUTOVER_STALLED.md"] {
        assert!(status.contains(part), "{status}");
    }
    assert_eq!(outbox.app.output(&["cutover", "status"]).status.code(), Some(EXIT_PROBLEM_FOUND));

    let output = outbox.run_expecting_exit(EXIT_REJECTED, "outbox epoch --expected 1 CDC");
    assert!(output.contains("cutover 1 is in progress"), "{output}");

    // The resumed run must freeze and drain again.
    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox unfreeze");
    load.advance().await;
    outbox.run_expecting_exit(EXIT_SUCCESS, "cutover run");
    assert!(!outbox.app.run(&["outbox", "status"]).contains("CUTOVER_STALLED"));

    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox freeze");
    let output = outbox.run_expecting_exit(EXIT_REJECTED, "outbox epoch --expected 2 POLLING_V2");
    assert!(output.contains("managed CDC connector"), "{output}");

    outbox.run_expecting_exit(EXIT_SUCCESS, "outbox unfreeze");
    assert_eq!(outbox.gate().await, "CDC 2 OPEN");
    outbox.assert_delivered(&load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fences_writers_and_runners_of_an_earlier_epoch() {
    let outbox = Outbox::new().await;
    outbox.approved("--to cdc");
    outbox.kill_after("catch-up:recorded", "cutover run");

    // Each run of a cutover gets a number, its ticket, which a later run invalidates.
    let stale_ticket = outbox.status()["run"].clone();

    // Three transactions begin before the switch: one with a fixed snapshot, one that has only
    // read, and one that has appended.
    let [mut snapshot, mut idle, mut open] =
        [outbox.app.connect().await, outbox.app.connect().await, outbox.app.connect().await];
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM countersign.outbox_route";
    snapshot.execute(begin).await.unwrap();
    idle.execute("BEGIN; SELECT FROM countersign.outbox_route").await.unwrap();
    open.execute("BEGIN").await.unwrap();
    let before = append(&mut open, "before").await.unwrap();

    // The freeze waits for the transaction that has appended, whose event then belongs to the
    // relay.
    let mut runner = outbox.command("cutover run").stderr(Stdio::null()).spawn().unwrap();
    outbox.until("SELECT progress LIKE '%still open%' FROM countersign.cutover").await;

    // The killed runner's ticket can no longer commit the cutover.
    let commit = format!("SELECT countersign.commit_cutover(1, {stale_ticket})");
    let mut other = outbox.app.connect().await;
    let error = other.execute(sqlx::AssertSqlSafe(commit)).await.unwrap_err();
    let refused_by_countersign = "CS001";
    assert_eq!(sqlstate(&error), refused_by_countersign);

    open.execute("COMMIT").await.unwrap();
    assert!(block_in_place(|| runner.wait()).unwrap().success());

    // A snapshot that still shows the relay's epoch cannot append.
    // Another transaction joins the new epoch.
    let error = append(&mut snapshot, "stale").await.unwrap_err();
    let serialization_failure = "40001";
    assert_eq!(sqlstate(&error), serialization_failure);

    let after = append(&mut idle, "after").await.unwrap();
    idle.execute("COMMIT").await.unwrap();
    let records = crate::connect::records(&outbox.app, &outbox.app.topic, 2).await;
    let records = records.iter().map(|record| (id(record), is_from_connector(record)));
    assert_eq!(
        records.collect::<std::collections::BTreeSet<_>>(),
        [(before.as_str(), false), (after.as_str(), true)].into()
    );
}
