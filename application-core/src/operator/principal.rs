//! Authenticated operators and their roles.
//!
//! Invariant: a destination or tenant restriction in any role applies to the whole principal.
//! Another role never widens it.

use domain_core::identity::{LogicalDestinationId, OperatorId, TenantScope};
use domain_core::permission::Permission;
use std::collections::BTreeSet;

/// The destinations or tenants that a role or principal may access.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach<T> {
    /// All values, including those added later.
    All,
    /// Only the listed values.
    Only(BTreeSet<T>),
}

impl<T: Ord + Clone> Reach<T> {
    /// Whether access to this value is allowed.
    pub fn covers(&self, one: &T) -> bool {
        match self {
            Self::All => true,
            Self::Only(some) => some.contains(one),
        }
    }

    /// Whether access to every value in `wanted` is allowed.
    /// `None` requests all values, which only `All` allows.
    pub(crate) fn holds(&self, wanted: Option<&[T]>) -> bool {
        match (self, wanted) {
            (Self::All, _) => true,
            (Self::Only(_), None) => false,
            (some, Some(wanted)) => wanted.iter().all(|name| some.covers(name)),
        }
    }

    fn intersect(self, other: &Self) -> Self {
        match (self, other) {
            (Self::All, other) => other.clone(),
            (some, Self::All) => some,
            (Self::Only(some), Self::Only(other)) => {
                Self::Only(some.intersection(other).cloned().collect())
            }
        }
    }
}

/// A role defined in the profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    /// The permissions that the role grants.
    pub permissions: BTreeSet<Permission>,
    /// The destinations that the role is restricted to.
    pub destinations: Reach<LogicalDestinationId>,
    /// The tenants that the role is restricted to.
    pub tenants: Reach<TenantScope>,
}

/// An operator that an adapter has authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The name recorded in the audit log.
    pub name: OperatorId,
    /// The granted permissions.
    pub permissions: BTreeSet<Permission>,
    /// The destinations that the permissions apply to.
    pub destinations: Reach<LogicalDestinationId>,
    /// The tenants that the permissions apply to.
    pub tenants: Reach<TenantScope>,
}

impl Principal {
    /// An unrestricted principal with all permissions, for the database owner and for development
    /// profiles.
    pub fn owner(name: OperatorId) -> Self {
        Self {
            name,
            permissions: Permission::ALL.iter().copied().collect(),
            destinations: Reach::All,
            tenants: Reach::All,
        }
    }

    /// Combines roles: the union of their permissions, and the intersection of their destinations
    /// and tenants.
    pub fn with_roles<'r>(name: OperatorId, roles: impl IntoIterator<Item = &'r Role>) -> Self {
        let unprivileged = Self {
            name,
            permissions: BTreeSet::new(),
            destinations: Reach::All,
            tenants: Reach::All,
        };

        roles.into_iter().fold(unprivileged, |mut principal, role| {
            principal.permissions.extend(&role.permissions);
            principal.destinations = principal.destinations.intersect(&role.destinations);
            principal.tenants = principal.tenants.intersect(&role.tenants);
            principal
        })
    }

    /// Whether the principal has a permission. Destinations and tenants must be checked separately.
    pub fn may(&self, permission: Permission) -> bool {
        self.permissions.contains(&permission)
    }

    /// Whether the principal is restricted to some destinations or tenants.
    pub fn is_limited(&self) -> bool {
        self.destinations != Reach::All || self.tenants != Reach::All
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn destination(name: &str) -> LogicalDestinationId {
        LogicalDestinationId::parse(name).expect("a destination")
    }

    /// A role for these destinations, or for all if none is listed.
    fn role(permission: Permission, destinations: &[&str]) -> Role {
        Role {
            permissions: [permission].into(),
            destinations: match destinations {
                [] => Reach::All,
                some => Reach::Only(some.iter().map(|name| destination(name)).collect()),
            },
            tenants: Reach::All,
        }
    }

    #[test]
    fn combines_the_permissions_and_the_limits_of_roles() {
        let name = OperatorId::parse("ada").expect("a name");
        let roles = [
            role(Permission::Read, &[]),
            role(Permission::Dispose, &["shop", "stock"]),
            role(Permission::Control, &["shop", "mail"]),
        ];
        let ada = Principal::with_roles(name.clone(), &roles);
        assert!(ada.may(Permission::Read) && ada.may(Permission::Control));
        assert!(!ada.may(Permission::Destroy));

        // Only `shop` is allowed by both restricted roles.
        let reached =
            ["shop", "stock", "mail"].map(|name| ada.destinations.covers(&destination(name)));
        assert_eq!(reached, [true, false, false]);
        assert!(ada.is_limited());

        let unprivileged = Principal::with_roles(name.clone(), []);
        assert!(Permission::ALL.iter().all(|one| !unprivileged.may(*one)));
        assert!(!Principal::owner(name).is_limited());
    }
}
