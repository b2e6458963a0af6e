//! Queries on a migration's own connection.

use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};

/// Runs statements through the simple query protocol, which prepares nothing.
pub(super) async fn run(connection: &mut PgConnection, sql: &str) -> sqlx::Result<Vec<PgRow>> {
    connection.fetch_all(AssertSqlSafe(sql)).await
}

pub(super) async fn texts(connection: &mut PgConnection, sql: &str) -> sqlx::Result<Vec<String>> {
    let rows = run(connection, sql).await?;
    rows.iter().map(|row| row.try_get(0)).collect()
}
