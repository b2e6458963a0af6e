//! The console's pages and actions for event history, recovery and erasure.

pub(crate) mod erased_event;
pub(crate) mod erasure_actions;
pub(crate) mod erasures;
mod reconciliation;
pub(crate) mod recovery;
pub(crate) mod recovery_actions;
pub(crate) mod search;
