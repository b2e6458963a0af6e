//! The ports from which the status is read.

use super::ports::StatusStore;
use crate::history::ports::reconciliation::ReconciliationStore;
use crate::operator::Operators;
use std::sync::Arc;

/// Reads the status of the deployment.
#[derive(Clone)]
pub struct StatusReader {
    /// The operators' view of the outbox and of the subscriptions.
    pub operators: Operators,
    /// `None` for a store that does not record relays and destinations.
    pub store: Option<Arc<dyn StatusStore>>,
    /// The results of comparing the outbox with its topics. `None` for a store that has none.
    pub reconciliation: Option<Arc<dyn ReconciliationStore>>,
}
