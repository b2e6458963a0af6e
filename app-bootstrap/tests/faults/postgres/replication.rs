//! The outbox must work with PostgreSQL's replication. Logical replication copies rows but not
//! sequences, so `preflight` and the relay must detect a lagging sequence, and `migrate` must
//! repair it. Queue maintenance must not stall a standby that is being dumped.
//!
//! An event's *position* is its number in the outbox, from the sequence `outbox_position`.
//! `append_numbered(url, first, last)` appends those numbered events of one aggregate.

use super::{
    NOTHING_PENDING, app_on, append_numbered, assert_fails, assert_numbered_in_order, create_user,
    dump_and_restore, execute, tool, value, wait_until,
};
use crate::app::{TestApp, eventually};
use crate::server::Server;
use std::process::Stdio;
use testkit::service::billing::{Billing, run_audited};

#[tokio::test(flavor = "multi_thread")]
async fn sends_everything_under_a_publication_for_all_tables() {
    let app = TestApp::ready().await;
    execute(&app.url, "CREATE PUBLICATION p FOR ALL TABLES").await;
    app.run(&["preflight"]);
    append_numbered(&app.url, 1, 50).await;
    let relay = app.serve();
    assert_numbered_in_order(&app, 50).await;

    wait_until(&app.url, NOTHING_PENDING).await;
    // PostgreSQL rejects updates and deletes on a published table without a replica identity.
    let without_identity = "ARRAY(SELECT relname FROM pg_class c WHERE relnamespace = 'countersign'::regnamespace \
                               AND relkind IN ('r', 'p') AND relnatts > 0 AND relreplident <> 'f' \
                               AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary))";
    assert_eq!(value(&app.url, without_identity).await, "{}");

    // If the server does reject a statement, the log gives its reason and delivery resumes once it
    // is fixed.
    // `outbox_waiting_0` is a partition of the relay's queue.
    execute(&app.url, "ALTER TABLE countersign.outbox_waiting_0 REPLICA IDENTITY NOTHING").await;
    append_numbered(&app.url, 51, 51).await;
    relay.logged("does not have a replica identity").await;
    let log = relay.log();
    // Database errors have codes that start with `STORE_`. None may blame the connection.
    let mut about_the_database = log.lines().filter(|line| line.contains("STORE_"));
    assert!(about_the_database.all(|line| !line.contains("reach")), "{log}");

    execute(&app.url, "ALTER TABLE countersign.outbox_waiting_0 REPLICA IDENTITY FULL").await;
    assert_numbered_in_order(&app, 51).await;
}

/// Copies the schema, subscribes to all tables, and waits until their initial copy is complete.
async fn start_logical_replication(source: &str, target: &str) {
    dump_and_restore(source, target, &["--schema-only", "--no-acl"]);
    execute(source, "CREATE PUBLICATION upgrade FOR ALL TABLES").await;
    let subscribe =
        format!("CREATE SUBSCRIPTION upgrade CONNECTION '{source}' PUBLICATION upgrade");
    execute(target, &subscribe).await;
    wait_until(target, "SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel").await;
}

