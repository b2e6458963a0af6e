//! The use cases that the routes call.

use application_core::history::History;
use application_core::history::ports::erasure::ErasureStore;
use application_core::history::ports::reconciliation::ReconciliationStore;
use application_core::history::ports::republish::Republisher;
use application_core::history::ports::search::EventSearch;
use application_core::history::ports::verification::VerificationReports;
use application_core::operator::Operators;
use application_core::operator::ports::scheduled::Schedule;
use application_core::operator::ports::{OperatorStore, OperatorView, SubscriptionAdmin};
use application_core::status::StatusReader;
use application_core::status::ports::StatusStore;
use std::ops::Deref;
use std::sync::Arc;

/// The use cases of the operator API. It dereferences to [`Operators`], which most routes call.
#[derive(Clone)]
pub struct Api {
    pub(crate) operators: Operators,
    pub(crate) history: History,
    pub(crate) status: StatusReader,
}

impl Api {
    /// The API of a store that has every feature.
    pub fn new<S>(store: &Arc<S>) -> Self
    where
        S: OperatorStore + OperatorView + SubscriptionAdmin + Schedule + StatusStore + 'static,
        S: EventSearch + VerificationReports + ReconciliationStore + Republisher + ErasureStore,
    {
        let operators = Operators::new(store);
        let status = StatusReader {
            operators: operators.clone(),
            store: Some(store.clone()),
            reconciliation: Some(store.clone()),
        };
        Self { history: History::new(operators.clone(), store), status, operators }
    }

    /// The API of a store that has only an outbox and held records.
    pub fn of_outbox<S: OperatorStore + OperatorView + 'static>(store: &Arc<S>) -> Self {
        let operators = Operators::of_outbox(store);
        let status =
            StatusReader { operators: operators.clone(), store: None, reconciliation: None };
        Self { history: History::none(operators.clone()), status, operators }
    }
}

impl Deref for Api {
    type Target = Operators;

    fn deref(&self) -> &Operators {
        &self.operators
    }
}
