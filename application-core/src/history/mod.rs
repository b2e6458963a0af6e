//! Event history: search, verification, republishing and erasure.

mod erasure;
pub mod ports;
pub mod reconcile;
mod reconciliation;
mod republish;
mod search;
mod verification;
