//! Settling a batch of ten events must not scan the whole queue, even with a query plan that was
//! made for an empty one. To *settle* a batch is to record it as delivered, which deletes its rows
//! from the queue, `outbox_waiting`.

use crate::relay::{Worker, append, scalar};
use crate::test_db::{Login, run};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, RelayStore as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::Executor as _;
use testkit::wait::eventually;

/// The relay keeps the plans that it made while the statistics showed an empty queue.
#[test]
fn reads_only_its_own_rows_of_a_queue_that_was_vacuumed_empty() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut worker = Worker::new(PostgresStore::new(test_db.options(Login::Relay), 1));

        // Empty the queue and analyze it. The next ten events make the worker plan its statements.
        append(test_db, 10).await;
        worker.deliver_once().await;
        owner.execute("VACUUM ANALYZE countersign.outbox_waiting").await.expect("vacuumed");
        append(test_db, 10).await;
        let lane = worker.read(&worker.lanes().await).await.expect("fetched")[0].lane;
        worker.deliver_once().await;

        // Fill the queue, and settle ten events of one lane with those plans.
        append(test_db, 3_000).await;
        let request = FetchRequest { lane, records: 10, ..FetchRequest::default() };
        let fetched = worker.store.read(&[request], Activity::Active).await.expect("fetched").lanes;
        let batch = worker.batch_writes(&fetched[0]);
        worker.write(&batch).await.expect("settled");

        // A session reports its statistics when it ends, at the latest. They are complete once
        // they show the three batches of ten as deleted.
        worker.store.close().await;
        let read = "SELECT CASE WHEN sum(n_tup_del) = 30 THEN sum(idx_tup_fetch + seq_tup_read)::bigint END
                      FROM pg_stat_user_tables WHERE relname LIKE 'outbox_waiting%'";
        let read: i64 =
            eventually("30 rows are dequeued", async || scalar(&mut owner, read).await).await;

        // The fetch reads up to 1,000 of the 3,000 rows, to see whether the queue is short.
        assert!((30..1_500).contains(&read), "{read} rows were read");
    });
}
