//! Released binaries and clients must keep working on the current schema, as in a rolling upgrade.
//! These tests are slow, because they build old commits: each release's client suites and Rust
//! programs, and released relays that run beside the current one.

use crate::app::{TestApp, eventually};
use crate::libraries::{Libraries, Package};
use crate::postgres::{column, execute, wait_for_sql_value};
use crate::programs::{LAST_APPLICATION, NEWEST};
use crate::release::{checkout, releases, run};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// One test per language, which runs a release's client suite with a function of `clients`.
macro_rules! client_suites {
    ($commit:expr) => {
        client_suites!($commit, current_libraries, run_suite);
        client_suites!($commit, unchanged_libraries, run_unchanged_suite);
    };
    ($commit:expr, $module:ident, $run:ident) => {
        mod $module {
            client_suites!($commit, $run; python_client_passes = "python", typescript_client_passes = "typescript",
                           java_client_passes = "java", go_client_passes = "go");
        }
    };
    ($commit:expr, $run:ident; $($name:ident = $language:literal),+) => {
        $(#[test]
        fn $name() {
            crate::clients::$run($commit, $language);
        })+
    };
}

macro_rules! older_releases {
    ($($module:ident = $commit:literal),+) => {
        const OLDER: &[&str] = &[$($commit),+];
        $(mod $module {
            crate::programs::tests!($commit);
            client_suites!($commit);
        })+
    };
}

older_releases!(
    release_acd9e2c = "acd9e2c",
    release_b0d819f4 = "b0d819f4",
    release_f728c0b8 = "f728c0b8",
    release_ce1b2f37 = "ce1b2f37",
    release_e5148734 = "e5148734",
    release_464a1b6c = "464a1b6c",
    release_95f545d4 = "95f545d4",
    release_e14dafd9 = "e14dafd9"
);
client_suites!(crate::programs::NEWEST);

#[test]
fn earlier_rust_applications_compile() {
    let commits = releases().into_iter().map(|release| release.commit);
    for commit in commits.take_while(|commit| commit != LAST_APPLICATION) {
        crate::rust::check_application(&commit);
    }
}

const AGGREGATES: u64 = 60;
/// A line of a new profile that 0.1.3 does not know.
const REQUEST_IDS: &str = "request-ids = \"normalize\"";

/// A relay of the released binary, which ends with the test.
struct ReleasedRelay(Child);

