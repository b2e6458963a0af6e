//! A relay keeps working on the schema of a later release, which rolling upgrades and downgrades
//! need.
//!
//! `app.append(0..5)` appends one event to each of the aggregates `order-0` to `order-4`.
//! `app.records(n)` waits until the topic has `n` records.

use crate::EXIT_UNHEALTHY;
use crate::app::TestApp;
use sqlx::{AssertSqlSafe, PgConnection};

/// Schema changes that a later release might make. Each runs in its own transaction.
const LATER_CHANGES: [&str; 4] = [
    "DO $$ DECLARE one regclass; BEGIN
        FOR one IN SELECT oid FROM pg_class \
        WHERE relnamespace = 'countersign'::regnamespace AND relkind IN ('r', 'p')
               AND NOT relispartition LOOP
            EXECUTE format('ALTER TABLE %s ADD COLUMN added_later text', one);
            COMMIT;
        END LOOP;
    END $$",
    "CREATE TABLE countersign.later (id bigint PRIMARY KEY)",
    "CREATE FUNCTION countersign.later() RETURNS integer LANGUAGE sql AS 'SELECT 1'",
    "INSERT INTO countersign.migration (version, description, success, checksum, \
     execution_time)
     VALUES (1000, 'later', true, '', 0)",
];

/// A fingerprint that changes with any DDL on tables, functions or their privileges.
async fn schema_fingerprint(owner: &mut PgConnection) -> String {
    let all = "SELECT string_agg(format('%s %s', name, version), ', ' ORDER BY name, version) FROM (
                   SELECT relname AS name, xmin::text AS version FROM pg_class
                    WHERE relnamespace = 'countersign'::regnamespace
                   UNION ALL
                   SELECT proname, xmin::text FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace
               ) AS part";
    sqlx::query_scalar(all).fetch_one(owner).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_keeps_working_on_a_newer_schema() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    app.append(0..10).await;
    app.records(10).await;
    let mut owner = app.connect().await;

    // Migrating again changes nothing.
    let before = schema_fingerprint(&mut owner).await;
    app.run(&["migrate"]);
    assert_eq!(schema_fingerprint(&mut owner).await, before);

    for change in LATER_CHANGES {
        let change = sqlx::raw_sql(AssertSqlSafe(change));
        change.execute(&mut owner).await.unwrap();
    }

    app.append(10..30).await;
    app.records(30).await;
    assert_eq!(relay.warnings(), "");
    assert_eq!(relay.stop().await, Some(0));

    // A downgrade runs the earlier release's `migrate` and `contracts publish`.
    let migrated = schema_fingerprint(&mut owner).await;
    app.run(&["migrate"]);
    assert_eq!(schema_fingerprint(&mut owner).await, migrated);

    app.run(&["contracts", "publish"]);
    // A relay does not need the contract files.
    std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
    app.run(&["preflight"]);
    let relay = app.serve();
    app.append(30..40).await;
    app.records(40).await;
    assert_eq!(relay.stop().await, Some(0));

    // An older schema is not supported, and preflight reports it.
    let earlier = sqlx::raw_sql("DELETE FROM countersign.migration WHERE version > 1");
    earlier.execute(&mut owner).await.unwrap();
    let output = app.output(&["preflight"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_UNHEALTHY), "{text}");
    assert!(text.contains("run `countersign migrate`"), "{text}");
}
