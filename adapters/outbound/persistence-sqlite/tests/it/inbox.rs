//! Runs the conformance suite that every inbox must pass against SQLite. An *inbox* runs a
//! consumer's handler once per event id. `conformance::inbox!` generates one test per case.

use crate::database::{self, TestDatabase};
use application_core::inbox::ports::{Consumer, Handler, Inbox};
use application_core::operator::ports::{OperatorStore, OperatorView};
use conformance::suite::{InboxCase, InboxSubject};
use sqlx::{Sqlite, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The inbox under test. Its handler inserts each event's id into the table `effect`.
struct Subject {
    database: TestDatabase,
    /// Until this is set, the handler fails for the event `bad`.
    fixed: Arc<AtomicBool>,
}

#[async_trait::async_trait]
impl InboxSubject for Subject {
    fn inbox(&self, consumer: &Consumer, most_stored: u32) -> Arc<dyn Inbox> {
        let fixed = Arc::clone(&self.fixed);
        let handler: Handler<Transaction<'static, Sqlite>> = Arc::new(move |mut tx, event| {
            let fixed = Arc::clone(&fixed);
            Box::pin(async move {
                let insert = sqlx::query("INSERT INTO effect VALUES ($1)");
                insert.bind(event.event_id.as_str()).execute(&mut *tx).await?;
                if event.event_id.as_str() == "bad" && !fixed.load(Ordering::Relaxed) {
                    return Err("it is bad".into());
                }
                Ok(tx)
            })
        });
        Arc::new(self.database.store.inbox(consumer.clone(), handler, most_stored))
    }

    fn operator(&self) -> &dyn OperatorStore {
        &self.database.store
    }

    fn view(&self) -> &dyn OperatorView {
        &self.database.store
    }

    /// Makes the handler succeed for every event.
    fn mend(&self) {
        self.fixed.store(true, Ordering::Relaxed);
    }

    async fn effects(&self) -> Vec<String> {
        let effects = sqlx::query_scalar("SELECT event_id FROM effect ORDER BY rowid");
        effects.fetch_all(&self.database.business).await.expect("read")
    }

    /// Lets time pass, by moving the stored timestamps back.
    async fn pass(&self, time: Duration) {
        let back = sqlx::query("UPDATE inbox_consumption SET applied_at = applied_at - $1");
        let back = back.bind(i64::try_from(time.as_micros()).expect("short"));
        back.execute(&self.database.business).await.expect("older now");
    }

    /// The number of audited operator actions.
    async fn acts(&self) -> u64 {
        let acts = sqlx::query_scalar("SELECT count(*) FROM outbox_audit");
        acts.fetch_one(&self.database.business).await.expect("audited")
    }
}

fn run(_: &str, case: InboxCase) {
    database::run(&[], async |database| {
        let table = sqlx::query("CREATE TABLE effect (event_id TEXT NOT NULL)");
        table.execute(&database.business).await.expect("a table");
        let fixed = Arc::default();
        case(&Subject { database, fixed }).await;
    });
}

conformance::inbox!(run);
