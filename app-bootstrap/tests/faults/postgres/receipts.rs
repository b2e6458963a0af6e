//! `migrate --only receipts` installs only the tables with which a webhook receiver deduplicates
//! events: `countersign.receive` stores a receipt, and returns true the first time that it sees an
//! event. A later full migration must keep the receipts and give the usual schema.

use super::migrate::apply_files;
use super::{app_on, assert_fails, create_database, create_user, dump_and_restore, execute, value};
use crate::app::TestApp;
use crate::server::Server;
use sqlx::Executor as _;
use sqlx::{Connection as _, PgConnection};

const INSTALL_RECEIPTS: [&str; 3] = ["migrate", "--only", "receipts"];
const RECEIVE: &str = "SELECT countersign.receive('billing', 'e-1', 'body')::text";
const TABLES: &str = "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_tables WHERE schemaname = 'countersign'";

/// The sorted lines of a schema dump, without one TOAST option. Migration 10 sets it on all tables
/// that exist by then, and so on the receipt tables only if they were installed first.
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
    let mut app = TestApp::migrated().await;
    let (url, expected) = (app.url.clone(), schema(&app.url));
    let script = app.run(&["migrate", "--sql", "--only", "receipts"]);
    // The script stays short, and has no `${`, which Flyway would take for a placeholder.
    assert!(script.lines().count() < 380 && !script.contains("${"));

    // The later full migration runs either as the command or as its SQL script.
    for tool in ["command", "script"] {
        app.url = create_database(&url, tool, "").await;
        execute(&app.url, &script).await;
        let service =
            create_user(&app.url, &format!("{}_{tool}", app.topic), "IN ROLE countersign_consumer")
                .await;

        // A consumer's user can receive and purge, but cannot empty the database.
        assert_eq!(receive(&service).await, "true");
        assert_eq!(value(&service, "countersign.purge_receipts('billing')").await, "0");

        let may_reset =
            "has_function_privilege('countersign.prepare_test_database(json)', 'EXECUTE')";
        assert_eq!(value(&service, may_reset).await, "false");

        app.run(&INSTALL_RECEIPTS);
        assert_eq!(value(&app.url, TABLES).await, "inbox_receipt inbox_receipt_horizon migration");
        match tool {
            "command" => drop(app.run(&["migrate"])),
            _ => execute(&app.url, &app.run(&["migrate", "--sql"])).await,
        }

        // Installing the receipts again changes nothing, and the first receipt is still there.
        app.run(&INSTALL_RECEIPTS);
        assert!(schema(&app.url) == expected, "{tool}");
        assert!(app.run(&["migrate"]).starts_with("Schema `countersign` is up to date"));
        assert_eq!(receive(&service).await, "false");
    }
}

/// A release that does not know the receipts' revision must refuse a full migration, which it does
/// because the recorded checksum differs. Conversely, a database with an old outbox needs a full
/// migration instead of `--only receipts`.
#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_release_refuses_the_schema_and_an_old_outbox_is_not_mixed_with_it() {
    let mut app = TestApp::new().await;
    app.run(&INSTALL_RECEIPTS);

    // As if a later release had installed the receipts.
    execute(&app.url, "UPDATE countersign.migration SET checksum = 'receipts 999'").await;
    app.run(&INSTALL_RECEIPTS);
    assert_fails(&app, &["migrate"], "different content");
    let script = sqlx::AssertSqlSafe(outbound_persistence_postgres::migration_script());
    let error = app.connect().await.execute(script).await.unwrap_err().to_string();
    assert!(error.contains("0001_outbox was applied with different content"), "{error}");

    app.url = create_database(&app.url, "old", "").await;
    let migration_files = 2;
    apply_files(&app.url, migration_files).await;
    assert_fails(&app, &INSTALL_RECEIPTS, "without --only");
    assert_fails(
        &app,
        &["migrate", "--only", "receipts", "--sql", "flyway-java"],
        "use --sql flyway",
    );
}

