//! `countersign.resend` queues delivered events again, and `rebind` moves pending ones to the
//! current lanes after partitions were added. Neither updates `outbox_event`, and retention must
//! not delete an event that is queued again.
//!
//! The queue is `outbox_waiting`. A change of the partition count creates new lanes, with a new
//! `binding_revision`.

use crate::relay::{Worker, append, scalar};
use crate::test_db::{Login, TestDatabase, destinations, run};
use application_core::operator::ports::Retention;
use domain_core::identity::TenantMode;
use sqlx::{Executor as _, Row as _};
use std::time::Duration;

const RESEND_ALL: &str =
    "SELECT countersign.resend(ARRAY(SELECT position FROM countersign.outbox_event))";

/// Runs retention with a period of zero, and returns the number of deleted events.
async fn remove_resolved(test_db: &TestDatabase) -> u64 {
    let retention = Retention { older_than: Duration::ZERO, limit: 100 };
    conformance::suite::remove_old(&test_db.store(Login::Relay), &retention)
        .await
        .expect("retention runs")
}

/// Appends and delivers this many events, and returns the worker that has leased the lanes.
async fn deliver(test_db: &TestDatabase, events: u32) -> Worker {
    let mut worker = Worker::new(test_db.store(Login::Relay));
    append(test_db, events).await;
    assert_eq!(worker.deliver_once().await.concat().len(), events as usize);
    worker
}

#[test]
fn rebind_moves_the_newest_events_without_rescanning_a_queue_that_was_vacuumed_empty() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        deliver(test_db, 10).await;
        owner.execute("VACUUM ANALYZE").await.expect("vacuumed");
        append(test_db, 2_000).await;
        let mut bindings = destinations(TenantMode::Optional);
        for destination in &mut bindings {
            destination.partitions += 1;
        }

        let store = test_db.store(Login::Operator);
        store.publish(&bindings, &[], Duration::from_secs(30)).await.expect("rebound");

        // Move 100 events. The settings force nested loops over index scans, where a rescan of the
        // queue for each event would read far more than the 5,000 rows that are allowed below.
        let rebind = "BEGIN; SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;
                      SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; SET LOCAL enable_material = off;
                      SELECT countersign.rebind(destination, 100) FROM countersign.outbox_destination";
        owner.execute(rebind).await.expect("moved");
        let read = "SELECT sum(idx_tup_fetch + seq_tup_read)::bigint FROM pg_stat_xact_user_tables WHERE relname LIKE 'outbox_waiting%'";
        let read: i64 = scalar(&mut owner, read).await;
        assert!((100..5_000).contains(&read), "{read} rows were read");

        // For each pending event, oldest first: whether it is in a current lane.
        let moved = "SELECT array_agg(l.binding_revision = d.binding_revision ORDER BY w.position) FROM countersign.outbox_waiting w
                       JOIN countersign.outbox_lane l USING (lane) JOIN countersign.outbox_destination d USING (destination)";
        let moved: Vec<bool> = scalar(&mut owner, moved).await;
        assert_eq!(moved, [vec![false; 1_900], vec![true; 100]].concat());
    });
}

#[test]
fn resend_and_rebind_change_lanes_without_updating_events() {
    run(async |test_db| {
        let mut worker = deliver(test_db, 20).await;
        let forbid = "CREATE TRIGGER immutable BEFORE UPDATE ON countersign.outbox_event \
                      EXECUTE FUNCTION countersign.refuse_change()";
        test_db.session(Login::Owner).await.execute(forbid).await.expect("a trigger");

        let mut bindings = destinations(TenantMode::Optional);
        let mut add_partition = async || {
            bindings.iter_mut().for_each(|destination| destination.partitions += 1);
            test_db
                .store(Login::Operator)
                .publish(&bindings, &[], Duration::from_secs(30))
                .await
                .expect("rebound");
        };
        let mut operator = test_db.session(Login::Operator).await;
        let mut count =
            async |sql: &'static str| operator.fetch_one(sql).await.expect(sql).get::<i64, _>(0);

        add_partition().await;
        assert_eq!(count(RESEND_ALL).await, 20);
        assert_eq!(count(RESEND_ALL).await, 0, "they are pending already");

        add_partition().await;
        assert_eq!(count("SELECT sum(countersign.rebind(destination, 100))::bigint FROM countersign.outbox_destination").await, 20);
        // A resent event is pending as its second delivery, and is kept until that is done.
        assert_eq!(count("SELECT count(*) FROM countersign.outbox_status WHERE state = 'READY' AND delivery_generation = 2").await, 20);
        assert_eq!(remove_resolved(test_db).await, 0);
        assert_eq!(worker.deliver_once().await.concat().len(), 20);
        assert_eq!(remove_resolved(test_db).await, 20);
    });
}

#[test]
fn retention_yields_to_a_concurrent_resend() {
    run(async |test_db| {
        let mut worker = deliver(test_db, 3).await;
        let mut operator = test_db.session(Login::Operator).await;
        // A resend records where it has queued each event. The first one inserts those rows and the
        // second updates them, and retention must wait for either.
        for _ in 0..2 {
            operator.execute("BEGIN").await.expect("begun");
            operator.execute(RESEND_ALL).await.expect("queued");
            let commit = async {
                test_db.await_lock_wait().await;
                operator.execute("COMMIT").await.expect("committed");
            };
            let (removed, ()) = tokio::join!(remove_resolved(test_db), commit);
            assert_eq!(removed, 0);
            assert_eq!(worker.deliver_once().await.concat().len(), 3);
        }
    });
}

#[test]
fn retention_keeps_events_pending_in_any_lane_or_never_acknowledged() {
    run(async |test_db| {
        deliver(test_db, 3).await;
        append(test_db, 1).await;
        // Event 4 leaves the queue without being sent.
        // Event 2 is queued again in another lane (`#` is XOR).
        let damage = "DELETE FROM countersign.outbox_waiting; \
                      INSERT INTO countersign.outbox_waiting \
                      SELECT 0, lane # 1, 1, position FROM countersign.outbox_event WHERE position = 2";

        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(damage).await.expect("changed");
        assert_eq!(remove_resolved(test_db).await, 2);

        let left = owner.fetch_one(
            "SELECT array_agg(position ORDER BY position) FROM countersign.outbox_event",
        );
        assert_eq!(left.await.expect("positions").get::<Vec<i64>, _>(0), [2, 4]);
    });
}

/// The *authority* is the system that publishes events. Only the relay (`POLLING_V2`) can resend.
#[test]
fn resend_is_rejected_under_another_authority() {
    run(async |test_db| {
        deliver(test_db, 1).await;
        let mut operator = test_db.session(Login::Operator).await;
        operator
            .execute("UPDATE countersign.outbox_gate SET authority = 'CDC'")
            .await
            .expect("switched");
        let error = operator.execute(RESEND_ALL).await.expect_err("rejected");
        assert!(error.to_string().contains("POLLING_V2"), "{error}");
    });
}
