//! `migrate` converges from restored and partial states, whoever runs it and however often.

use super::{
    append_numbered, assert_fails, assert_numbered_in_order, create_database, create_user,
    dump_and_restore, execute, scene_on, tool, value, wait_until,
};
use crate::scene::Scene;
use crate::server::Server;
use sqlx::Executor as _;
use std::process::Stdio;

/// Definitions and privileges as `pg_dump` prints them, sorted because grants have no fixed order.
pub(super) fn schema(url: &str) -> Vec<String> {
    let dump = tool("pg_dump")
        .args(["--schema-only", url])
        .output()
        .unwrap();
    assert!(dump.status.success());
    let dump = String::from_utf8(dump.stdout).unwrap();
    // Meta-commands carry a random key.
    let mut lines: Vec<_> = dump
        .lines()
        .filter(|line| !line.starts_with('\\'))
        .map(str::to_owned)
        .collect();
    lines.sort();
    lines
}

/// Applies the first migration files directly, as another migration tool would.
pub(super) async fn apply_files(url: &str, count: usize) {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../adapters/outbound/persistence-postgres/migrations"
    );
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sql"));
    files.sort();
    for file in files.iter().take(count) {
        execute(url, &std::fs::read_to_string(file).unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_roles_and_privileges_after_a_restore_without_acls() {
    let mut server = Server::start("postgres", &[]);
    let mut scene = Scene::ready().await;
    append_numbered(&scene.url, 1, 5).await;
    let grants = |url: &str| {
        let mut lines = schema(url);
        lines.retain(|line| line.starts_with("GRANT") || line.starts_with("REVOKE"));
        lines
    };
    let (original, target) = (grants(&scene.url), server.url().await);
    dump_and_restore(&scene.url, &target, &["--no-acl", "--no-owner"]);
    scene.url.clone_from(&target);
    assert_fails(&scene, &["preflight"], "--no-acl");
    assert!(
        scene
            .run(&["migrate"])
            .contains("installed functions and privileges")
    );
    assert_eq!(grants(&target), original);

    append_numbered(
        &create_user(&target, "shop", "IN ROLE countersign_business").await,
        6,
        10,
    )
    .await;
    scene.url = create_user(&target, "relay", "IN ROLE countersign_relay").await;
    assert!(!scene.run(&["preflight"]).contains("? "));
    let _relay = scene.serve();
    assert_numbered_in_order(&scene, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn completes_a_schema_only_restore() {
    let mut scene = Scene::ready().await;
    let copy = create_database(&scene.url, "copy", "").await;
    dump_and_restore(&scene.url, &copy, &["--schema-only", "--no-acl"]);
    scene.url = copy;
    assert_fails(&scene, &["preflight"], "run `countersign migrate`");
    // Deployments do not always run these two in order.
    scene.run(&["contracts", "publish"]);
    assert!(
        scene
            .run(&["migrate"])
            .contains("restored the initial rows")
    );
    scene.run(&["preflight"]);
    append_numbered(&scene.url, 1, 5).await;
    scene.run(&[
        "outbox",
        "freeze",
        "--reference",
        "CHG-1",
        "--reason",
        "test",
    ]);
    let _relay = scene.serve();
    assert_numbered_in_order(&scene, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn converges_from_partial_schemas_without_history() {
    let mut scene = Scene::ready().await;
    let (url, expected) = (scene.url.clone(), schema(&scene.url));
    for count in [1, 5, 6, 7, 9, 10, 99] {
        scene.url = create_database(&url, &count.to_string(), "").await;
        apply_files(&scene.url, count).await;
        scene.run(&["migrate"]);
        assert!(schema(&scene.url) == expected, "after {count} files");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_runs_by_a_restricted_owner_apply_each_migration_once() {
    let mut server = Server::start("postgres", &[]);
    let mut scene = scene_on(&mut server).await;
    // It owns only the schema, and may not create objects elsewhere.
    let owner = create_user(&scene.url, "deployer", "CREATEROLE").await;
    let restrict = "CREATE SCHEMA countersign AUTHORIZATION deployer; ALTER ROLE deployer SET search_path = ''; \
                    ALTER ROLE deployer SET default_transaction_isolation = serializable";
    execute(&scene.url, restrict).await;
    scene.url = owner;
    let runs = [(); 6].map(|()| {
        scene
            .command(&["migrate"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    });
    let outputs = runs.map(|run| run.wait_with_output().unwrap());
    assert!(outputs.iter().all(|output| output.status.success()));
    let printed = String::from_utf8(outputs.map(|output| output.stdout).concat()).unwrap();
    let recorded = value(&scene.url, "SELECT count(*) FROM countersign.migration").await;
    assert_eq!(
        printed.matches("applied migration").count().to_string(),
        recorded
    );
    assert_eq!(printed.matches("installed functions").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_by_another_administrator_survives_a_kill_and_an_open_transaction() {
    let scene = Scene::new().await;
    let name = &scene.topic;
    let owner = create_user(&scene.url, name, "CREATEROLE").await;
    execute(
        &scene.url,
        &format!("ALTER DATABASE {name} OWNER TO {name}"),
    )
    .await;
    apply_files(&owner, 9).await;
    // `contracts publish` needs the current schema, so the first release's functions are called directly.
    let publish = format!(
        "SELECT countersign.publish_destination('shop-events', '{name}', {}, 100000); \
         SELECT countersign.publish_contract('shop.order.placed', 1, 'shop-events', 'order', true, '7 days', \
                                             'internal', '{{}}')",
        crate::scene::PARTITIONS
    );
    execute(&owner, &publish).await;
    let mut reader = scene.connect().await;
    reader
        .execute("BEGIN; SELECT FROM countersign.outbox_waiting")
        .await
        .unwrap();

    // `migrate` queues for the lock only briefly, and then sleeps until the transaction ends.
    let blocked = "EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event IN ('relation', 'PgSleep'))";
    let start = || {
        scene
            .command(&["migrate"])
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    };
    let mut killed = start();
    wait_until(&scene.url, blocked).await;
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_until(&scene.url, &format!("NOT {blocked}")).await;
    append_numbered(&owner, 1, 2).await;
    let mut migration = start();
    wait_until(&scene.url, blocked).await;
    // Appends get through between the migration's attempts.
    append_numbered(&owner, 3, 4).await;
    reader.execute("COMMIT").await.unwrap();
    assert!(migration.wait().unwrap().success());

    let owners = "SELECT relowner::regrole FROM pg_class WHERE relnamespace = 'countersign'::regnamespace \
                  UNION SELECT proowner FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace";
    assert_eq!(
        &value(&scene.url, &format!("({owners})::regrole")).await,
        name
    );
    let _relay = scene.serve();
    assert_numbered_in_order(&scene, 4).await;
}
