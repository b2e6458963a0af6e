//! Converts the driver's errors to [`StoreError`].
//!
//! Invariant: errors are classified by result code, never by message. SQLite's messages name
//! tables, columns and constraints, but quote no values.

use application_core::operator::ports::InvalidData;
use application_core::store::StoreError;

pub(crate) type Result<T, E = Fault> = std::result::Result<T, E>;

/// A [`StoreError`] that the driver's errors turn into.
#[derive(Debug)]
pub(crate) struct Fault(StoreError);

/// Primary result codes (<https://www.sqlite.org/rescode.html>).
const BUSY: i32 = 5;
const INPUT_OUTPUT: i32 = 10;
/// ERROR (such as a missing table), CORRUPT, CONSTRAINT, MISMATCH and NOTADB.
const REFUSALS: [i32; 5] = [1, 11, 19, 20, 26];

impl Fault {
    /// A violation of the store's own rules.
    pub(crate) fn refused(what: impl Into<String>) -> Self {
        Self(StoreError::Refused { what: what.into(), unready: false })
    }

    /// Classifies an error from COMMIT. After a failed sync the transaction may still be in the
    /// WAL, so its outcome is unknown.
    pub(crate) fn of_commit(error: sqlx::Error) -> Self {
        match code(&error) {
            None | Some(INPUT_OUTPUT) => Self(StoreError::OutcomeUnknown(error.into())),
            Some(_) => Self::from(error),
        }
    }
}

impl From<sqlx::Error> for Fault {
    fn from(error: sqlx::Error) -> Self {
        let damaged =
            matches!(error, sqlx::Error::ColumnDecode { .. } | sqlx::Error::ColumnNotFound(_));
        if damaged || code(&error).is_some_and(|code| REFUSALS.contains(&code)) {
            Self::refused(error.to_string())
        } else {
            Self(StoreError::Unavailable(error.into()))
        }
    }
}

impl From<InvalidData> for Fault {
    fn from(error: InvalidData) -> Self {
        Self::refused(error.0)
    }
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> Self {
        fault.0
    }
}

/// Whether the wait for another transaction's lock timed out.
pub(crate) fn is_busy(error: &sqlx::Error) -> bool {
    code(error) == Some(BUSY)
}

/// The low byte of an extended code is its primary code.
fn code(error: &sqlx::Error) -> Option<i32> {
    let code = error.as_database_error()?.code()?;
    Some(code.parse::<i32>().ok()? & 0xFF)
}
