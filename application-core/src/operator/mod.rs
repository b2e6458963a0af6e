//! What accountable people see and do: the one way to the operators' ports.
//!
//! Invariant: nothing is shown or done before the principal's permission and reach were looked at here. Who may
//! not see an event learns nothing of it, not even that it exists. A denied act is noted in the audit.

mod audit;
mod available;
pub mod execute;
mod outbox;
mod payload;
pub mod ports;
mod principal;
pub(crate) mod queries;
mod replay_steps;
mod subscriptions;

pub use audit::Approval;
pub use available::{AvailableActions, RequeueObstacle};
pub use outbox::{ActionRequest, Justification};
pub use principal::{Principal, Reach, Role};

use crate::operator::ports::{OperatorStore, OperatorView, Refusal};
use crate::store::StoreError;
use domain_core::permission::Permission;
use std::sync::Arc;

/// The use cases of operators, on their ports.
#[derive(Clone)]
pub struct Operators {
    /// What changes something.
    pub store: Arc<dyn OperatorStore>,
    /// What only looks.
    pub view: Arc<dyn OperatorView>,
}

/// Why a principal does not get what it asked for.
#[derive(Debug, thiserror::Error)]
pub enum Denial {
    /// There is none, or none that the principal may know of.
    #[error("the resource was not found, or your roles do not allow you to see it; check the id")]
    Unknown,
    /// A permission is missing.
    #[error("permission denied: this needs a role with the permission {0}")]
    Missing(Permission),
    /// It touches more than the principal's destinations or tenants.
    #[error(
        "permission denied: this covers destinations or tenants outside those that your roles allow"
    )]
    Beyond,
    /// The outbox does not allow it now.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The store has no answer.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Denial {
    /// The reason in the audit log. These texts are hashed and searched for, so they do not follow the messages.
    fn audit_reason(&self) -> String {
        match self {
            Self::Unknown => "there is none, or none that you may know of".to_owned(),
            Self::Missing(permission) => format!("the permission {permission} is missing"),
            Self::Beyond => {
                "this reaches beyond the destinations or tenants of your roles".to_owned()
            }
            Self::Refused(Refusal::NoCompensation) => {
                "no event of this outbox with that id names this one as its causation_id".to_owned()
            }
            other => other.to_string(),
        }
    }
}

pub(crate) fn authorize(
    who: &Principal,
    in_reach: bool,
    needed: &[Permission],
) -> Result<(), Denial> {
    match needed.iter().find(|permission| !who.may(**permission)) {
        Some(missing) => Err(Denial::Missing(*missing)),
        None => in_reach.then_some(()).ok_or(Denial::Beyond),
    }
}
