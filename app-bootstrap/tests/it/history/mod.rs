//! Event history: search, verification, republishing and erasure.

pub(crate) mod erasure;
mod reconciliation;
mod republish;
mod search;
pub(crate) mod verify;
