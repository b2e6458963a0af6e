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

/// Implements `FromRow` for a struct whose fields are named after columns. A field after `;` is another such struct.
///
/// sqlx's derive macro would compile sqlx, tokio and SQLite a second time, for the host.
macro_rules! from_row {
    ($row:ty: $($column:ident),+ $(; $nested:ident)?) => {
        impl<'r> sqlx::FromRow<'r, sqlx::postgres::PgRow> for $row {
            fn from_row(row: &'r sqlx::postgres::PgRow) -> sqlx::Result<Self> {
                Ok(Self {
                    $($column: sqlx::Row::try_get(row, stringify!($column))?,)+
                    $($nested: sqlx::FromRow::from_row(row)?,)?
                })
            }
        }
    };
}
pub(crate) use from_row;
