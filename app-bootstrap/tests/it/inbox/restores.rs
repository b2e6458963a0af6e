//! A database that has replaced production's, or that only looks like it, delivers nothing until it
//! is claimed.

use super::copies::{assert_refused, assert_rejected, await_finding, restore_dump};
use super::detach::RESTART;
use super::topics::fixture::{Billing, await_row_count, query_column, run_audited};
use crate::app::TestApp;
use crate::receiver::append;
use crate::wire::sql;

const CLAIM: &str = "outbox claim --approval CHG-1";

on_both_brokers!(a_dump_that_is_restored_under_a_running_serve_needs_a_claim);

async fn a_dump_that_is_restored_under_a_running_serve_needs_a_claim(app: TestApp) {
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    append(&app, "before", 1, 1).await;
    billing.receives(1).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 1", 1).await;

    // The dump has the running process's registration, and a lease that has expired.
    let dump = TestApp::new().await;
    restore_dump(&app, &dump);
    sql(&dump, "UPDATE countersign.outbox_worker SET lease_until = now()").await;
    append(&dump, "pending", 5, 5).await;
    serving.signal("-STOP");
    let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                       WHERE datname = current_database() AND pid <> pg_backend_pid()";
    sql(&app, disconnect).await;
    sql(&app, "DROP SCHEMA countersign CASCADE").await;
    restore_dump(&dump, &app);
    serving.signal("-CONT");

    await_finding(&app, "DATABASE_COPY").await;
    assert_eq!(billing.ids().len(), 1);
    run_audited(&app, CLAIM);
    billing.receives(6).await;
}

/// Both users reach the same address, as two projects do through Supabase's pooler.
#[tokio::test(flavor = "multi_thread")]
async fn a_clone_behind_the_same_pooler_is_told_apart_by_the_users_suffix() {
    let mut app = TestApp::migrated().await;
    app.use_log();
    app.prepare();
    let billing = Billing::subscribe(&app, "").await;

    let (name, plain) = (app.topic.clone(), app.url.clone());
    let (_, server) = plain.split_once('@').unwrap();
    let [production, clone] = ["production", "clone"].map(|project| format!("{name}.{project}"));
    for user in [&production, &clone] {
        sql(&app, &format!("CREATE ROLE \"{user}\" LOGIN SUPERUSER PASSWORD 'test'")).await;
    }
    let url = |user: &str| format!("postgres://{user}:test@{server}");

    // The database knows only the bare address at first, as after an upgrade. It still accepts that
    // one afterwards, as a rollback needs.
    for (delivered, url) in (1..).zip([plain.clone(), url(&production), plain.clone()]) {
        app.url = url;
        let serving = app.serve_fast();
        append(&app, "real", 1, 1).await;
        billing.receives(delivered).await;
        serving.stop().await;
        sql(&app, RESTART).await;
    }

    app.url = url(&clone);
    append(&app, "test", 10, 10).await;
    let _serving = app.serve_fast();
    assert_refused(&app, &format!("*.clone@{server}")).await;
    assert_eq!(billing.ids().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_renews_the_command_host_only_after_lost_commits() {
    let app = TestApp::migrated().await;
    let host = async || query_column(&app, "SELECT id::text FROM countersign.command_host").await;
    let first = host().await;
    run_audited(&app, CLAIM);

    let session = "INSERT INTO countersign.command_session (session, actor, profile, capacity)
                   VALUES ('cart-1', 'cart', 'default', 10)";
    sql(&app, session).await;
    for undecided in [CLAIM.to_owned(), format!("{CLAIM} --lost-commits maybe")] {
        assert!(assert_rejected(&app, &undecided).contains("--lost-commits yes"));
    }
    run_audited(&app, &format!("{CLAIM} --lost-commits no"));
    assert_eq!(host().await, first);

    let message = run_audited(&app, &format!("{CLAIM} --lost-commits yes"));
    let renewed = host().await;
    assert_ne!(renewed, first);
    assert!(message.contains(&renewed[0].replace('-', "")), "{message}");
}
