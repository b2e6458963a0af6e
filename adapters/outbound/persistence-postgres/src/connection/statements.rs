//! Keeps prepared statements correct behind a pooler in transaction mode.
//!
//! sqlx names statements `sqlx_s_1`, `sqlx_s_2` and so on in every connection. If a pooler that
//! does not track them moves a connection to another backend, a name there may denote another
//! client's statement, which runs without an error when the parameters fit. Waiting for an error is
//! therefore not enough.
//!
//! Invariant: a statement from an earlier transaction is reused only on the backend that prepared
//! it, or through a pooler that renames statements in order to track them.

use super::endpoint::setting;
use crate::columns::{Columns, scalar};
use crate::errors::Fault;
use sqlx::postgres::{PgConnectOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, SqlSafeStr as _};
use std::sync::atomic::{AtomicBool, Ordering};

/// sqlx's default.
const CACHE_CAPACITY: usize = 100;

/// The columns that [`verify_backend`] reads.
pub(super) const BACKEND: &str =
    "pg_backend_pid() AS backend, current_setting('countersign.pooled', true) = 'on' AS pooled";

/// Precedes `BEGIN`, in the same message, once statements are not reused. `DEALLOCATE ALL` frees
/// the names for the application's event handlers, whose queries are named by default. The setting
/// flags the backend for processes that have not detected the pooler yet.
pub(super) const RESET: &str = "BEGIN; SET countersign.pooled = on; DEALLOCATE ALL; COMMIT;";

/// Whether prepared statements outlive a transaction.
/// They do until a pooler is detected or declared.
#[derive(Default)]
pub(crate) struct Statements {
    pooled: AtomicBool,
}

impl Statements {
    pub(crate) fn are_reused(&self) -> bool {
        !self.pooled.load(Ordering::Relaxed)
    }

    pub(crate) fn stop_reusing(&self) {
        self.pooled.store(true, Ordering::Relaxed);
    }
}

pub(super) fn has_no_cache(options: &PgConnectOptions) -> bool {
    setting(options, "statement-cache-capacity").as_deref() == Some("0")
}

/// Enables a disabled statement cache, which each transaction then empties.
///
/// Without a cache, sqlx prepares a handler's query as the unnamed statement, and destroys that
/// statement when it looks up a custom type.
pub(super) fn with_cache(options: PgConnectOptions) -> PgConnectOptions {
    if has_no_cache(&options) { options.statement_cache_capacity(CACHE_CAPACITY) } else { options }
}

/// Fails with [`Fault::Pooled`] unless the connection's cached statements are valid on the backend
/// that `row` describes.
pub(super) async fn verify_backend(
    connection: &mut PgConnection,
    row: &PgRow,
) -> Result<(), Fault> {
    // The statement cache is the only per-connection state that sqlx exposes, so a marker statement
    // records the backend. On the same backend as before, the marker is cached, and preparing it
    // needs no round trip. On another one, the cache grows. A full cache cannot grow, so a move is
    // then noticed only if a statement fails.
    let backend: i32 = Columns(row).get("backend")?;
    let marker = format!("SELECT /* backend {backend} */");
    let cached_before = connection.cached_statements_size();
    connection.prepare(AssertSqlSafe(marker).into_sql_str()).await?;

    let moved = cached_before > 0 && connection.cached_statements_size() > cached_before;
    if moved || Columns(row).get::<Option<bool>>("pooled")? == Some(true) {
        // There is a pooler. It is safe only if the markers on this backend lack sqlx's names,
        // which shows that it renames statements to track them.
        let are_markers_renamed = "SELECT bool_and(NOT starts_with(name, 'sqlx_s_')) IS TRUE FROM pg_prepared_statements \
                        WHERE starts_with(statement, 'SELECT /* backend ')";
        if !scalar::<bool>(&connection.fetch_one(are_markers_renamed).await?)? {
            return Err(Fault::Pooled(
                "the connection pooler does not track prepared statements".to_owned(),
            ));
        }
    }
    Ok(())
}
