//! `migrate` converges from restored and partial states, under different database users and however
//! often it runs.
//!
//! `append_numbered(url, first, last)` appends those numbered events of one aggregate, and
//! `assert_numbered_in_order(app, n)` waits until the topic has the events 1 to `n` in order.

use super::{
    app_on, append_numbered, assert_fails, assert_numbered_in_order, create_database, create_user,
    dump_and_restore, execute, tool, value, wait_until,
};
use crate::app::TestApp;
use crate::server::Server;
use sqlx::Executor as _;
use std::process::Stdio;

/// The number of migration files in the first release.
const FIRST_RELEASE_FILES: usize = 9;

/// Definitions and privileges as `pg_dump` prints them, sorted because grants have no fixed order.
pub(super) fn schema(url: &str) -> Vec<String> {
    let dump = tool("pg_dump").args(["--schema-only", url]).output().unwrap();
    assert!(dump.status.success());
    let dump = String::from_utf8(dump.stdout).unwrap();
    // Meta-commands carry a random key.
    let mut lines: Vec<_> =
        dump.lines().filter(|line| !line.starts_with('\\')).map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Applies the first migration files directly, as another migration tool would.
pub(super) async fn apply_files(url: &str, count: usize) {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../adapters/outbound/persistence-postgres/migrations"
    );

    let mut files: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sql"));
    files.sort();
    for file in files.iter().take(count) {
        execute(url, &std::fs::read_to_string(file).unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_roles_and_privileges_after_a_restore_without_acls() {
    let mut server = Server::start("postgres", &[]);
    let mut app = TestApp::ready().await;
    append_numbered(&app.url, 1, 5).await;

    let grants = |url: &str| {
        let mut lines = schema(url);
        lines.retain(|line| line.starts_with("GRANT") || line.starts_with("REVOKE"));
        lines
    };
    let (original, target) = (grants(&app.url), server.url().await);
    dump_and_restore(&app.url, &target, &["--no-acl", "--no-owner"]);
    app.url.clone_from(&target);

    // `preflight` names the likely cause, and `migrate` restores the grants.
    assert_fails(&app, &["preflight"], "--no-acl");
    assert!(app.run(&["migrate"]).contains("installed functions and privileges"));
    assert_eq!(grants(&target), original);

    // Users with only the restored roles can append and relay.
    append_numbered(&create_user(&target, "shop", "IN ROLE countersign_business").await, 6, 10)
        .await;
    app.url = create_user(&target, "relay", "IN ROLE countersign_relay").await;
    // `preflight` marks a warning with `?`.
    assert!(!app.run(&["preflight"]).contains("? "));

    let _relay = app.serve();
    assert_numbered_in_order(&app, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn completes_a_schema_only_restore() {
    let mut app = TestApp::ready().await;
    let copy = create_database(&app.url, "copy", "").await;
    dump_and_restore(&app.url, &copy, &["--schema-only", "--no-acl"]);
    app.url = copy;
    assert_fails(&app, &["preflight"], "run `countersign migrate`");

    // Deployments do not always run these two in order.
    app.run(&["contracts", "publish"]);
    assert!(app.run(&["migrate"]).contains("restored the initial rows"));

    app.run(&["preflight"]);
    append_numbered(&app.url, 1, 5).await;
    // A freeze stops only appends. It updates one of the initial rows, which must be there again.
    app.run(&["outbox", "freeze", "--reference", "CHG-1", "--reason", "test"]);
    let _relay = app.serve();
    assert_numbered_in_order(&app, 5).await;
}

/// Each database has the first `count` migration files applied, or all if there are fewer, but no
/// record of them in `countersign.migration`. `migrate` must bring each to the same schema as a new
/// installation.
#[tokio::test(flavor = "multi_thread")]
async fn converges_from_partial_schemas_without_history() {
    let mut app = TestApp::ready().await;
    let (url, expected) = (app.url.clone(), schema(&app.url));
    // Migration 6 creates no table, so its presence cannot be detected. The first release ends at 9.
    for count in [1, 5, 6, 7, 9, 10, 99] {
        app.url = create_database(&url, &count.to_string(), "").await;
        apply_files(&app.url, count).await;
        app.run(&["migrate"]);
        assert!(schema(&app.url) == expected, "after {count} files");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_runs_by_a_restricted_owner_apply_each_migration_once() {
    let mut server = Server::start("postgres", &[]);
    let mut app = app_on(&mut server).await;
    // It owns only the schema, and may not create objects elsewhere.
    let owner = create_user(&app.url, "deployer", "CREATEROLE").await;
    let restrict = "CREATE SCHEMA countersign AUTHORIZATION deployer; ALTER ROLE deployer SET search_path = ''; \
                    ALTER ROLE deployer SET default_transaction_isolation = serializable";
    execute(&app.url, restrict).await;
    app.url = owner;

    let runs = [(); 6].map(|()| app.command(&["migrate"]).stdout(Stdio::piped()).spawn().unwrap());
    let outputs = runs.map(|run| run.wait_with_output().unwrap());
    assert!(outputs.iter().all(|output| output.status.success()));

    let printed = String::from_utf8(outputs.map(|output| output.stdout).concat()).unwrap();
    let recorded = value(&app.url, "SELECT count(*) FROM countersign.migration").await;
    assert_eq!(printed.matches("applied migration").count().to_string(), recorded);
    assert_eq!(printed.matches("installed functions").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_by_another_administrator_survives_a_kill_and_an_open_transaction() {
    let app = TestApp::new().await;
    let name = &app.topic;
    let owner = create_user(&app.url, name, "CREATEROLE").await;
    execute(&app.url, &format!("ALTER DATABASE {name} OWNER TO {name}")).await;
    apply_files(&owner, FIRST_RELEASE_FILES).await;

    // `contracts publish` needs the current schema, so the first release's functions are called
    // directly.
    let publish = format!(
        "SELECT countersign.publish_destination('shop-events', '{name}', {}, 100000); \
         SELECT countersign.publish_contract('shop.order.placed', 1, 'shop-events', 'order', ordered => true, \
                    requeue_horizon => '7 days', sensitivity => 'internal', schema => '{{}}')",
        crate::app::PARTITIONS
    );
    execute(&owner, &publish).await;

    // An open transaction holds a lock on the relay's queue, which the upgrade needs.
    let mut reader = app.connect().await;
    reader.execute("BEGIN; SELECT FROM countersign.outbox_waiting").await.unwrap();

    // `migrate` queues for the lock only briefly, and then polls until the transaction ends.
    // This condition recognizes its polling query. The first run is killed while it polls.
    let blocked = "EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() \
                   AND query LIKE 'SELECT DISTINCT virtualtransaction%')";
    let start = || app.command(&["migrate"]).stdout(Stdio::null()).spawn().unwrap();
    let mut killed = start();
    wait_until(&app.url, blocked).await;
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_until(&app.url, &format!("NOT {blocked}")).await;
    append_numbered(&owner, 1, 2).await;
    let mut migration = start();
    wait_until(&app.url, blocked).await;

    // Appends get through between the migration's attempts.
    append_numbered(&owner, 3, 4).await;
    reader.execute("COMMIT").await.unwrap();
    assert!(migration.wait().unwrap().success());

    // Although a superuser has migrated, every object still belongs to the original owner.
    let owners = "SELECT relowner::regrole FROM pg_class WHERE relnamespace = 'countersign'::regnamespace \
                  UNION SELECT proowner FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace";
    assert_eq!(&value(&app.url, &format!("({owners})::regrole")).await, name);

    let _relay = app.serve();
    assert_numbered_in_order(&app, 4).await;
}
