//! Detects an application's handler that ends the transaction that it was given.
//!
//! If the handler may not commit, the guard is a cursor that makes COMMIT fail, and whose absence
//! reveals a rollback. If it may, the guard is the transaction's id, whose status is read later.
//!
//! Invariant: nothing is acknowledged unless [`Guard::release`] has found the original transaction
//! open or committed. The guard needs no privilege, survives savepoints and works through a pooler
//! in transaction mode.

use crate::PostgresStore;
use crate::columns::scalar;
use application_core::store::StoreError;
use application_core::{Cause, causes};
use sessions_core::ports::OwnedTransaction;
use sqlx::error::DatabaseError;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::time::Duration;

/// COMMIT runs the query of every holdable cursor that is still open, and this one fails.
pub(crate) const DECLARE: &str = "DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR \
     SELECT pg_catalog.current_setting('countersign: a handler must not commit its transaction')";
/// The start of the setting's name in [`DECLARE`], which the error of a rejected COMMIT quotes.
const REJECTION: &str = "countersign: a handler must not commit";
pub(crate) const TRANSACTION_ID: &str = "SELECT pg_catalog.pg_current_xact_id()::text::bigint";

/// `in_failed_sql_transaction`. Seeing it means that a handler ignored a failed statement.
pub(crate) const ABORTED: &str = "25P02";
const NO_SUCH_CURSOR: &str = "34000";
const NO_SUCH_SETTING: &str = "42704";

/// How often a transaction that is still ending is polled.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_STATUS_POLLS: u32 = 25;

/// The protection of one transaction.
#[derive(Debug, Clone, Copy)]
pub struct Guard {
    /// The transaction's id if the handler may commit it. Otherwise the cursor is open.
    pub(crate) committable: Option<i64>,
}

/// How a handler ended its transaction without committing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The latest handler did it.
    #[error(
        "the handler ended its transaction, by a commit, a rollback or a cancelled nested `begin()`. \
         Its later writes may have committed, and a retry would repeat them"
    )]
    ByHandler,
    /// Any handler since the guard was last checked may have done it, and the connection is in
    /// another transaction.
    #[error("a handler replaced its transaction; return the one that it was given")]
    Replaced,
    /// Any handler since the guard was last checked may have done it, and the connection is in
    /// autocommit mode.
    #[error(
        "a handler in this event's batch sent COMMIT or ROLLBACK as SQL. This event's writes may have committed, \
         and a retry would repeat them"
    )]
    Autocommit,
}

/// The result of [`Guard::release`].
pub struct Released {
    /// Whether the handler committed the original transaction.
    pub committed: bool,
    /// The result of the statement that [`Guard::release_before`] ran in the same round trip.
    pub(crate) rows: Vec<PgRow>,
}

impl Guard {
    /// The guard that [`Self::arm`] returns for a handler that may not commit.
    pub const BORROWED: Self = Self { committable: None };

    /// Guards an open transaction. Unless `may_commit`, a COMMIT fails until the guard is released.
    ///
    /// # Errors
    /// The statement failed.
    pub async fn arm(tx: &mut PgConnection, may_commit: bool) -> sqlx::Result<Self> {
        let committable = if may_commit {
            Some(scalar(&tx.fetch_one(TRANSACTION_ID).await?)?)
        } else {
            tx.execute(DECLARE).await.map(|_| None)?
        };
        Ok(Self { committable })
    }

    /// Checks the transaction that a handler has returned, and allows its commit.
    ///
    /// # Errors
    /// [`Ended`], or the driver's error, as after a failed statement that the handler ignored.
    pub async fn release(self, tx: &mut PgConnection) -> Result<Released, Cause> {
        self.release_before(tx, "").await
    }

    /// Like [`Self::release`], and runs the statement `next` in the same round trip.
    pub(crate) async fn release_before(
        self,
        tx: &mut PgConnection,
        next: &str,
    ) -> Result<Released, Cause> {
        require_open(tx)?;
        let Some(id) = self.committable else {
            let rows = close_cursor(tx, next).await?;
            let committed = false;
            return Ok(Released { committed, rows });
        };

        let check = format!(
            "SELECT pg_catalog.pg_current_xact_id_if_assigned() = '{id}' IS TRUE, \
                    pg_catalog.pg_xact_status('{id}') = 'committed' IS TRUE; {next}"
        );

        let mut rows = tx.fetch_all(AssertSqlSafe(check)).await?.into_iter();
        let status = rows.next().ok_or(sqlx::Error::RowNotFound)?;
        let (open, committed): (bool, bool) = sqlx::FromRow::from_row(&status)?;
        let rows = rows.collect();
        if open || committed {
            Ok(Released { committed, rows })
        } else {
            Err(Ended::ByHandler.into())
        }
    }

