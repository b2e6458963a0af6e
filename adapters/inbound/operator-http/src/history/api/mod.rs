//! Routes of the operator API.

pub(crate) mod erasure;
pub(crate) mod reconciliation;
pub mod republish;
pub mod search;
pub(crate) mod verification;
