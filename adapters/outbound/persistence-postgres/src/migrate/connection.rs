//! A migration's own connection, which tells a slow statement from a lost reply.
//!
//! Invariant: a query outside a transaction has the store's deadline. Inside one it has none, and
//! is abandoned only after another connection has seen that the transaction has ended.

use crate::PostgresStore;
use crate::columns::scalar;
use crate::errors::Fault;
use application_core::error_chain;
use application_core::store::StoreError;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, FromRow, PgConnection};
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Marks the transaction with a random advisory lock, because a backend's pid does not identify it
/// behind a pooler. If a request or a reply is lost, the idle timeout ends the transaction.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; \
     SET LOCAL statement_timeout = 0; \
     SET LOCAL idle_in_transaction_session_timeout = '60s'; \
     SELECT marker, pg_advisory_xact_lock(marker) \
       FROM hashtextextended(gen_random_uuid()::text, 0) AS marker";

/// A connection outside the pool. It uses the simple query protocol, which prepares nothing.
pub(super) struct Connection {
    store: PostgresStore,
    inner: PgConnection,
    server: String,
    /// The key of the advisory lock that the open transaction holds.
    marker: Option<i64>,
}

#[derive(Debug, thiserror::Error)]
enum NoReply {
    #[error("{server} did not answer a query within {limit:?}")]
    Query { server: String, limit: Duration },
    #[error("the migration's transaction has ended, but {server} sent no reply within {limit:?}")]
    Transaction { server: String, limit: Duration },
}

impl Connection {
    pub(super) async fn open(store: &PostgresStore) -> Result<Self, Fault> {
        let hosts = store.pool.hosts();
        let connected = hosts.connect(store.deadline).await;
        let (index, inner) = connected.map_err(Fault::Unavailable)?;

        Ok(Self {
            store: store.clone(),
            inner,
            server: hosts.endpoints[index].to_string(),
            marker: None,
        })
    }

    pub(super) async fn begin(&mut self) -> sqlx::Result<()> {
        let rows = self.run_with_deadline(BEGIN).await?;
        let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
        self.marker = Some(scalar(row)?);
        Ok(())
    }

    /// A commit has no deadline either, because it may wait for a synchronous standby.
    pub(super) async fn commit(&mut self) -> Result<(), Fault> {
        let committed = self.run("COMMIT").await;
        self.marker = None;

        match committed.map_err(Fault::of_commit) {
            Ok(_) => Ok(()),
            Err(Fault::Unknown(cause)) => Err(Fault::Unknown(format!(
                "{cause}; run the command again, which is safe in either case"
            ))),
            Err(fault) => Err(fault),
        }
    }

    pub(super) async fn rollback(&mut self) -> sqlx::Result<()> {
        self.marker = None;
        self.run_with_deadline("ROLLBACK").await.map(drop)
    }

    pub(super) async fn run(&mut self, sql: &str) -> sqlx::Result<Vec<PgRow>> {
        let Some(marker) = self.marker else {
            return self.run_with_deadline(sql).await;
        };

        let mut reply = self.inner.fetch_all(AssertSqlSafe(sql));
        tokio::select! {
            biased;
            rows = &mut reply => return rows,
            () = transaction_ended(&self.store, marker) => {}
        }

        // The reply to a commit or to a failed statement may still be on its way.
        let limit = self.store.deadline;
        timeout(limit, reply).await.unwrap_or_else(|_| {
            let server = self.server.clone();
            Err(NoReply::Transaction { server, limit }.into_driver_error())
        })
    }

    pub(super) async fn texts(&mut self, sql: &str) -> sqlx::Result<Vec<String>> {
        let rows = self.run(sql).await?;
        rows.iter().map(scalar).collect()
    }

    pub(super) async fn all<T: for<'r> FromRow<'r, PgRow>>(
        &mut self,
        sql: &str,
    ) -> sqlx::Result<Vec<T>> {
        let rows = self.run(sql).await?;
        rows.iter().map(T::from_row).collect()
    }

    pub(super) async fn close(self) {
        // If this fails, dropping the socket ends the session.
        let _ = timeout(self.store.deadline, self.inner.close()).await;
    }

    async fn run_with_deadline(&mut self, sql: &str) -> sqlx::Result<Vec<PgRow>> {
        let limit = self.store.deadline;
        let reply = self.inner.fetch_all(AssertSqlSafe(sql));
        timeout(limit, reply).await.unwrap_or_else(|_| {
            let server = self.server.clone();
            Err(NoReply::Query { server, limit }.into_driver_error())
        })
    }
}

impl NoReply {
    fn into_driver_error(self) -> sqlx::Error {
        io::Error::new(io::ErrorKind::TimedOut, self).into()
    }
}

/// Returns when a probe finds that the transaction has ended. A failed probe proves nothing: the
/// server or its pooler may only be out of connections.
#[expect(clippy::disallowed_methods, reason = "the interval between probes")]
async fn transaction_ended(store: &PostgresStore, marker: i64) {
    let mut has_warned = false;
    loop {
        sleep(store.deadline / 2).await;

        match Box::pin(has_ended(store, marker)).await {
            Ok(true) => return,
            Ok(false) => has_warned = false,
            Err(_) if has_warned => {}
            Err(fault) => {
                has_warned = true;
                let error = error_chain(&StoreError::from(fault));
                tracing::warn!(
                    error,
                    "cannot check whether the migration is still running; continuing to wait. \
                     It is safe to interrupt the command and run it again"
                );
            }
        }
    }
}

/// Uses a new connection, because the pool's may have been lost together with the migration's.
async fn has_ended(store: &PostgresStore, marker: i64) -> Result<bool, Fault> {
    let mut probe = Connection::open(store).await?;
    let is_free = format!("SELECT WHERE pg_try_advisory_xact_lock_shared({marker})");
    let rows = probe.run_with_deadline(&is_free).await?;
    probe.close().await;
    Ok(!rows.is_empty())
}
