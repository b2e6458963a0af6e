//! The relay's statements must use indexes, whatever the size of the outbox was when they were
//! planned. `outbox_waiting` is the queue of pending events, and `outbox_window` has the batches.

use super::{WAIT, Worker, append, scalar};
use crate::test_db::{Login, run};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, RelayStore as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::Executor as _;

/// When the tables are analyzed in a round of appending and delivering.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Analyze {
    WhileEmpty,
    WhileFull,
    AfterDrain,
}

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

        for analyze in [Analyze::WhileEmpty, Analyze::WhileFull, Analyze::AfterDrain] {
            if analyze != Analyze::WhileFull {
                owner.execute("ANALYZE").await.expect("analyzed");
            }
            append(test_db, 5_000).await;
            if analyze == Analyze::WhileFull {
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

            // Any index scan shows that the statistics have arrived.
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
            assert_eq!(scalar::<i64>(&mut owner, scans).await, 0, "{analyze:?}");
        }
    });
}

/// A relay caches its plans. A plan made for a new outbox must not scan all batches to settle one.
#[test]
fn plans_cached_for_a_small_outbox_do_not_scan_a_large_one() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(PostgresStore::new(test_db.options(Login::Relay), 1));
        // The statistics describe nearly empty tables, and autovacuum cannot update them.
        let keep_statistics_small =
            "ALTER TABLE countersign.outbox_window SET (autovacuum_enabled = off);
                     ALTER TABLE countersign.outbox_event SET (autovacuum_enabled = off); ANALYZE";
        // Adds 10,000 batches and 10,000 events, whose negative positions collide with no real one.
        let grow_tables = "INSERT INTO countersign.outbox_window (window_id, phase, lane, positions)
                     SELECT int4send(n), 'OPENED', 0, '' FROM generate_series(1, 10000) n;
                     INSERT INTO countersign.outbox_event
                     SELECT -n, n, now(), 0, 0, 1, true, 'c', n, 'k', NULL, NULL, '', '' FROM generate_series(1, 10000) n";

        for prepare_tables in [keep_statistics_small, grow_tables] {
            append(test_db, 10).await;
            owner.execute(prepare_tables).await.expect("prepared");
            let reads = worker.read(&worker.lanes().await).await.expect("a database response");

            // A fetch with events in flight also looks up the last event of the previous fetch.
            let (last_position, _) = reads[0].revision.last;
            let again = FetchRequest {
                lane: reads[0].lane,
                in_flight: vec![last_position],
                seen: Some(reads[0].revision),
                records: 1_000,
                ..FetchRequest::default()
            };
            worker.store.read(&[again], Activity::Active).await.expect("a database response");
            assert_eq!(worker.deliver_once().await.concat().len(), 10);
        }

        // Closing the session flushes its statistics, which then show both rounds' ten deletions.
        worker.store.close().await;
        let flushed = "SELECT sum(n_tup_del) = 20 FROM pg_stat_user_tables WHERE relname LIKE 'outbox_waiting%'";
        let flushed = async { while !scalar::<bool>(&mut owner, flushed).await {} };
        tokio::time::timeout(WAIT, flushed).await.expect("counted");

        let read = "SELECT sum(pg_stat_get_tuples_returned(oid))::bigint FROM pg_class
                     WHERE relname ~ '^outbox_(event|window)'";
        let read: i64 = scalar(&mut owner, read).await;
        // The 20 delivered events were read. One scan of a large table would add 10,000 rows.
        assert!((20..1_000).contains(&read), "{read} rows were read");
    });
}
