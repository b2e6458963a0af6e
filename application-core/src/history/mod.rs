//! Event history: search, verification, republishing and erasure.

pub mod ports;
pub mod reconcile;
