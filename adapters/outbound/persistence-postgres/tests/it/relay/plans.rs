//! Query plans that must not depend on the size of the outbox.

use super::{WAIT, Worker, append, scalar};
use crate::test_db::{Login, run};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, RelayStore as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::Executor as _;

/// Rows are found through indexes, whatever the table statistics.
#[test]
fn plans_do_not_depend_on_statistics() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(test_db.store(Login::Relay));
        // Counts sequential scans. The probe for pending events is allowed one row per scan.
        let scans = "SELECT coalesce(sum(CASE WHEN relname ~ 'waiting' THEN greatest(seq_tup_read - seq_scan, 0)
                                              ELSE seq_scan END), 0)::bigint FROM pg_stat_user_tables
                      WHERE relname ~ '^outbox_(event|waiting|window|parked|delivery)'";

        // The three rounds analyze the queue while it is empty, while it is full, and after it has
        // been drained.
        for statistics in ["ANALYZE", "SELECT 1", "ANALYZE"] {
            owner.execute(statistics).await.expect("analyzed");
            append(test_db, 5_000).await;
            if statistics == "SELECT 1" {
                owner.execute("ANALYZE").await.expect("analyzed");
            }

            owner.execute("SELECT pg_stat_reset()").await.expect("reset");
            let mut delivered = 0;
            while delivered < 5_000 {
                delivered += worker.deliver_once().await.iter().map(Vec::len).sum::<usize>();
            }

            // Closing the sessions flushes their statistics.
            worker.store.close().await;
            worker.store = test_db.store(Login::Relay);

            let deadline = tokio::time::Instant::now() + WAIT;
            while scalar::<i64>(
                &mut owner,
                "SELECT idx_scan FROM pg_stat_user_tables WHERE relname = 'outbox_event'",
            )
            .await
                == 0
            {
                assert!(tokio::time::Instant::now() < deadline, "no statistics came");
                tokio::task::yield_now().await;
            }
            assert_eq!(scalar::<i64>(&mut owner, scans).await, 0, "{statistics}");
        }
    });
}

/// A relay caches its plans. A plan made for a new outbox must not scan all batches to settle one.
#[test]
fn plans_cached_for_a_small_outbox_do_not_scan_a_large_one() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(PostgresStore::new(test_db.options(Login::Relay), 1));
        let small = "ALTER TABLE countersign.outbox_window SET (autovacuum_enabled = off);
                     ALTER TABLE countersign.outbox_event SET (autovacuum_enabled = off); ANALYZE";
        let large = "INSERT INTO countersign.outbox_window (window_id, phase, lane, positions)
                     SELECT int4send(n), 'OPENED', 0, '' FROM generate_series(1, 10000) n;
                     INSERT INTO countersign.outbox_event
                     SELECT -n, n, now(), 0, 0, 1, true, 'c', n, 'k', NULL, NULL, '', '' FROM generate_series(1, 10000) n";

        for size in [small, large] {
            append(test_db, 10).await;
            owner.execute(size).await.expect("prepared");
            let reads = worker.read(&worker.lanes().await).await.expect("a database response");
            let again = FetchRequest {
                lane: reads[0].lane,
                in_flight: vec![reads[0].revision.last.0],
                seen: Some(reads[0].revision),
                records: 1_000,
                ..FetchRequest::default()
            };
            worker.store.read(&[again], Activity::Active).await.expect("a database response");
            assert_eq!(worker.deliver_once().await.concat().len(), 10);
        }

        // Closing the session flushes its statistics.
        worker.store.close().await;
        let flushed = "SELECT sum(n_tup_del) = 20 FROM pg_stat_user_tables WHERE relname LIKE 'outbox_waiting%'";
        let flushed = async { while !scalar::<bool>(&mut owner, flushed).await {} };
        tokio::time::timeout(WAIT, flushed).await.expect("counted");

        let read = "SELECT sum(pg_stat_get_tuples_returned(oid))::bigint FROM pg_class
                     WHERE relname ~ '^outbox_(event|window)'";
        let read: i64 = scalar(&mut owner, read).await;
        assert!((20..1_000).contains(&read), "{read} rows were read");
    });
}
