//! Routes of the operator API.

pub(crate) mod erasure;
pub mod republish;
pub mod search;
pub(crate) mod verification;
