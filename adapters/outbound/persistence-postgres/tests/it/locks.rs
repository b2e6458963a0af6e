//! Maintenance truncates an emptied partition of the queue table without blocking a parallel
//! `pg_dump`, and even under constant short reads. A migration waits only for the sessions that
//! lock a table that it changes.

use crate::test_db::{Login, TestDatabase, run};
use sqlx::{Executor as _, PgConnection};
use std::time::Duration;
use testkit::wait::eventually;

/// Leaves a dead row in partition 3 of the queue table, which receives no appends here. The row's
/// position, `3 << 16`, is one that belongs to that partition. Returns the owner's session.
async fn drain_partition(test_db: &TestDatabase) -> PgConnection {
    let mut owner = test_db.session(Login::Owner).await;
    let drain = "INSERT INTO countersign.outbox_waiting (part, lane, bytes, position) VALUES (3, 1, 1, 3 << 16); \
                 DELETE FROM countersign.outbox_waiting";
    owner.execute(drain).await.expect("drained");
    owner
}

/// Runs maintenance without its backoff, and returns whether that partition is truncated.
async fn maintain(owner: &mut PgConnection) -> bool {
    let maintain =
        "UPDATE countersign.outbox_part SET after = '-infinity'; SELECT countersign.maintain(true)";
    owner.execute(maintain).await.expect("maintained");
    let is_empty =
        sqlx::query_scalar("SELECT pg_relation_size('countersign.outbox_waiting_3') = 0");
    is_empty.fetch_one(owner).await.expect("a size")
}

/// Never returns, and panics if the statement fails.
async fn repeat(test_db: &TestDatabase, sql: &'static str) {
    let mut session = test_db.session(Login::Owner).await;
    loop {
        session.execute(sql).await.expect(sql);
    }
}

/// A parallel `pg_dump` locks the tables in its leader, and again with NOWAIT in its workers. A
/// TRUNCATE that queued behind the leader would make a worker fail.
#[test]
fn truncation_does_not_queue_between_a_dump_and_its_workers() {
    run(async |test_db| {
        let owner = &mut drain_partition(test_db).await;
        let mut leader = test_db.session(Login::Owner).await;
        let lock = "BEGIN; LOCK countersign.outbox_waiting IN ACCESS SHARE MODE";
        leader.execute(lock).await.expect("locked");

        let worker = "BEGIN; LOCK countersign.outbox_waiting_3 IN ACCESS SHARE MODE NOWAIT; COMMIT";
        let rounds = async {
            for _ in 0..20 {
                assert!(!maintain(owner).await);
            }
        };
        tokio::select! {
            () = repeat(test_db, worker) => {}
            () = rounds => {}
        }

        leader.execute("COMMIT").await.expect("committed");
        eventually("the truncation", async || maintain(owner).await.then_some(())).await;
    });
}

#[test]
fn truncates_a_partition_that_short_readers_never_leave() {
    run(async |test_db| {
        let owner = &mut drain_partition(test_db).await;
        let reader = || {
            repeat(
                test_db,
                "SELECT count(*), pg_sleep(0.003 + random() * 0.004) FROM countersign.outbox_waiting",
            )
        };

        // Maintenance runs only at moments when all four readers are inside their statements.
        let all_readers_active = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep' HAVING count(*) = 4";
        let truncated = eventually("the truncation", async || {
            owner.fetch_optional(all_readers_active).await.expect("a database response")?;
            maintain(owner).await.then_some(())
        });
        tokio::select! {
            _ = async { tokio::join!(reader(), reader(), reader(), reader()) } => {}
            () = truncated => {}
        }
    });
}

#[test]
fn a_migration_waits_only_for_the_transactions_that_block_it() {
    run(async |test_db| {
        let (mut reader, mut blocker) =
            (test_db.session(Login::Owner).await, test_db.session(Login::Owner).await);
        // Migration 43 then runs again. It alters `outbox_adoption`, but not `outbox_audit`.
        let outdate = "DELETE FROM countersign.migration WHERE version = 43";
        reader.execute(outdate).await.expect("deleted");

        let read = "SET application_name = reader; BEGIN; SELECT FROM countersign.outbox_audit";
        reader.execute(read).await.expect("read");
        let block =
            "SET application_name = blocker; BEGIN; SELECT FROM countersign.outbox_adoption";
        blocker.execute(block).await.expect("read");

        let store = test_db.store(Login::Owner);
        let (send, mut reports) = tokio::sync::mpsc::unbounded_channel();
        let migrate = store.migrate_schema(move |line| drop(send.send(line.to_string())));
        let unblock = async {
            let report = reports.recv().await.expect("a report");
            assert!(report.contains("'blocker'") && !report.contains("'reader'"), "{report}");
            blocker.execute("COMMIT").await.expect("committed");
        };
        let (migrated, ()) =
            tokio::join!(tokio::time::timeout(Duration::from_secs(50), migrate), unblock);
        migrated.expect("in time").expect("migrated");
    });
}
