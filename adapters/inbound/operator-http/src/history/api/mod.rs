//! Routes of the operator API.

pub(crate) mod erasure;
pub(crate) mod reconciliation;
pub(crate) mod republish;
pub(crate) mod search;
pub(crate) mod verification;