impl Drop for ReleasedRelay {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn every_release_has_program_tests() {
    let mut recorded: Vec<_> = releases().into_iter().map(|it| it.commit).collect();
    let mut tested = [OLDER, &[NEWEST]].concat();
    recorded.sort();
    tested.sort_unstable();
    assert_eq!(recorded, tested);
}

#[tokio::test(flavor = "multi_thread")]
async fn released_binary_relays_beside_the_current_one() {
    let (binary, app) = (released_binary(NEWEST, "binary"), TestApp::new().await);
    run(released(&binary, &app).arg("migrate"));
    run(released(&binary, &app).args(["contracts", "publish"]));

    let serve = || ReleasedRelay(released(&binary, &app).arg("serve").spawn().unwrap());
    let mut old = serve();
    let mut rounds = 0;
    let mut round = async || {
        rounds += 1;
        let append = format!(
            r#"SELECT countersign.append('shop.order.placed', 'order-' || n, '{{"customer": "Ada", "total": "{rounds}", "lines": []}}')
                 FROM generate_series(1, {AGGREGATES}) n"#
        );
        execute(&app, &append).await;
    };

    let drained = async || {
        wait_for_sql_value(&app, "SELECT count(*)::text FROM countersign.outbox_waiting", "0").await
    };
    round().await;
    drained().await;

    // The schema changes under the running release, and the current relay takes a share of its
    // lanes.
    round().await;
    app.run(&["migrate"]);
    app.run(&["contracts", "publish"]);

    let current = app.serve();
    for restarted in [false, true] {
        let since = column(&app, "SELECT now()::text").await.remove(0);
        let senders = format!(
            "SELECT count(DISTINCT w.worker)::text FROM countersign.outbox_worker w
               JOIN countersign.outbox_window b ON b.worker = w.number AND b.written_at > '{since}'"
        );
        eventually("both relays send a batch", async || {
            round().await;
            (column(&app, &senders).await == ["2"]).then_some(())
        })
        .await;

        round().await;
        crate::app::signal(old.0.id(), "-TERM");
        assert!(old.0.wait().unwrap().success());

        // A release must also start on the current schema, as after a rollback.
        if !restarted {
            old = serve();
        }
    }

    round().await;
    drained().await;
    assert_eq!(current.stop().await, Some(0));

    let mut delivered = BTreeMap::<_, Vec<u64>>::new();
    for event in app.records(usize::try_from(rounds * AGGREGATES).unwrap()).await {
        let round = event["payload"]["total"].as_str().unwrap().parse().unwrap();
        delivered.entry(event["aggregate"]["id"].to_string()).or_default().push(round);
    }
    assert_eq!(delivered.len() as u64, AGGREGATES);

    for (aggregate, order) in delivered {
        assert_eq!(order, Vec::from_iter(1..=rounds), "{aggregate}");
    }
}

/// That release cannot send declared headers, so the event must stay pending, and be reported,
/// until a current relay runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_relay_of_0_1_3_leaves_a_destination_with_headers_alone() {
    let (binary, app) = (released_binary("ce1b2f37", "headers"), TestApp::migrated().await);
    let (topic, headers) = (format!("{}.typed", app.topic), "headers.source = 'shop'");
    app.create_topic(&topic, 1).await;
    app.edit(REQUEST_IDS, &format!("[destinations.typed]\ntopic = '{topic}'\n{headers}"));
    app.run(&["contracts", "publish"]);
    execute(&app, "SELECT countersign.publish_contract('shop.typed', 1, 'typed', 'order', true, '1 day', 'internal', schema) FROM countersign.outbox_contract").await;
    execute(&app, r#"SELECT countersign.append('shop.typed', 'a', '{"customer": "Ada", "total": "1", "lines": []}')"#).await;
    app.append(0..10).await;

    app.edit(headers, "");
    let _old = ReleasedRelay(released(&binary, &app).arg("serve").spawn().unwrap());
    let undelivered = "SELECT concat(string_agg(contract_id || ' ' || state, ', ')) FROM countersign.outbox_status WHERE state <> 'DELIVERY_RECORDED'";
    wait_for_sql_value(&app, undelivered, "shop.typed READY").await;
    assert_eq!(
        column(&app, "SELECT destinations::text FROM countersign.outbox_worker").await,
        ["{shop-events}"]
    );
    assert_eq!(app.output(&["status"]).status.code(), Some(7));

    let _current = app.serve();
    wait_for_sql_value(&app, undelivered, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_of_0_1_4_sends_events_that_were_scheduled_by_key() {
    let (binary, app) = (released_binary("e5148734", "keys"), TestApp::migrated().await);
    app.run(&["contracts", "publish"]);
    let schedule = async |key: &str, delay: &str, total: u32| {
        let call = format!(
            r#"SELECT countersign.schedule_by_key('{key}', now() + interval '{delay}', 'shop.order.placed', 'order-1',
                      '{{"customer": "Ada", "total": "{total}", "lines": []}}')"#
        );
        execute(&app, &call).await;
    };

    let scheduled =
        "SELECT concat(string_agg(schedule_key, ', ')) FROM countersign.outbox_scheduled";
    schedule("replaced", "0", 1).await;
    schedule("replaced", "0", 2).await;
    schedule("cancelled", "0", 3).await;
    execute(&app, "SELECT countersign.cancel_by_key('cancelled')").await;
    schedule("later", "1 day", 4).await;

    let _old = ReleasedRelay(released(&binary, &app).arg("serve").spawn().unwrap());
    wait_for_sql_value(&app, scheduled, "later").await;
    schedule("replaced", "0", 5).await;
    let records = app.records(2).await;
    let totals = Vec::from_iter(records.iter().map(|event| &event["payload"]["total"]));
    assert_eq!(totals, ["2", "5"]);
    assert_eq!(column(&app, scheduled).await, ["later"]);
}

fn released(binary: &Path, app: &TestApp) -> Command {
    let mut command = Command::new(binary);
    command.current_dir(app.path()).env("DATABASE_URL", &app.url);
    command
}

/// Builds a release's own crates against the current build's dependencies, unless a binary is
/// given.
fn released_binary(commit: &str, test: &str) -> PathBuf {
    if let Some(binary) = std::env::var_os("COUNTERSIGN_TEST_RELEASED_BINARY") {
        return binary.into();
    }

    let tree = checkout(commit, test);
    let mut packages = Package::all(&tree);
    packages.truncate(packages.iter().position(|it| it.name == "app_bootstrap").unwrap() + 1);

    let libraries = Libraries::current().with_sqlx_derive(&tree);
    let libraries = libraries.with_released(&packages, "link");
    let binary = tree.join("countersign");
    run(libraries
        .rustc(packages.last().unwrap(), "src/main.rs")
        .args(libraries.link("app_bootstrap"))
        .arg("-o")
        .arg(&binary));
    binary
}
