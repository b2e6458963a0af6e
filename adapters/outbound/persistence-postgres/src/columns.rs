//! Decodes query results.
//!
//! A query's own result is a scalar, a tuple or a [`from_row`] struct. A port's type is built from
//! [`Columns`], by name, like the decoders in [`application_core::operator::ports::rows`] that are
//! shared with SQLite.

use crate::errors::{Fault, Result, describe};
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::rows::{Column, Decoded, Row};
use serde_json::Value;
use sqlx::postgres::PgRow;
use sqlx::{Decode, FromRow, Postgres, Row as _, Type};

/// A type that one column decodes to.
pub(crate) trait Scalar<'r>: Decode<'r, Postgres> + Type<Postgres> {}

impl<'r, T: Decode<'r, Postgres> + Type<Postgres>> Scalar<'r> for T {}

/// Decodes a row's first column.
pub(crate) fn scalar<'r, T: Scalar<'r>>(row: &'r PgRow) -> sqlx::Result<T> {
    row.try_get(0)
}

/// A row whose columns are read by name.
#[derive(Clone, Copy)]
pub(crate) struct Columns<'r>(pub(crate) &'r PgRow);

impl<'r> Columns<'r> {
    pub(crate) fn get<T: Scalar<'r>>(self, column: &str) -> Decoded<T> {
        let value = sqlx::Row::try_get(self.0, column);
        value.map_err(|error| InvalidData(describe(&error)))
    }
}

impl<'r, T: Scalar<'r>> Column<T> for Columns<'r> {
    fn get(self, column: &str) -> Decoded<T> {
        Columns::get(self, column)
    }
}

impl<'r> Row<'r> for Columns<'r> {}

/// The result of a query. Decoded values may borrow from it.
pub(crate) struct Rows(pub(crate) Vec<PgRow>);

impl Rows {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Columns<'_>> {
        self.0.iter().map(Columns)
    }

    /// The first row, which must exist.
    pub(crate) fn row(&self) -> Result<Columns<'_>> {
        Ok(self.iter().next().ok_or(sqlx::Error::RowNotFound)?)
    }

    /// Decodes the first row, which must exist.
    pub(crate) fn one<'r, T: FromRow<'r, PgRow>>(&'r self) -> Result<T> {
        Ok(T::from_row(self.row()?.0)?)
    }

    /// Decodes the first row, if there is one.
    pub(crate) fn optional<'r, T: FromRow<'r, PgRow>>(&'r self) -> Result<Option<T>> {
        Ok(self.0.first().map(T::from_row).transpose()?)
    }

    /// Decodes every row.
    pub(crate) fn all<'r, T: FromRow<'r, PgRow>>(&'r self) -> Result<Vec<T>> {
        self.0.iter().map(|row| Ok(T::from_row(row)?)).collect()
    }

    /// Decodes the first column of the first row, which must exist.
    pub(crate) fn scalar<'r, T: Scalar<'r>>(&'r self) -> Result<T> {
        Ok(scalar(self.row()?.0)?)
    }

    /// Decodes the first column of the first row, if there is one.
    pub(crate) fn optional_scalar<'r, T: Scalar<'r>>(&'r self) -> Result<Option<T>> {
        Ok(self.0.first().map(scalar).transpose()?)
    }

    /// Decodes the first column of every row.
    pub(crate) fn scalars<'r, T: Scalar<'r>>(&'r self) -> Result<Vec<T>> {
        self.0.iter().map(|row| Ok(scalar(row)?)).collect()
    }

    /// Parses the JSON text in the first column of the first row; null if there is none.
    pub(crate) fn json(&self) -> Result<Value> {
        parse_json(self.optional_scalar::<Option<&str>>()?.flatten())
    }

    /// Decodes the first row with `f`, if there is one.
    pub(crate) fn first<'r, T>(
        &'r self,
        f: impl Fn(Columns<'r>) -> Decoded<T>,
    ) -> Result<Option<T>> {
        Ok(self.iter().next().map(f).transpose()?)
    }

    /// Decodes every row with `f`.
    pub(crate) fn each<'r, T>(&'r self, f: impl Fn(Columns<'r>) -> Decoded<T>) -> Result<Vec<T>> {
        Ok(self.iter().map(f).collect::<Decoded<_>>()?)
    }
}

/// Parses a column of JSON text, in which SQL's null is JSON's.
pub(crate) fn parse_json(text: Option<&str>) -> Result<Value> {
    serde_json::from_str(text.unwrap_or("null"))
        .map_err(|error| Fault::Refused(format!("stored JSON is invalid: {error}")))
}

/// Implements `FromRow` for a struct whose fields are named after columns.
/// A field after `;` is another such struct.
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
