//! A shutdown or a rebalance can cancel a batch anywhere. The application's pool must stay usable.

use crate::test_db::{Login, run};
use application_core::inbox::ports::{Handler, Inbox as _};
use conformance::suite::inbox::{consumer, event};
use outbound_persistence_postgres::PostgresStore;
use sqlx::{Executor as _, Postgres, Transaction};
use std::sync::Arc;
use testkit::cancellation::at_each_message;

#[test]
fn a_cancelled_batch_leaves_the_pool_clean() {
    cancel_everywhere(2);
}

/// A larger batch opens a cursor that makes a handler's COMMIT fail. A single event's handler may
/// commit, so its transaction has no such cursor and takes another path.
#[test]
fn a_cancelled_single_event_leaves_the_pool_clean() {
    cancel_everywhere(1);
}

/// Applies a batch of consumed events on the application's own pool, and cancels it after each
/// protocol message in turn. `at_each_message` does that, and checks the pool every time.
fn cancel_everywhere(batch_size: i64) {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let table = "CREATE TABLE effect (event_id text PRIMARY KEY)";
        owner.execute(table).await.expect("a table");

        let cancelled = at_each_message(&test_db.options(Login::Owner), async |pool, attempt| {
            let (connections, run_handlers_on_pool, max_stored_records) = (1, true, 100);
            let store = PostgresStore::beside(pool, connections, run_handlers_on_pool);
            let inbox =
                store.inbox(consumer("a"), record_effect(), connections, max_stored_records);
            let events: Vec<_> = (0..batch_size)
                .map(|offset| Arc::new(event(&format!("e-{attempt}-{offset}"), "k", offset)))
                .collect();
            inbox.apply(&events).await.expect("applied");
        })
        .await;
        // This guards against a test that cancels too few times to prove anything.
        assert!(cancelled >= 12, "{cancelled}");

        // An event's inbox row and its handler's effect must commit together or not at all.
        let unmatched = "SELECT FROM countersign.inbox_consumption AS receipt
                           FULL JOIN effect USING (event_id)
                          WHERE receipt.event_id IS NULL OR effect.event_id IS NULL";
        assert_eq!(owner.fetch_all(unmatched).await.expect("rows").len(), 0);
    });
}

fn record_effect() -> Handler<Transaction<'static, Postgres>> {
    Arc::new(|mut tx, event| {
        Box::pin(async move {
            let insert =
                sqlx::query("INSERT INTO effect VALUES ($1)").bind(event.event_id.as_str());
            insert.execute(&mut *tx).await?;
            Ok(tx)
        })
    })
}
