//! Lets the shared decoders in [`application_core::operator::ports::rows`] read this driver's rows.

use crate::errors::Result;
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::rows::{Column, Decoded, Row};
use sqlx::postgres::PgRow;
use sqlx::{Decode, Postgres, Type};

#[derive(Clone, Copy)]
pub(crate) struct Columns<'r>(pub(crate) &'r PgRow);

impl<'r, T: Decode<'r, Postgres> + Type<Postgres>> Column<T> for Columns<'r> {
    fn get(self, column: &str) -> Decoded<T> {
        sqlx::Row::try_get(self.0, column)
            .map_err(|error| InvalidData(crate::errors::describe(&error)))
    }
}

impl<'r> Row<'r> for Columns<'r> {}

/// The result of a query.
pub(crate) struct Rows(pub(crate) Vec<PgRow>);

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
