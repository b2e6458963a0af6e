//! Lets the shared decoders in [`application_core::operator::ports::rows`] read this driver's rows.

use crate::errors::Result;
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::rows::{Column, Decoded, Row};
use sqlx::query::Query;
use sqlx::sqlite::{SqliteArguments, SqliteRow};
use sqlx::{Decode, Sqlite, SqliteExecutor, Type};

pub(crate) type Statement<'q> = Query<'q, Sqlite, SqliteArguments>;

/// Runs a statement and returns its rows.
pub(crate) async fn fetch(on: impl SqliteExecutor<'_>, query: Statement<'_>) -> Result<Rows> {
    Ok(Rows(query.fetch_all(on).await?))
}

#[derive(Clone, Copy)]
pub(crate) struct Columns<'r>(pub(crate) &'r SqliteRow);

impl<'r, T: Decode<'r, Sqlite> + Type<Sqlite>> Column<T> for Columns<'r> {
    fn get(self, column: &str) -> Decoded<T> {
        sqlx::Row::try_get(self.0, column).map_err(|error| InvalidData(error.to_string()))
    }
}

impl<'r> Row<'r> for Columns<'r> {}

/// The result of a query.
pub(crate) struct Rows(pub(crate) Vec<SqliteRow>);

impl Rows {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Columns<'_>> {
        self.0.iter().map(Columns)
    }

    /// Decodes the first row, if there is one.
    pub(crate) fn first<'r, T>(
        &'r self,
        f: impl Fn(Columns<'r>) -> Decoded<T>,
    ) -> Result<Option<T>> {
        Ok(self.iter().next().map(f).transpose()?)
    }

    /// Decodes every row.
    pub(crate) fn each<'r, T>(&'r self, f: impl Fn(Columns<'r>) -> Decoded<T>) -> Result<Vec<T>> {
        Ok(self.iter().map(f).collect::<Decoded<_>>()?)
    }
}
