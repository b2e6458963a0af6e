//! Maintenance removes dead rows from the queue of pending events by truncation. It must neither
//! wait for an open transaction nor lose that transaction's events.
//!
//! `outbox_waiting` has eight table partitions, and an event goes to number `position >> 16 & 7`.
//! *Rotation* advances the position sequence to another partition, so that the previous one can be
//! truncated once it has drained.

use super::{Worker, append, scalar};
use crate::test_db::{Login, run};
use application_core::jobs::ports::{MaintenanceStore as _, TruncatePolicy};
use sqlx::Executor as _;

/// Enough rows for maintenance to rotate away from their partition.
const MANY_EVENTS: u32 = 6_000;

/// An empty queue partition is truncated, unless a dump or an open writer holds a lock on it.
#[test]
fn truncation_does_not_block_open_transactions() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(test_db.store(Login::Relay));
        append(test_db, 100).await;
        worker.deliver_once().await;

        // The next events go to another partition.
        owner
            .execute("SELECT setval('countersign.outbox_position', (1 << 16) + 1)")
            .await
            .expect("moved");

        let size = "SELECT pg_relation_size('countersign.outbox_waiting_0')";
        // The lock of a dump, and the uncommitted row of a writer. The columns of such a row are
        // the table partition, the lane, the size in bytes and the position.
        for open_transaction in [
            "BEGIN; LOCK TABLE countersign.outbox_waiting_0 IN ACCESS SHARE MODE",
            "BEGIN; INSERT INTO countersign.outbox_waiting VALUES (0, 0, 1, 101)",
        ] {
            let mut session = test_db.session(Login::Owner).await;
            session.execute(open_transaction).await.expect("locked");
            worker
                .store
                .maintain(TruncatePolicy::default())
                .await
                .expect("maintenance does not block");
            assert!(scalar::<i64>(&mut owner, size).await > 0, "{open_transaction}");
            session.execute("ROLLBACK").await.expect("gone");

            // Maintenance has postponed its next attempt on the partition. Make it due again.
            let make_due =
                "UPDATE countersign.outbox_part SET after = '-infinity' WHERE after > now()";
            let postponed = owner.execute(make_due).await.expect("reset");
            assert_eq!(postponed.rows_affected(), 1, "{open_transaction}");
        }

        owner
            .execute("INSERT INTO countersign.outbox_waiting VALUES (0, 0, 1, 102)")
            .await
            .expect("queued");
        worker.store.maintain(TruncatePolicy::default()).await.expect("maintenance");
        assert!(scalar::<i64>(&mut owner, size).await > 0, "a pending event prevents truncation");

        owner.execute("DELETE FROM countersign.outbox_waiting").await.expect("gone");
        append(test_db, 10).await;
        worker.store.maintain(TruncatePolicy::default()).await.expect("maintenance");
        assert_eq!(scalar::<i64>(&mut owner, size).await, 0);
        assert_eq!(
            worker.deliver_once().await.concat().len(),
            10,
            "the current partition is not truncated"
        );
    });
}

/// Truncation removes dead rows that an old snapshot protects from vacuum, even in the current
/// partition.
#[test]
fn truncates_dead_rows_despite_an_old_snapshot() {
    run(async |test_db| {
        let mut snapshot = test_db.session(Login::Owner).await;
        snapshot.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.expect("held");
        let mut worker = Worker::new(test_db.store(Login::Relay));
        append(test_db, MANY_EVENTS).await;
        let mut delivered = 0;
        while delivered < MANY_EVENTS as usize {
            delivered += worker.deliver_once().await.iter().map(Vec::len).sum::<usize>();
        }

        // The first run moves appends to the next partition, and the second truncates this one.
        for _ in 0..2 {
            worker.store.maintain(TruncatePolicy::default()).await.expect("maintenance");
        }

        let mut owner = test_db.session(Login::Owner).await;
        let size = "SELECT sum(pg_relation_size(relid))::bigint FROM pg_partition_tree('countersign.outbox_waiting')";
        assert_eq!(scalar::<i64>(&mut owner, size).await, 0);

        append(test_db, 10).await;
        assert_eq!(worker.deliver_once().await.concat().len(), 10);
    });
}

/// An open writer prevents its partition's truncation.
/// Rotation skips it, or the previous one would fill with dead rows.
#[test]
fn rotation_skips_the_partition_of_an_open_writer() {
    run(async |test_db| {
        let mut writer = test_db.session(Login::Business).await;
        let open = "BEGIN; SELECT countersign.append('shop.order.placed', 'slow', '{}')";
        writer.execute(open).await.expect("appended");

        let mut owner = test_db.session(Login::Owner).await;
        // The open writer has position 1, in partition 0. Fill partition 7, the one before it in
        // the rotation, with dead rows.
        let leave_dead_rows = "SELECT setval('countersign.outbox_position', 7 << 16);
                    INSERT INTO countersign.outbox_waiting
                    SELECT 7, 0, 1, nextval('countersign.outbox_position') FROM generate_series(1, 6000);
                    DELETE FROM countersign.outbox_waiting";
        owner.execute(leave_dead_rows).await.expect("sent");
        let mut worker = Worker::new(test_db.store(Login::Relay));

        // The first run moves appends off the last partition, and the second truncates it.
        for _ in 0..2 {
            worker.store.maintain(TruncatePolicy::default()).await.expect("maintenance");
        }

        let size = "SELECT pg_relation_size('countersign.outbox_waiting_7')";
        assert_eq!(scalar::<i64>(&mut owner, size).await, 0);

        // Positions from `8 << 16` would go to the writer's partition 0, so they were skipped.
        append(test_db, 1).await;
        assert_eq!(worker.deliver_once().await.concat(), [(9 << 16) + 1]);

        writer.execute("COMMIT").await.expect("committed");
        assert_eq!(worker.deliver_once().await.concat(), [1]);
    });
}

/// Appends move off an open writer's partition even if events are pending, as they always are in a
/// busy outbox.
#[test]
fn rotation_leaves_the_partition_of_an_open_writer() {
    run(async |test_db| {
        append(test_db, MANY_EVENTS).await;
        let mut slow = test_db.session(Login::Business).await;
        slow.execute("BEGIN; SELECT pg_current_xact_id()").await.expect("begun");
        let mut owner = test_db.session(Login::Owner).await;
        // A thousand later transactions make the open one old.
        let others = "DO $$ BEGIN FOR n IN 1..1000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
        owner.execute(others).await.expect("committed");

        // Runs maintenance, appends one event, and counts the pending events of each partition.
        let mut maintain_and_append = async || {
            test_db
                .store(Login::Relay)
                .maintain(TruncatePolicy::default())
                .await
                .expect("maintenance");
            append(test_db, 1).await;
            let parts = "SELECT ARRAY(SELECT count(*) FROM countersign.outbox_waiting GROUP BY part ORDER BY part)";
            scalar::<Vec<i64>>(&mut owner, parts).await
        };
        assert_eq!(
            maintain_and_append().await,
            [6_001],
            "a transaction that has not appended causes no rotation"
        );

        let event = "SELECT countersign.append('shop.order.placed', 'slow', '{}')";
        slow.execute(event).await.expect("appended");
        // This time, the new event goes to another partition.
        assert_eq!(maintain_and_append().await, [6_001, 1]);
    });
}
