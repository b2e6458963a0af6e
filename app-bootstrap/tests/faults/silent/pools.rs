//! Checks that an outage has not cost a database pool any of its connections. The pool is measured
//! from outside: with its tables locked, each usable connection ends up waiting.

use super::scenario::RECOVERY_LIMIT;
use super::site::Site;
use crate::pass;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _};
use std::time::{Duration, Instant};

const WAITING: &str =
    "pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'";

/// Locks a schema's tables, and calls `load` until `size` sessions wait for them at once.
pub(super) async fn assert_size(
    site: &Site,
    schema: &str,
    size: usize,
    mut load: impl AsyncFnMut(),
) {
    // Waiting for a lock could deadlock, so a table that is in use is left for the next round.
    let lock_free_tables = format!(
        "DO $$ DECLARE one regclass; BEGIN
             FOR one IN SELECT oid FROM pg_class
                         WHERE relnamespace = '{schema}'::regnamespace AND relkind IN ('r', 'p') LOOP
                 BEGIN
                     EXECUTE format('LOCK %s NOWAIT', one);
                 EXCEPTION WHEN lock_not_available THEN NULL;
                 END;
             END LOOP;
         END $$"
    );

    let mut session = site.app.connect().await;
    session.execute("BEGIN").await.unwrap();

    let start = Instant::now();
    let mut most = 0;
    while most < size && start.elapsed() < RECOVERY_LIMIT {
        session.execute(AssertSqlSafe(lock_free_tables.as_str())).await.unwrap();
        load().await;
        pass(Duration::from_millis(500)).await;
        most = most.max(site.count(WAITING).await);
    }

    session.close().await.unwrap();
    assert!(most >= size, "{}: only {most} of {size} connections reach schema {schema}", site.case);
}
