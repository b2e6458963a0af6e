//! Event history: search, verification, reconciliation, republishing and erasure.
//!
//! A *verification* compares a topic with the events recorded as delivered to it. *Reconciliation*
//! continuously checks that events reached their topics and subscriptions, and keeps an *account*
//! of the results for each. An *erasure* permanently deletes an aggregate's or a tenant's data.
//!
//! Invariant: as in [`Operators`], nothing is read or changed before the principal is authorized.

mod erasure;
pub mod ports;
pub mod reconcile;
mod reconciliation;
mod republish;
mod search;
mod verification;

use crate::operator::Operators;
use ports::erasure::ErasureStore;
use ports::reconciliation::ReconciliationStore;
use ports::republish::Republisher;
use ports::search::EventSearch;
use ports::verification::VerificationReports;
use std::sync::Arc;

/// The operators' use cases for history. Without a port, its lists are empty and its items are not
/// found.
#[derive(Clone)]
pub struct History {
    operators: Operators,
    search: Option<Arc<dyn EventSearch>>,
    verifications: Option<Arc<dyn VerificationReports>>,
    reconciliation: Option<Arc<dyn ReconciliationStore>>,
    republisher: Option<Arc<dyn Republisher>>,
    erasures: Option<Arc<dyn ErasureStore>>,
}

impl History {
    /// The use cases of a store that keeps history.
    pub fn new<S>(operators: Operators, store: &Arc<S>) -> Self
    where
        S: EventSearch
            + VerificationReports
            + ReconciliationStore
            + Republisher
            + ErasureStore
            + 'static,
    {
        Self {
            operators,
            search: Some(store.clone()),
            verifications: Some(store.clone()),
            reconciliation: Some(store.clone()),
            republisher: Some(store.clone()),
            erasures: Some(store.clone()),
        }
    }

    /// The use cases of a store that keeps none.
    pub fn none(operators: Operators) -> Self {
        Self {
            operators,
            search: None,
            verifications: None,
            reconciliation: None,
            republisher: None,
            erasures: None,
        }
    }
}

impl AsRef<Operators> for History {
    fn as_ref(&self) -> &Operators {
        &self.operators
    }
}
