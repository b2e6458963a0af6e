//! `migrate --only receipts`, and the full migration that may follow it.

use super::migrate::apply_files;
use super::{
    assert_fails, create_database, create_user, dump_and_restore, execute, scene_on, value,
};
use crate::scene::Scene;
use crate::server::Server;
use sqlx::Executor as _;

const INSTALL: [&str; 3] = ["migrate", "--only", "receipts"];
const RECEIVE: &str = "countersign.receive('billing', 'e-1', 'body')";
const TABLES: &str = "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'countersign'";

/// Migration 10 sets a TOAST option on all tables that exist by then, and so on receipts that were installed first.
fn schema(url: &str) -> Vec<String> {
    let mut lines = super::migrate::schema(url);
    for line in &mut lines {
        *line = line.replace(", toast.vacuum_truncate=off", "");
    }
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_migration_keeps_the_receipts_and_gives_the_usual_schema() {
    let mut scene = Scene::migrated().await;
    let (url, expected) = (scene.url.clone(), schema(&scene.url));
    let script = scene.run(&["migrate", "--sql", "--only", "receipts"]);
    assert!(script.lines().count() < 300 && !script.contains("${"));
    for tool in ["command", "script"] {
        scene.url = create_database(&url, tool, "").await;
        execute(&scene.url, &script).await;
        let service = create_user(
            &scene.url,
            &format!("{}_{tool}", scene.topic),
            "IN ROLE countersign_consumer",
        )
        .await;
        assert_eq!(value(&service, RECEIVE).await, "true");
        assert_eq!(
            value(&service, "countersign.purge_receipts('billing')").await,
            "0"
        );
        let may_reset =
            "has_function_privilege('countersign.prepare_test_database(json)', 'EXECUTE')";
        assert_eq!(value(&service, may_reset).await, "false");
        scene.run(&INSTALL);
        assert_eq!(
            value(&scene.url, TABLES).await,
            "inbox_receipt inbox_receipt_horizon migration"
        );
        match tool {
            "command" => drop(scene.run(&["migrate"])),
            _ => execute(&scene.url, &scene.run(&["migrate", "--sql"])).await,
        }
        scene.run(&INSTALL);
        assert!(schema(&scene.url) == expected, "{tool}");
        assert!(
            scene
                .run(&["migrate"])
                .starts_with("Schema `countersign` is up to date")
        );
        assert_eq!(value(&service, RECEIVE).await, "false");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_release_refuses_the_schema_and_an_old_outbox_is_not_mixed_with_it() {
    let mut scene = Scene::new().await;
    scene.run(&INSTALL);
    let released =
        include_str!("../../../../adapters/outbound/persistence-postgres/packaged/0057.sql");
    let error = scene
        .connect()
        .await
        .execute(released)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("0001_outbox was applied with different content"),
        "{error}"
    );

    execute(
        &scene.url,
        "UPDATE countersign.migration SET checksum = 'receipts 999'",
    )
    .await;
    scene.run(&INSTALL);
    assert_fails(&scene, &["migrate"], "different content");

    scene.url = create_database(&scene.url, "old", "").await;
    apply_files(&scene.url, 2).await;
    assert_fails(&scene, &INSTALL, "without --only");
    assert_fails(
        &scene,
        &["migrate", "--only", "receipts", "--sql", "flyway-java"],
        "use --sql flyway",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn works_without_roles_after_a_restore_and_under_another_administrator() {
    let mut server = Server::start("postgres", &[]);
    let mut scene = scene_on(&mut server).await;
    let administrator = scene.url.clone();
    scene.url = create_user(&administrator, "billing", "").await;
    execute(
        &administrator,
        "CREATE SCHEMA countersign AUTHORIZATION billing",
    )
    .await;
    assert!(scene.run(&INSTALL).contains("must connect as this user"));
    assert_eq!(value(&scene.url, RECEIVE).await, "true");

    scene.url = create_database(&administrator, "copy", "").await;
    dump_and_restore(&administrator, &scene.url, &["--schema-only", "--no-acl"]);
    assert!(scene.run(&INSTALL).contains("GRANT countersign_consumer"));
    let roles = "SELECT rolname FROM pg_roles WHERE rolname LIKE 'countersign%'";
    assert_eq!(value(&scene.url, roles).await, "countersign_consumer");
    let service = create_user(&scene.url, "service", "IN ROLE countersign_consumer").await;
    assert_eq!(value(&service, RECEIVE).await, "true");

    scene.run(&["migrate"]);
    let owners = "SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'countersign'";
    assert_eq!(value(&scene.url, owners).await, "billing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_warns_of_a_retention_below_31_days() {
    let scene = Scene::new().await;
    scene.run(&INSTALL);
    for (days, warns) in [(30, true), (31, false)] {
        let purge = format!("SELECT countersign.purge_receipts('billing', '{days} days')");
        let output = std::process::Command::new("psql")
            .args([&scene.url, "-Xc", &purge])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stderr.starts_with(b"WARNING"), warns, "{days}");
    }
}
