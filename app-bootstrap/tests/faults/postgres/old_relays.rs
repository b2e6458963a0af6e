//! A migration changes nothing while a relay of 0.1.9 or older is running. The rows of a stopped
//! one do not keep it from running.

use super::{assert_fails, execute, value};
use crate::app::TestApp;
use crate::pass;
use outbound_persistence_postgres::migration_script;
use sqlx::{AssertSqlSafe, Executor as _};
use std::time::Duration;
use tokio::task::JoinHandle;

const RELEASE_0_1_2: &str = "f728c0b8";
const RELEASE_0_1_9: &str = "74346a99";
const RELEASE_0_2_0: &str = "6105b3ce";

const LATEST_MIGRATION: &str = "SELECT max(version) FROM countersign.migration";
const REMEDY: &str = "Stop all relays, consumers and session hosts of those versions first, \
                      or upgrade them to 0.2.0";

/// Renews the lease of the relay `web-1`, for the longest time that a profile allows. The tests
/// run no old binary: they simulate it by its statements. The arguments are the process's token,
/// name, worker count and lease duration, whether it is leaving, its destinations and its cluster.
const RENEW_LEASE: &str = "SELECT countersign.renew_worker('token', 'web-1', 1::smallint, '10 minutes', \
                     false, '{}', NULL)";

#[derive(PartialEq, Eq)]
enum Health {
    Working,
    Blocked,
}

/// The statement with which the relay `web-1` reports its version and status.
fn report(version: &str, health: Health) -> String {
    let is_blocked = health == Health::Blocked;
    format!(
        "SELECT countersign.report_process('token', 'web-1', '{version}', {is_blocked}, '[]', '{{}}')"
    )
}

/// An app whose database is the fixture of a release.
async fn app_with(release: &str) -> TestApp {
    let app = TestApp::new().await;
    execute(&app.url, &testkit::releases::dump(release)).await;
    app
}

/// Runs a relay's statements now, and then repeats them until the task is aborted.
async fn run_relay(app: &TestApp, statements: String) -> JoinHandle<()> {
    let mut connection = app.connect().await;
    connection.execute(AssertSqlSafe(statements.as_str())).await.unwrap();

    tokio::spawn(async move {
        loop {
            pass(Duration::from_millis(100)).await;
            connection.execute(AssertSqlSafe(statements.as_str())).await.unwrap();
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_migrate_beside_a_running_relay() {
    // The columns are the token, the name, the worker count, the lease's end and a leaving flag.
    let without_report = "INSERT INTO countersign.outbox_worker \
                          VALUES ('token', 'web-1', 1, now() + '5 s', false) \
                          ON CONFLICT (token) DO UPDATE SET lease_until = excluded.lease_until";
    let working = |version| format!("{RENEW_LEASE}; {}", report(version, Health::Working));

    // Each case has the database's release, a running relay's statements, and the name that the
    // error gives it.
    for (release, statements, name) in [
        // A relay that holds a lease and reports no version.
        (RELEASE_0_1_2, without_report.to_owned(), "web-1"),
        (RELEASE_0_1_2, working("0.1.2"), "web-1 (0.1.2)"),
        // A relay that cannot reach its broker has no lease.
        (RELEASE_0_1_9, report("0.1.9", Health::Blocked), "web-1 (0.1.9)"),
        // After a rollback from 0.2.0.
        (RELEASE_0_2_0, working("0.1.9"), "web-1 (0.1.9)"),
    ] {
        let app = app_with(release).await;
        let version = value(&app.url, LATEST_MIGRATION).await;
        let relay = run_relay(&app, statements).await;
        let expected = format!("a relay of 0.1.9 or older is running: {name}. {REMEDY}");

        assert_fails(&app, &["migrate"], &expected);
        assert_fails(&app, &["prepare"], &expected);
        for isolation in ["READ COMMITTED", "REPEATABLE READ"] {
            let script = format!("BEGIN ISOLATION LEVEL {isolation}; {}", migration_script());
            let error = app.connect().await.execute(AssertSqlSafe(script)).await.unwrap_err();
            assert!(error.to_string().contains(&expected), "{error}");
        }

        assert_eq!(value(&app.url, LATEST_MIGRATION).await, version);
        relay.abort();
        assert!(relay.await.unwrap_err().is_cancelled());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn migrates_despite_the_lease_of_a_killed_relay() {
    let app = app_with(RELEASE_0_1_9).await;
    execute(&app.url, &format!("{RENEW_LEASE}; {}", report("0.1.9", Health::Working))).await;

    assert!(app.run(&["migrate"]).contains("installed functions"));
}

/// The relay's functions must work after each step, also before the last one replaces them.
#[tokio::test(flavor = "multi_thread")]
async fn migrates_beside_a_relay_of_0_2_0() {
    let app = app_with(RELEASE_0_2_0).await;
    let relay =
        run_relay(&app, format!("{RENEW_LEASE}; {}", report("0.2.0", Health::Working))).await;

    assert!(app.run(&["migrate"]).contains("installed functions"));

    relay.abort();
    assert!(relay.await.unwrap_err().is_cancelled());
}