/// On the new server, three events get the positions 1 to 3, below five older pending events. The
/// relay must send none of the eight until `migrate` has moved the three behind the others.
#[tokio::test(flavor = "multi_thread")]
async fn detects_and_repairs_sequences_after_a_logical_replication_upgrade() {
    let (mut old, mut new) = (Server::start("postgres", &[]), Server::start("postgres", &[]));
    let mut app = app_on(&mut old).await;
    app.prepare();
    let (source, target) = (app.url.clone(), new.url().await);

    // Advance the sequences, as after long use. The new server's relay advances `logical_clock`
    // every second, so a small lag would disappear before `migrate` could find it.
    execute(
        &source,
        "SELECT setval('countersign.outbox_position', 70000), \
                setval('countersign.logical_clock', nextval('countersign.logical_clock') + 70000)",
    )
    .await;

    // A logical subscriber does not count as a standby.
    start_logical_replication(&source, &target).await;
    assert_eq!(value(&source, "countersign.has_standby()").await, "false");

    // The old server delivers events 1 to 5, and leaves 6 to 10 pending.
    let relay = app.serve();
    append_numbered(&source, 1, 5).await;
    wait_until(&source, NOTHING_PENDING).await;
    assert_eq!(relay.stop().await, Some(0));

    append_numbered(&source, 6, 10).await;
    wait_until(&target, "SELECT count(*) = 10 FROM countersign.outbox_event").await;
    execute(&target, "DROP SUBSCRIPTION upgrade").await;

    // Applications and the relay move over before anybody has run `migrate`.
    app.url.clone_from(&target);
    append_numbered(&target, 11, 13).await;
    // The old server's ten events have the positions 70001 to 70010.
    let lag = "outbox_position is at 3, behind the stored position 70010";
    assert_fails(&app, &["preflight"], lag);

    let relay = app.serve_fast();
    relay.logged(lag).await;
    // Readiness follows a finding only after it has lasted five seconds.
    eventually("the relay is not ready", async || {
        (app.described().first()?["ready"] == false).then_some(())
    })
    .await;
    assert_eq!(value(&target, "SELECT count(*) FROM countersign.outbox_waiting").await, "8");

    let repairs = app.run(&["migrate"]);
    for repair in [
        "moved 3 pending events",
        "outbox_position past 70013",
        "outbox_worker_number_seq",
        "logical_clock",
    ] {
        assert!(repairs.contains(repair), "{repairs}");
    }

    // The new database may be a copy, so an operator must confirm that it is the real one.
    run_audited(&app, "outbox claim --approval CHG-1");
    append_numbered(&target, 14, 15).await;
    assert_numbered_in_order(&app, 15).await;
    app.run(&["preflight"]);
    eventually("the relay is ready", async || {
        (app.described().first()?["ready"] == true).then_some(())
    })
    .await;

    // Reconciliation, the job that looks for lost events, has checked all 15 and awaits none.
    wait_until(
        &target,
        "SELECT checked_below > 70015 AND in_transit = '{}' FROM countersign.outbox_account",
    )
    .await;

    eventually("the deployment is healthy", async || {
        app.output(&["status"]).status.success().then_some(())
    })
    .await;
}

#[derive(PartialEq, Eq)]
enum Broker {
    Kafka,
    /// The event log in PostgreSQL itself.
    Log,
}

