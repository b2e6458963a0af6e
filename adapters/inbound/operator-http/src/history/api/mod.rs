//! The operator API's routes for event history: search, verification, reconciliation, republishing
//! and erasure.

pub(crate) mod erasure;
pub(crate) mod reconciliation;
pub(crate) mod republish;
pub(crate) mod search;
pub(crate) mod verification;
