//! Event history: search, verification, republishing and erasure.

mod cleanup_rules;
mod erasure;
pub(crate) mod reconciliation;
pub(crate) mod republish;
pub(crate) mod search;
mod verification;
