//! Decodes query results into the ports' types, for SQL stores that use the same column names.
//!
//! Times are microseconds since 1970.
//!
//! Invariant: a value that cannot be decoded is [`InvalidData`], with two exceptions that keep
//! damage visible. A list shows an event whose envelope is damaged, with an empty aggregate. An audit
//! row whose seal is malformed gets one that fails verification.

mod actions;
mod events;

pub use actions::*;
pub use events::*;

use super::InvalidData;
use domain_core::identity::IdentityError;
use domain_core::instant::DatabaseInstant;
use std::str::FromStr;

/// The result of decoding.
pub type Decoded<T> = Result<T, InvalidData>;

/// Reads columns of one type.
/// A store implements it once, generically, for a wrapper of its driver's row.
pub trait Column<T> {
    /// The value of a column.
    ///
    /// # Errors
    /// The column is missing or has another type.
    fn get(self, column: &str) -> Decoded<T>;
}

/// A reference to a row. Each method fails as [`Column::get`] does, or if the value is invalid.
pub trait Row<'r>:
    Copy
    + Column<bool>
    + Column<i32>
    + Column<i64>
    + Column<String>
    + Column<&'r str>
    + Column<&'r [u8]>
    + Column<Option<i32>>
    + Column<Option<i64>>
    + Column<Option<String>>
    + Column<Option<&'r str>>
{
    /// A text that is not null.
    fn text(self, column: &str) -> Decoded<&'r str> {
        self.get(column)
    }

    /// A count, which cannot be negative.
    fn count(self, column: &str) -> Decoded<u64> {
        let count: i64 = self.get(column)?;
        u64::try_from(count)
            .map_err(|_| InvalidData(format!("column {column} has the negative count {count}")))
    }

    /// The distance of a stored time from now, in either direction, because the clock can be set
    /// back.
    fn time_apart(self, column: &str) -> Decoded<u64> {
        self.get(column).map(i64::unsigned_abs)
    }

    /// A time.
    fn instant(self, column: &str) -> Decoded<DatabaseInstant> {
        self.get(column).map(DatabaseInstant::from_epoch_micros)
    }

    /// A time that may be null.
    fn optional_instant(self, column: &str) -> Decoded<Option<DatabaseInstant>> {
        let micros: Option<i64> = self.get(column)?;
        Ok(micros.map(DatabaseInstant::from_epoch_micros))
    }

    /// A broker offset. Null or a negative value means that the broker reported none.
    fn offset(self, column: &str) -> Decoded<Option<i64>> {
        let offset: Option<i64> = self.get(column)?;
        Ok(offset.filter(|offset| *offset >= 0))
    }

    /// An identifier.
    fn id<T: FromStr<Err = IdentityError>>(self, column: &str) -> Decoded<T> {
        Ok(self.text(column)?.parse()?)
    }

    /// An enum stored by name.
    fn variant<T>(self, column: &str, from_name: fn(&str) -> Option<T>) -> Decoded<T> {
        let variant = self.optional_variant(column, from_name)?;
        variant.ok_or_else(|| InvalidData(format!("column {column} is unexpectedly null")))
    }

    /// An enum stored by name, or null.
    fn optional_variant<T>(
        self,
        column: &str,
        from_name: fn(&str) -> Option<T>,
    ) -> Decoded<Option<T>> {
        let name: Option<&str> = self.get(column)?;
        let variant = name.map(|name| from_name(name).ok_or_else(|| unknown(column, name)));
        variant.transpose()
    }
}

impl From<IdentityError> for InvalidData {
    fn from(error: IdentityError) -> Self {
        Self(format!("a stored identifier is invalid: {error}"))
    }
}

fn unknown(column: &str, value: &str) -> InvalidData {
    InvalidData(format!(
        "column {column} has the unknown value {value:?}; if a newer release wrote it, upgrade this process"
    ))
}
