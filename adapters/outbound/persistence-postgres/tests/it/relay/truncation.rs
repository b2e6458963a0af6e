//! Truncation of the queue table beside open transactions.

use super::{Worker, append, one};
use crate::test_db::{Login, run};
use sqlx::Executor as _;

/// Emptied parts are truncated, but neither under a dump nor under an open writer, and nothing is lost.
#[test]
fn truncation_does_not_block_open_transactions() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(test_db.store(Login::Relay));
        append(test_db, 100).await;
        worker.turn().await;
        // The next events go to another part.
        owner
            .execute("SELECT setval('countersign.outbox_position', (1 << 16) + 1)")
            .await
            .expect("moved");
        let size = "SELECT pg_relation_size('countersign.outbox_waiting_0')";
        for other in [
            "BEGIN; LOCK TABLE countersign.outbox_waiting_0 IN ACCESS SHARE MODE",
            "BEGIN; INSERT INTO countersign.outbox_waiting VALUES (0, 0, 1, 101)",
        ] {
            let mut session = test_db.session(Login::Owner).await;
            session.execute(other).await.expect("at work");
            worker.store.tidy().await.expect("nobody waits");
            assert!(one::<i64>(&mut owner, size).await > 0, "{other}");
            session.execute("ROLLBACK").await.expect("gone");
            let again =
                "UPDATE countersign.outbox_part SET after = '-infinity' WHERE after > now()";
            let tried = owner.execute(again).await.expect("reset");
            assert_eq!(tried.rows_affected(), 1, "{other}");
        }
        owner
            .execute("INSERT INTO countersign.outbox_waiting VALUES (0, 0, 1, 102)")
            .await
            .expect("one waits");
        worker.store.tidy().await.expect("tidied");
        assert!(one::<i64>(&mut owner, size).await > 0, "one still waits");
        owner
            .execute("DELETE FROM countersign.outbox_waiting")
            .await
            .expect("gone");
        append(test_db, 10).await;
        worker.store.tidy().await.expect("tidied");
        assert_eq!(one::<i64>(&mut owner, size).await, 0);
        assert_eq!(
            worker.turn().await.concat().len(),
            10,
            "the part in use is left alone"
        );
    });
}

/// Rows that a snapshot keeps from vacuum are in nobody's way once nothing waits, also where writers go on.
#[test]
fn an_idle_relay_passes_no_dead_rows() {
    run(async |test_db| {
        let mut snapshot = test_db.session(Login::Owner).await;
        snapshot
            .execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            .await
            .expect("held");
        let mut worker = Worker::new(test_db.store(Login::Relay));
        append(test_db, 6_000).await;
        let mut delivered = 0;
        while delivered < 6_000 {
            delivered += worker.turn().await.iter().map(Vec::len).sum::<usize>();
        }
        // The part in use is left, then truncated.
        for _ in 0..2 {
            worker.store.tidy().await.expect("tidied");
        }
        let mut owner = test_db.session(Login::Owner).await;
        let size = "SELECT sum(pg_relation_size(relid))::bigint FROM pg_partition_tree('countersign.outbox_waiting')";
        assert_eq!(one::<i64>(&mut owner, size).await, 0);
        append(test_db, 10).await;
        assert_eq!(worker.turn().await.concat().len(), 10);
    });
}

/// A writer that stays open keeps its part from being truncated. The one before it used to fill with dead rows for that.
#[test]
fn a_part_that_an_open_writer_keeps_is_passed_over() {
    run(async |test_db| {
        let mut writer = test_db.session(Login::Business).await;
        let open = "BEGIN; SELECT countersign.append('shop.order.placed', 'slow', '{}')";
        writer.execute(open).await.expect("appended");
        let mut owner = test_db.session(Login::Owner).await;
        let dead = "SELECT setval('countersign.outbox_position', 7 << 16);
                    INSERT INTO countersign.outbox_waiting
                    SELECT 7, 0, 1, nextval('countersign.outbox_position') FROM generate_series(1, 6000);
                    DELETE FROM countersign.outbox_waiting";
        owner.execute(dead).await.expect("sent");
        let mut worker = Worker::new(test_db.store(Login::Relay));
        // The last part is left, then truncated.
        for _ in 0..2 {
            worker.store.tidy().await.expect("tidied");
        }
        let size = "SELECT pg_relation_size('countersign.outbox_waiting_7')";
        assert_eq!(one::<i64>(&mut owner, size).await, 0);
        append(test_db, 1).await;
        assert_eq!(worker.turn().await.concat(), [(9 << 16) + 1]);
        writer.execute("COMMIT").await.expect("committed");
        assert_eq!(worker.turn().await.concat(), [1]);
    });
}

/// In a busy outbox something always waits. The part of a writer that stays open is left all the same.
#[test]
fn the_part_of_an_open_writer_does_not_fill_up() {
    run(async |test_db| {
        append(test_db, 6_000).await;
        let mut slow = test_db.session(Login::Business).await;
        slow.execute("BEGIN; SELECT pg_current_xact_id()")
            .await
            .expect("begun");
        let mut owner = test_db.session(Login::Owner).await;
        let others = "DO $$ BEGIN FOR n IN 1..1000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
        owner.execute(others).await.expect("committed");
        let mut parts = async || {
            test_db.store(Login::Relay).tidy().await.expect("tidied");
            append(test_db, 1).await;
            let parts = "SELECT ARRAY(SELECT count(*) FROM countersign.outbox_waiting GROUP BY part ORDER BY part)";
            one::<Vec<i64>>(&mut owner, parts).await
        };
        assert_eq!(parts().await, [6_001], "it keeps no part before it appends");
        let event = "SELECT countersign.append('shop.order.placed', 'slow', '{}')";
        slow.execute(event).await.expect("appended");
        assert_eq!(parts().await, [6_001, 1]);
    });
}