/// The steps of "By logical replication" in docs/guides/upgrading.md.
async fn upgrade_by_logical_replication(broker: Broker) {
    let (mut old, mut new) = (Server::start("postgres", &[]), Server::start("postgres", &[]));
    let mut app = app_on(&mut old).await;
    if broker == Broker::Log {
        app.use_log();
    }
    app.prepare();
    let billing = Billing::subscribe(&app, "").await;
    let (source, target) = (app.url.clone(), new.url().await);
    let relay = app.serve();
    append_numbered(&source, 1, 5).await;
    billing.receives(5).await;

    start_logical_replication(&source, &target).await;
    assert_eq!(relay.stop().await, Some(0));
    append_numbered(&source, 6, 10).await;
    wait_until(&target, "SELECT count(*) = 10 FROM countersign.outbox_event").await;
    execute(&target, "DROP SUBSCRIPTION upgrade").await;

    // The new database may be a copy, so an operator must claim it before it publishes.
    app.url.clone_from(&target);
    app.run(&["migrate"]);
    assert_fails(&app, &["preflight"], "countersign outbox claim");
    run_audited(&app, "outbox claim --approval CHG-1");
    app.run(&["preflight"]);

    let _relay = app.serve_fast();
    append_numbered(&target, 11, 15).await;
    billing.receives(15).await;
    billing.assert_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_steps_resume_a_log() {
    upgrade_by_logical_replication(Broker::Log).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_upgrade_steps_resume_a_kafka_subscription() {
    upgrade_by_logical_replication(Broker::Kafka).await;
}

/// The query for lagging sequences must cover every sequence in the schema, and every column that
/// takes its default from the sequence `logical_clock`. This fails if a migration adds one that the
/// query omits.
#[tokio::test(flavor = "multi_thread")]
async fn checks_every_sequence_and_tick_column_for_lag() {
    let app = TestApp::migrated().await;
    let file = testkit::root()
        .join("adapters/outbound/persistence-postgres/src/migrate/lagging_sequences.sql");
    let query = std::fs::read_to_string(file).unwrap();
    execute(&app.url, &format!("ALTER DATABASE {} SET search_path = countersign", app.topic)).await;

    // Without its last filter, the product's query lists every sequence that it checks.
    let (listed, _) = query.rsplit_once("WHERE").unwrap();
    execute(&app.url, &format!("CREATE VIEW listed AS {listed}")).await;
    let sequences = "ARRAY(SELECT oid::regclass FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'S' \
                     EXCEPT SELECT sequence::regclass FROM listed)";
    assert_eq!(value(&app.url, sequences).await, "{}");

    let columns = "ARRAY(SELECT table_name || '.' || column_name FROM information_schema.columns WHERE column_default LIKE '%logical_clock%' \
                   EXCEPT SELECT table_name || '.' || column_name FROM information_schema.view_column_usage WHERE view_name = 'listed')";
    assert_eq!(value(&app.url, columns).await, "{}");
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_a_lagging_sequence_after_retention_emptied_the_outbox() {
    let app = TestApp::ready().await;
    append_numbered(&app.url, 1, 20).await;
    let relay = app.serve();
    wait_until(&app.url, NOTHING_PENDING).await;
    assert_eq!(relay.stop().await, Some(0));
    execute(&app.url, "DELETE FROM countersign.outbox_event; SELECT setval('countersign.outbox_position', 1, false)").await;
    append_numbered(&app.url, 21, 21).await;
    assert_fails(&app, &["preflight"], "outbox_position is at 1, behind the stored position 20");
}

/// Truncating a queue table takes an exclusive lock, which a standby cannot replay while a dump
/// reads that table. Queue maintenance (`maintain`) must therefore not truncate while a standby is
/// connected.
#[tokio::test(flavor = "multi_thread")]
async fn dump_on_a_standby_neither_stalls_replay_nor_is_cancelled() {
    let mut primary = Server::start("postgres", &[]);
    let mut app = app_on(&mut primary).await;
    let admin = app.url.clone();

    // An ordinary owner sees few columns of the replication views.
    app.url = create_user(&admin, "shop", "CREATEROLE").await;
    execute(&admin, &format!("ALTER DATABASE {} OWNER TO shop", app.topic)).await;
    app.prepare();
    append_numbered(&admin, 1, 6_000).await;
    let folder = primary.copy().await;
    std::fs::write(folder.join("data/standby.signal"), "").unwrap();

    // With no limit on the delay, a conflict would stall replay for as long as the dump runs.
    let upstream = format!("--primary_conninfo={admin}");
    let settings = [&upstream, "--hot_standby_feedback=on", "--max_standby_streaming_delay=-1"];
    let mut standby = Server::start_on(folder, "postgres", &settings);
    standby.url().await;
    let replica = admin.replace(&primary.address().to_string(), &standby.address().to_string());
    wait_until(&admin, "EXISTS (SELECT FROM pg_stat_replication WHERE backend_xmin IS NOT NULL)")
        .await;

    // The dump holds its locks and snapshot until its output is read.
    let dump = tool("pg_dump").arg(&replica).stdout(Stdio::piped()).spawn().unwrap();
    wait_until(
        &replica,
        "EXISTS (SELECT FROM pg_locks WHERE relation = 'countersign.outbox_waiting_0'::regclass)",
    )
    .await;

    let relay = app.serve();
    append_numbered(&admin, 6_001, 7_000).await;
    wait_until(&admin, NOTHING_PENDING).await;
    assert_eq!(relay.stop().await, Some(0));

    // Run queue maintenance repeatedly. A later event must still reach the standby.
    execute(&admin, "SELECT countersign.maintain(NULL) FROM generate_series(1, 3)").await;
    append_numbered(&admin, 7_001, 7_001).await;
    wait_until(&replica, "SELECT count(*) = 7001 FROM countersign.outbox_event").await;

    // The control: with truncation forced, replay waits for the same dump.
    app.edit("[kafka]", "[postgres]\ntruncate = \"always\"\n[kafka]");
    let _relay = app.serve();
    wait_until(&replica, "EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event = 'relation')").await;
    assert!(dump.wait_with_output().unwrap().status.success());
}