    /// The means to find out later whether the handler committed, if it may.
    pub fn owned_transaction(self, store: &PostgresStore) -> Option<Box<dyn OwnedTransaction>> {
        let store = store.clone();
        let id = self.committable?;
        Some(Box::new(TransactionStatus { store, id }))
    }
}

/// Replaces the error of a handler that only borrowed its transaction with [`Ended`], if that is
/// what happened.
pub async fn explain_failure(tx: &mut PgConnection, error: Cause) -> Cause {
    let is_rejection = |error: &dyn DatabaseError| {
        error.code().as_deref() == Some(NO_SUCH_SETTING) && error.message().contains(REJECTION)
    };
    if require_open(tx).is_err() || database_error(&*error).is_some_and(is_rejection) {
        return Ended::ByHandler.into();
    }
    match close_cursor(tx, "").await {
        Err(ended) if ended.is::<Ended>() => ended,
        _ => error,
    }
}

/// The server's error among an error's causes.
/// `anyhow` hides the driver's error, but not its source.
pub fn database_error<'e>(
    error: &'e (dyn std::error::Error + 'static),
) -> Option<&'e dyn DatabaseError> {
    let found = causes(error).find_map(|cause| cause.downcast_ref::<Box<dyn DatabaseError>>());
    found.map(|error| &**error)
}

/// Fails unless the driver believes that the connection is in a transaction.
/// That needs no round trip, but misses a COMMIT or ROLLBACK that was sent as SQL, and a
/// replaced transaction.
pub(crate) fn require_open(tx: &PgConnection) -> Result<(), Ended> {
    tx.is_in_transaction().then_some(()).ok_or(Ended::ByHandler)
}

/// Closes the guard's cursor and runs `next`. Fails with [`Ended`] if the cursor is gone.
async fn close_cursor(tx: &mut PgConnection, next: &str) -> Result<Vec<PgRow>, Cause> {
    let close = AssertSqlSafe(format!("CLOSE countersign_guard; {next}"));
    match tx.fetch_all(close).await {
        // The error has aborted the connection's transaction, if it is in one. So an empty SELECT
        // fails in a replacement transaction, and succeeds in autocommit mode.
        Err(error) if has_code(&error, NO_SUCH_CURSOR) => Err(match tx.execute("SELECT").await {
            Err(error) if has_code(&error, ABORTED) => Ended::Replaced.into(),
            _ => Ended::Autocommit.into(),
        }),
        rows => Ok(rows?),
    }
}

fn has_code(error: &sqlx::Error, code: &str) -> bool {
    database_error(error).is_some_and(|error| error.code().as_deref() == Some(code))
}

struct TransactionStatus {
    store: PostgresStore,
    id: i64,
}

#[async_trait::async_trait]
impl OwnedTransaction for TransactionStatus {
    async fn was_committed(&self) -> Result<bool, StoreError> {
        let status = async |mut tx: crate::store::Tx| {
            // An id from the future fails the function.
            // It belongs to a server that a standby has replaced.
            let status = "SELECT CASE WHEN $1::text::xid8 < pg_current_xact_id() THEN pg_xact_status($1::text::xid8) END";
            let status: Option<String> = tx.scalar(sqlx::query(status).bind(self.id)).await?;
            tx.rollback().await.map(|()| status)
        };

        // The driver rolls a dropped transaction back in the background. One that outlasts the
        // polls is waiting for an abandoned statement, and will be rolled back too.
        let mut poll = tokio::time::interval(STATUS_POLL_INTERVAL);
        for _ in 0..MAX_STATUS_POLLS {
            poll.tick().await;
            match self.store.run(status).await?.as_deref() {
                Some("in progress") => {}
                status => return Ok(status == Some("committed")),
            }
        }
        Ok(false)
    }
}
