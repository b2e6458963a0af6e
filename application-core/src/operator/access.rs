//! Permission checks, and the narrowing of filters to a principal's *reach*: the destinations and
//! tenants to which its permissions apply.

use super::ports::{Filter, Refusal};
use super::{Principal, Reach};
use crate::store::StoreError;
use domain_core::identity::LogicalDestinationId;
use domain_core::permission::Permission;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Denial {
    /// The resource does not exist, or the principal may not see it.
    #[error("the resource was not found, or your roles do not allow you to see it; check the id")]
    Unknown,
    /// A permission is missing.
    #[error("permission denied: this needs a role with the permission {0}")]
    Missing(Permission),
    /// The request covers destinations or tenants outside the principal's roles.
    #[error(
        "permission denied: this covers destinations or tenants outside those that your roles allow"
    )]
    Beyond,
    /// The current state does not allow the action.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Denial {
    /// The reason in the audit log.
    /// These texts are hashed and searched for, so they do not follow the messages.
    pub(super) fn audit_reason(&self) -> String {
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

/// Requires every permission in `needed`, and then `in_reach`: the caller's check that the request
/// is within the principal's destinations and tenants.
pub(crate) fn authorize(
    principal: &Principal,
    in_reach: bool,
    needed: &[Permission],
) -> Result<(), Denial> {
    require(principal, needed)?;
    in_reach.then_some(()).ok_or(Denial::Beyond)
}

/// Checks the permissions alone, whatever the principal's destinations and tenants.
pub(super) fn require(principal: &Principal, needed: &[Permission]) -> Result<(), Denial> {
    match needed.iter().find(|permission| !principal.may(**permission)) {
        Some(missing) => Err(Denial::Missing(*missing)),
        None => Ok(()),
    }
}

pub(crate) fn may_read(principal: &Principal) -> Result<(), Denial> {
    require(principal, &[Permission::Read])
}

/// Requires the read permission for every destination and tenant.
pub(super) fn may_read_all(principal: &Principal) -> Result<(), Denial> {
    authorize(principal, !principal.is_limited(), &[Permission::Read])
}

/// Whether the principal's roles cover a destination for all tenants, as an action on its topic or
/// lanes requires.
pub(crate) fn covers_destination(
    principal: &Principal,
    destination: &LogicalDestinationId,
) -> bool {
    principal.tenants == Reach::All && principal.destinations.covers(destination)
}

/// Narrows a filter to the principal's destinations and tenants.
pub(crate) fn within_reach(principal: &Principal, filter: Filter) -> Filter {
    Filter {
        destinations: narrowed(&principal.destinations, filter.destinations),
        tenants: narrowed(&principal.tenants, filter.tenants),
        ..filter
    }
}

/// The requested values that `reach` allows. `None` means all values.
pub(crate) fn narrowed<T: Ord + Clone>(reach: &Reach<T>, wanted: Option<Vec<T>>) -> Option<Vec<T>> {
    match (reach, wanted) {
        (Reach::All, wanted) => wanted,
        (Reach::Only(some), None) => Some(some.iter().cloned().collect()),
        (reach, Some(mut wanted)) => {
            wanted.retain(|name| reach.covers(name));
            Some(wanted)
        }
    }
}
