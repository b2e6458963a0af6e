//! Migration 81 makes the table of aggregate locks logged, so it joins each publication of all
//! tables or of our schema.

/// Returns a database to its state before the migration.
pub(super) const UNDO_MIGRATION: &str = "ALTER TABLE countersign.outbox_aggregate_lock SET UNLOGGED; \
                                         DELETE FROM countersign.migration WHERE version = 81";
pub(super) const PUBLISHED: &str =
    "SELECT count(*) FROM pg_publication_tables WHERE tablename = 'outbox_aggregate_lock'";

/// Slow tests, which run before a release.
mod release_tier {
    use super::{PUBLISHED, UNDO_MIGRATION};
    use crate::postgres::{
        app_on, append_numbered, create_database, dump_and_restore, execute, value, wait_until,
    };
    use crate::server::Server;

    /// The changelog's step for a subscriber.
    const STEP: &str = "CREATE TABLE IF NOT EXISTS countersign.outbox_aggregate_lock (id bigint PRIMARY KEY); \
                    ALTER TABLE countersign.outbox_aggregate_lock SET LOGGED";

    /// The first subscriber has the step before `migrate`. The second lacks the table, stops at the
    /// first append, and continues after the step.
    #[tokio::test(flavor = "multi_thread")]
    async fn logical_subscribers_follow_the_migration_after_the_changelogs_step() {
        let changelog = std::fs::read_to_string(testkit::root().join("CHANGELOG.md")).unwrap();
        let mut server = Server::start("postgres", &["--wal_retrieve_retry_interval=100"]);
        let app = app_on(&mut server).await;
        let source = &app.url;
        app.prepare();
        execute(source, UNDO_MIGRATION).await;
        append_numbered(source, 1, 1).await;

        let mut targets = Vec::new();
        for (name, tables) in [("early", "ALL TABLES"), ("late", "TABLES IN SCHEMA countersign")] {
            let target = create_database(source, name, "").await;
            dump_and_restore(source, &target, &["--schema-only", "--no-acl", "--no-publications"]);
            execute(source, &format!("CREATE PUBLICATION {name} FOR {tables}")).await;

            // A subscription cannot create its own slot on the same server.
            value(source, &format!("pg_create_logical_replication_slot('{name}', 'pgoutput')"))
                .await;
            let subscribe = format!(
                "CREATE SUBSCRIPTION {name} CONNECTION '{source}' PUBLICATION {name} \
             WITH (create_slot = false, copy_data = false)"
            );
            execute(&target, &subscribe).await;
            targets.push(target);
        }
        let [early, late] = &targets[..] else { unreachable!() };
        execute(early, STEP).await;
        execute(late, "DROP TABLE countersign.outbox_aggregate_lock").await;

        app.run(&["migrate"]);
        assert_eq!(value(source, PUBLISHED).await, "2");
        app.run(&["preflight"]);
        app.append(0..3).await;

        let has_events = "SELECT count(*) = 3 FROM countersign.outbox_event";
        wait_until(early, has_events).await;
        let has_failed =
            "SELECT apply_error_count > 0 FROM pg_stat_subscription_stats WHERE subname = 'late'";
        wait_until(late, has_failed).await;
        execute(late, STEP).await;
        wait_until(late, has_events).await;

        // A subscriber that adds the table to its subscription follows its inserts and deletions.
        execute(early, "ALTER SUBSCRIPTION early REFRESH PUBLICATION").await;
        let locks = "SELECT count(*) FROM countersign.outbox_aggregate_lock";
        app.append(0..5).await;
        wait_until(early, &format!("({locks}) = 5")).await;
        execute(source, "DELETE FROM countersign.outbox_aggregate_lock").await;
        wait_until(early, &format!("({locks}) = 0")).await;

        assert!(STEP.split("; ").all(|statement| changelog.contains(statement)));
    }
}
