//! Event history: search, verification, republishing and erasure.

pub(crate) mod erasures;
pub(crate) mod reconciliation;
pub(crate) mod republish;
pub(crate) mod search;
pub(crate) mod verify;
