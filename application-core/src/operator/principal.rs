//! Who acts, what for, and how far that reaches.
//!
//! Invariant: a limit that one role names holds for the whole principal: another role never widens it.

use domain_core::identity::{LogicalDestinationId, OperatorId, TenantScope};
use domain_core::permission::Permission;
use std::collections::BTreeSet;

/// Some of a kind, or all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach<T> {
    /// Every one, also those that come later.
    All,
    /// These.
    Only(BTreeSet<T>),
}

impl<T: Ord + Clone> Reach<T> {
    /// Whether this one is among them.
    pub fn covers(&self, one: &T) -> bool {
        match self {
            Self::All => true,
            Self::Only(some) => some.contains(one),
        }
    }

    /// Whether nothing of what is asked for is beyond it; none asks for all.
    pub(crate) fn holds(&self, wanted: Option<&[T]>) -> bool {
        match (self, wanted) {
            (Self::All, _) => true,
            (Self::Only(_), None) => false,
            (some, Some(wanted)) => wanted.iter().all(|one| some.covers(one)),
        }
    }

    fn and(self, other: &Self) -> Self {
        match (self, other) {
            (Self::All, other) => other.clone(),
            (some, Self::All) => some,
            (Self::Only(some), Self::Only(other)) => {
                Self::Only(some.intersection(other).cloned().collect())
            }
        }
    }
}

/// What the profile grants under one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    /// What it allows.
    pub permissions: BTreeSet<Permission>,
    /// At which destinations.
    pub destinations: Reach<LogicalDestinationId>,
    /// For events of which tenants.
    pub tenants: Reach<TenantScope>,
}

/// Somebody whom an adapter has authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// As the audit names it.
    pub name: OperatorId,
    /// What it may do.
    pub permissions: BTreeSet<Permission>,
    /// At which destinations.
    pub destinations: Reach<LogicalDestinationId>,
    /// For events of which tenants.
    pub tenants: Reach<TenantScope>,
}

impl Principal {
    /// Everything, everywhere: whoever owns the database, and the developer of a development profile.
    pub fn owner(name: OperatorId) -> Self {
        Self {
            name,
            permissions: Permission::ALL.iter().copied().collect(),
            destinations: Reach::All,
            tenants: Reach::All,
        }
    }

    /// Permissions add up, limits too.
    pub fn with_roles<'r>(name: OperatorId, roles: impl IntoIterator<Item = &'r Role>) -> Self {
        let nobody = Self {
            name,
            permissions: BTreeSet::new(),
            destinations: Reach::All,
            tenants: Reach::All,
        };
        roles.into_iter().fold(nobody, |mut principal, role| {
            principal.permissions.extend(&role.permissions);
            principal.destinations = principal.destinations.and(&role.destinations);
            principal.tenants = principal.tenants.and(&role.tenants);
            principal
        })
    }

    /// Whether it may, somewhere.
    pub fn may(&self, permission: Permission) -> bool {
        self.permissions.contains(&permission)
    }

    /// Whether it is limited to some destinations or tenants.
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
    fn permissions_add_up_and_so_do_limits() {
        let name = OperatorId::parse("ada").expect("a name");
        let roles = [
            role(Permission::Read, &[]),
            role(Permission::Dispose, &["shop", "stock"]),
            role(Permission::Control, &["shop", "mail"]),
        ];
        let ada = Principal::with_roles(name.clone(), &roles);
        assert!(ada.may(Permission::Read) && ada.may(Permission::Control));
        assert!(!ada.may(Permission::Destroy));
        let reached =
            ["shop", "stock", "mail"].map(|name| ada.destinations.covers(&destination(name)));
        assert_eq!(reached, [true, false, false]);
        assert!(ada.is_limited());
        let nobody = Principal::with_roles(name.clone(), []);
        assert!(Permission::ALL.iter().all(|one| !nobody.may(*one)));
        assert!(!Principal::owner(name).is_limited());
    }
}