/// An owner who cannot create roles can install the receipts for its own use. After a restore, an
/// administrator's run creates only the consumer role, and all tables still belong to the schema's
/// owner.
#[tokio::test(flavor = "multi_thread")]
async fn works_without_roles_after_a_restore_and_under_another_administrator() {
    let mut server = Server::start("postgres", &[]);
    let mut app = app_on(&mut server).await;
    let administrator = app.url.clone();
    app.url = create_user(&administrator, "billing", "").await;
    execute(&administrator, "CREATE SCHEMA countersign AUTHORIZATION billing").await;
    assert!(app.run(&INSTALL_RECEIPTS).contains("must connect as this user"));
    assert_eq!(receive(&app.url).await, "true");

    app.url = create_database(&administrator, "copy", "").await;
    dump_and_restore(&administrator, &app.url, &["--schema-only", "--no-acl"]);
    assert!(app.run(&INSTALL_RECEIPTS).contains("GRANT countersign_consumer"));

    let roles = "SELECT rolname FROM pg_roles WHERE rolname LIKE 'countersign%'";
    assert_eq!(value(&app.url, roles).await, "countersign_consumer");
    let service = create_user(&app.url, "service", "IN ROLE countersign_consumer").await;
    assert_eq!(receive(&service).await, "true");

    app.run(&["migrate"]);
    let owners = "SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'countersign'";
    assert_eq!(value(&app.url, owners).await, "billing");
}

/// The schema starts as release 0.2.0 left it, without the receipts' retention.
#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_schema_keeps_receipts_for_their_retention_and_warns_of_a_shorter_one() {
    let app = TestApp::new().await;
    app.run(&INSTALL_RECEIPTS);
    let earlier = "ALTER TABLE countersign.inbox_receipt DROP retention;
                   UPDATE countersign.migration SET checksum = 'receipts 3';
                   INSERT INTO countersign.inbox_receipt VALUES ('billing', '', 'e-1', sha256('body'), now() - interval '75 days')";
    execute(&app.url, earlier).await;
    app.run(&INSTALL_RECEIPTS);

    let newer =
        "BEGIN; SELECT countersign.receive('billing', 'e-2', '', retention => '90 days'); COMMIT";
    execute(&app.url, newer).await;
    for (days, warns) in [(60, true), (90, false)] {
        let purge = format!("SELECT countersign.purge_receipts('billing', '{days} days')");
        let output =
            std::process::Command::new("psql").args([&app.url, "-Xc", &purge]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stderr.starts_with(b"WARNING"), warns, "{days}");
    }
    assert_eq!(receive(&app.url).await, "false");
}

/// `prepare_test_database` empties a database for an application's tests. It refuses one that is in
/// use and not marked as a test database. A service that only receives has no relay, so nothing but
/// its receipts shows that it is in use.
#[tokio::test(flavor = "multi_thread")]
async fn the_test_helper_empties_only_a_database_that_it_has_marked() {
    const PREPARE: &str = "SELECT countersign.prepare_test_database('{}')";
    let mut app = TestApp::migrated().await;
    let server = app.url.clone();

    for (kind, install) in [("full", &["migrate"][..]), ("receipts", &INSTALL_RECEIPTS)] {
        app.url = create_database(&server, &format!("{kind}_in_use"), "").await;
        app.run(install);
        assert_eq!(receive(&app.url).await, "true");

        let error = sqlx::query(PREPARE).execute(&mut app.connect().await).await.unwrap_err();
        let message = error.as_database_error().unwrap().message();
        assert_eq!(receive(&app.url).await, "false", "{kind}: the receipt is kept");

        // The error has the statement that marks the database. The helper then empties it.
        let (_, mark) = message.split_once("mark it with: ").expect(message);
        execute(&app.url, mark).await;
        execute(&app.url, PREPARE).await;
        assert_eq!(receive(&app.url).await, "true", "{kind}: the receipt is deleted");

        app.url = create_database(&server, &format!("{kind}_empty"), "").await;
        app.run(install);
        for _ in 0..2 {
            execute(&app.url, PREPARE).await;
            assert_eq!(receive(&app.url).await, "true", "{kind}: the first use marks it");
        }
    }
}

/// Receives the event in a transaction, and returns whether it was new, as `true` or `false`.
async fn receive(url: &str) -> String {
    let mut connection = PgConnection::connect(url).await.unwrap();
    let mut tx = connection.begin().await.unwrap();
    let is_new = sqlx::query_scalar(RECEIVE).fetch_one(&mut *tx).await.unwrap();
    tx.commit().await.unwrap();
    is_new
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_does_not_commit_alone_without_an_outbox_either() {
    let app = TestApp::new().await;
    app.run(&INSTALL_RECEIPTS);

    let error = sqlx::query(RECEIVE).execute(&mut app.connect().await).await.unwrap_err();
    assert!(error.to_string().contains("outside a transaction"), "{error}");
    assert_eq!(receive(&app.url).await, "true");
}
