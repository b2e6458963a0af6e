//! Releases beside each other: a relay of the earlier one on the schema of the later one.

use crate::app::TestApp;
use sqlx::{AssertSqlSafe, PgConnection};

/// What a later release may bring, each in a transaction of its own.
const LATER: [&str; 4] = [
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

/// Changes with everything that is done to tables, functions and their rights.
async fn schema(owner: &mut PgConnection) -> String {
    let all = "SELECT string_agg(format('%s %s', name, version), ', ' ORDER BY name, version) FROM (
                   SELECT relname AS name, xmin::text AS version FROM pg_class
                    WHERE relnamespace = 'countersign'::regnamespace
                   UNION ALL
                   SELECT proname, xmin::text FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace
               ) AS part";
    sqlx::query_scalar(all).fetch_one(owner).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_release_goes_on_beside_a_migrated_schema() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    app.append(0..10).await;
    app.records(10).await;
    let mut owner = app.connect().await;

    // The same release again changes nothing.
    let before = schema(&mut owner).await;
    app.run(&["migrate"]);
    assert_eq!(schema(&mut owner).await, before);

    for change in LATER {
        let change = sqlx::raw_sql(AssertSqlSafe(change));
        change.execute(&mut owner).await.unwrap();
    }
    app.append(10..30).await;
    app.records(30).await;
    assert_eq!(relay.complaints(), "");
    assert_eq!(relay.stop().await, Some(0));

    // Whoever goes back begins with the earlier release's commands.
    let migrated = schema(&mut owner).await;
    app.run(&["migrate"]);
    assert_eq!(schema(&mut owner).await, migrated);
    app.run(&["contracts", "publish"]);
    // Whoever only relays has no contracts' files.
    std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
    app.run(&["preflight"]);
    let relay = app.serve();
    app.append(30..40).await;
    app.records(40).await;
    assert_eq!(relay.stop().await, Some(0));

    // The other way round nothing is promised, and preflight says so.
    let earlier = sqlx::raw_sql("DELETE FROM countersign.migration WHERE version > 1");
    earlier.execute(&mut owner).await.unwrap();
    let said = app.output(&["preflight"]);
    let text = String::from_utf8(said.stdout).unwrap();
    assert_eq!(said.status.code(), Some(7), "{text}");
    assert!(text.contains("run `countersign migrate`"), "{text}");
}
