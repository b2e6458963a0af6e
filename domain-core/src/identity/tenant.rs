//! Tenant ids and tenant scopes.
//! An event's scope is its tenant or else `system`, and is hashed into its ordering key.
//!
//! Invariant: no tenant may be named `system` in any letter case, so it cannot share keys with
//! tenantless events.

use super::text::{IdentityError, canonical, text_identity};
use crate::failure::named;

/// The scope of every event that names no tenant.
pub const SYSTEM_SCOPE: &str = "system";

text_identity!(
    /// One tenant: 1–96 bytes of `[A-Za-z0-9][A-Za-z0-9._:-]*`, but not `system`.
    TenantId,
    check_tenant
);

fn check_tenant(text: &str) -> Result<(), IdentityError> {
    const WHAT: &str = "tenant id";
    canonical(WHAT, text, 96)?;
    if text.eq_ignore_ascii_case(SYSTEM_SCOPE) {
        return Err(IdentityError::Reserved { what: WHAT, word: SYSTEM_SCOPE });
    }
    Ok(())
}

named!(
    /// Whether the events of a deployment name their tenants.
    TenantMode {
        /// An event may name a tenant. One that does not belongs to the scope `system`.
        Optional = "optional",
        /// Every event names its tenant.
        Required = "required",
        /// No event names a tenant.
        Forbidden = "forbidden",
    }
);

impl TenantMode {
    /// Why this mode rejects an event, if it does. `named` is whether the event has a tenant.
    pub fn refusal(self, named: bool) -> Option<&'static str> {
        match (self, named) {
            (Self::Required, false) => {
                Some("missing; this outbox requires a tenant on every event")
            }
            (Self::Forbidden, true) => Some("not allowed; this outbox forbids tenants"),
            _ => None,
        }
    }
}

/// The canonical, non-null scope of one event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantScope(String);

impl TenantScope {
    /// The scope without a tenant.
    pub fn system() -> Self {
        Self(SYSTEM_SCOPE.to_owned())
    }

    /// The scope of one tenant.
    pub fn of(tenant: &TenantId) -> Self {
        Self(tenant.as_str().to_owned())
    }

    /// Reads a stored scope back.
    ///
    /// # Errors
    /// [`IdentityError`] when the text is neither `system` nor a tenant.
    pub fn from_stored(text: &str) -> Result<Self, IdentityError> {
        if text == SYSTEM_SCOPE {
            Ok(Self::system())
        } else {
            TenantId::parse(text).map(|tenant| Self::of(&tenant))
        }
    }

    /// The exact text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for TenantScope {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_is_reserved_in_any_case() {
        for word in ["system", "System", "SYSTEM"] {
            assert_eq!(
                TenantId::parse(word),
                Err(IdentityError::Reserved { what: "tenant id", word: "system" })
            );
        }
        assert!(TenantId::parse("systems").is_ok());
    }

    #[test]
    fn each_mode_enforces_its_tenant_rule() {
        // Whether each mode refuses an event with a tenant, and one without.
        let refused = TenantMode::ALL
            .iter()
            .map(|mode| [true, false].map(|has_tenant| mode.refusal(has_tenant).is_some()));
        let optional = [false, false];
        let required = [false, true];
        let forbidden = [true, false];
        assert!(refused.eq([optional, required, forbidden]));
    }
}
