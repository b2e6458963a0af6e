//! Operator actions and queries.
//! [`Operators`] and [`submit`] are the only ways from an interface to the operators' ports.
//!
//! Every action goes through the pipeline in `action.rs`, whose transactional half is [`execute`].
//! `approval.rs` has the two-person rule, and `actions/` has one descriptor per file.
//!
//! A *principal* is an authenticated operator. A *disposition* is an action on one event, such as a
//! requeue or a skip, and a *bulk action* applies one action to many events or held records.
//!
//! Invariant: nothing is read or changed before the principal's permissions, destinations and
//! tenants are checked here. An event that a principal may not see is reported as not found.

pub(crate) mod access;
pub(crate) mod action;
pub mod actions;
pub(crate) mod approval;
mod audit;
mod audited_approval;
mod available;
pub mod execute;
mod export;
mod invocation;
mod listed;
mod outbox;
mod payload;
pub mod ports;
mod principal;
mod queries;
mod records;
mod replay_steps;
mod republish_approval;
mod scheduled;
mod subscriptions;

pub use access::Denial;
pub use action::{Justification, submit};
pub use audited_approval::Approval;
pub use available::{AvailableActions, RequeueObstacle};
pub use outbox::ActionRequest;
pub use principal::{Principal, Reach, Role};
pub use republish_approval::RepublishApproval;

use ports::scheduled::Schedule;
use ports::{OperatorStore, OperatorView, SubscriptionAdmin};
use std::sync::Arc;

/// The operators' use cases.
#[derive(Clone)]
pub struct Operators {
    /// Applies actions.
    pub store: Arc<dyn OperatorStore>,
    /// Answers queries.
    pub view: Arc<dyn OperatorView>,
    /// `None` for a store that does not track subscriptions.
    pub subscriptions: Option<Arc<dyn SubscriptionAdmin>>,
    /// `None` for a store without scheduled events.
    pub schedule: Option<Arc<dyn Schedule>>,
}

impl Operators {
    /// The use cases of a store that has every feature.
    pub fn new<S>(store: &Arc<S>) -> Self
    where
        S: OperatorStore + OperatorView + SubscriptionAdmin + Schedule + 'static,
    {
        Self {
            subscriptions: Some(store.clone()),
            schedule: Some(store.clone()),
            ..Self::of_outbox(store)
        }
    }

    /// The use cases of a store that has only an outbox and held records.
    pub fn of_outbox<S: OperatorStore + OperatorView + 'static>(store: &Arc<S>) -> Self {
        Self { store: store.clone(), view: store.clone(), subscriptions: None, schedule: None }
    }
}

impl AsRef<Self> for Operators {
    fn as_ref(&self) -> &Self {
        self
    }
}
