//! Queries on a migration's own connection.

use crate::columns::scalar;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Executor as _, FromRow, PgConnection};

/// Runs statements through the simple query protocol, which prepares nothing.
pub(super) async fn run(connection: &mut PgConnection, sql: &str) -> sqlx::Result<Vec<PgRow>> {
    connection.fetch_all(AssertSqlSafe(sql)).await
}

pub(super) async fn texts(connection: &mut PgConnection, sql: &str) -> sqlx::Result<Vec<String>> {
    let rows = run(connection, sql).await?;
    rows.iter().map(scalar).collect()
}

pub(super) async fn all<T: for<'r> FromRow<'r, PgRow>>(
    connection: &mut PgConnection,
    sql: &str,
) -> sqlx::Result<Vec<T>> {
    let rows = run(connection, sql).await?;
    rows.iter().map(T::from_row).collect()
}
