//! The stored form of the principal that submitted a command.
//!
//! Invariant: decoding never widens access.
//! A permission, destination or tenant that this release cannot read is dropped.

use application_core::operator::{Principal, Reach};
use domain_core::identity::{OperatorId, TenantScope};
use domain_core::permission::Permission;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) fn encode(principal: &Principal) -> String {
    let permissions: Vec<_> =
        principal.permissions.iter().map(|permission| permission.as_str()).collect();
    json!({
        "name": principal.name.as_str(),
        "permissions": permissions,
        "destinations": encode_reach(&principal.destinations),
        "tenants": encode_reach(&principal.tenants),
    })
    .to_string()
}

/// A command that was admitted without a stored principal runs as `unknown`, with no permissions.
pub(super) fn decode(stored: Option<&str>) -> Principal {
    let stored: Value = stored.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let name = stored["name"].as_str().and_then(|name| name.parse().ok());
    Principal {
        name: name.unwrap_or_else(|| OperatorId::parse("unknown").expect("a valid name")),
        permissions: names(&stored["permissions"], Permission::from_name),
        destinations: decode_reach(&stored["destinations"], |name| name.parse().ok()),
        tenants: decode_reach(&stored["tenants"], |name| TenantScope::from_stored(name).ok()),
    }
}

fn encode_reach<T: AsRef<str>>(reach: &Reach<T>) -> Value {
    match reach {
        Reach::All => "all".into(),
        Reach::Only(some) => some.iter().map(T::as_ref).collect(),
    }
}

fn decode_reach<T: Ord>(stored: &Value, parse: impl Fn(&str) -> Option<T>) -> Reach<T> {
    match stored.as_str() {
        Some("all") => Reach::All,
        _ => Reach::Only(names(stored, parse)),
    }
}

fn names<T: Ord>(list: &Value, parse: impl Fn(&str) -> Option<T>) -> BTreeSet<T> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(|name| parse(name.as_str()?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_permissions_and_limits() {
        let mut principal = Principal::owner("ada".parse().unwrap());
        principal.tenants = Reach::Only([TenantScope::from_stored("acme").unwrap()].into());
        assert_eq!(decode(Some(&encode(&principal))), principal);
    }

    #[test]
    fn a_missing_principal_has_no_access() {
        let unknown = decode(None);
        assert!(unknown.permissions.is_empty());
        assert_eq!(unknown.tenants, Reach::Only(BTreeSet::new()));
    }
}
