//! Error paths of the use cases, on mocked ports.
//! A call that a test does not expect fails that test.

mod consume;
mod maintenance;
mod operate;

use application_core::store::StoreError;

fn unavailable() -> StoreError {
    StoreError::Unavailable("connection reset".into())
}

fn outcome_unknown() -> StoreError {
    StoreError::OutcomeUnknown("no reply to COMMIT".into())
}

fn refused() -> StoreError {
    StoreError::Refused { what: "permission denied".to_owned(), unready: true }
}
