//! Waits for the long transactions that block a migration, without requesting a lock: appends would
//! queue behind it.

use super::connection::Connection;
use crate::PostgresStore;
use crate::migrate::MigrationProgress::{self, Notice};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A fraction of the shortest lock timeout.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Descriptions of transactions, by virtual transaction id.
#[derive(Default)]
pub(super) struct Blockers(BTreeMap<String, String>);

impl Blockers {
    /// Runs beside a migration step until it is dropped.
    ///
    /// Keeps the blockers of the running step's latest lock wait, because a lock timeout names
    /// neither the lock nor its holder. It needs a second connection. Without one, the step is only
    /// retried.
    #[expect(clippy::disallowed_methods, reason = "a lock wait can only be polled")]
    pub(super) async fn watch(&mut self, store: &PostgresStore) -> ! {
        loop {
            sleep(WATCH_INTERVAL).await;
            let find = || sqlx::query(include_str!("blockers.sql"));
            let found = store.run_query(find).await;
            match found.and_then(|rows| Ok(Self(BTreeMap::from_iter(rows.all()?)))) {
                Ok(found) if found.0.is_empty() => {}
                Ok(found) => *self = found,
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// Pauses for a second, and then until the blockers have ended or the deadline has passed.
    /// Returns whether one outlasted the pause, which is the only sign of a long transaction:
    /// another user's start time is hidden.
    #[expect(clippy::disallowed_methods, reason = "the blockers can only be polled")]
    pub(super) async fn wait(
        &mut self,
        connection: &mut Connection,
        deadline: Instant,
        report: &mut (dyn FnMut(MigrationProgress) + Send),
    ) -> sqlx::Result<bool> {
        let mut is_long = false;
        loop {
            sleep(Duration::from_secs(1)).await;

            let open = connection.texts("SELECT DISTINCT virtualtransaction FROM pg_locks").await?;
            self.0.retain(|transaction, _| open.contains(transaction));
            if self.0.is_empty() || Instant::now() >= deadline {
                return Ok(is_long);
            }
            if !is_long {
                is_long = true;
                report(Notice(format!(
                    "waiting for long transactions, while appends continue: {}",
                    self.list()
                )));
            }
        }
    }

    pub(super) fn list(&self) -> String {
        if self.0.is_empty() {
            "see pg_stat_activity".to_owned()
        } else {
            Vec::from_iter(self.0.values().cloned()).join(", ")
        }
    }
}
