//! `[operators]`: where they are answered, whose tokens let them in, and what each role grants.
//!
//! Invariant: nobody is answered without a token; only development may go without an issuer.

use super::{Value, Values};
use application_core::operator::{Reach, Role};
use domain_core::identity::{LogicalDestinationId, TenantId, TenantScope};
use domain_core::permission::Permission;
use inbound_operator_http::{Issuer, KeySource};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

/// The operators' surface.
#[derive(Debug, Clone)]
pub struct Operators {
    /// Where it listens.
    pub listen: SocketAddr,
    /// Whose tokens count; without one, in development, a token is drawn at the start.
    pub issuer: Option<Issuer>,
}

const ROLES: &str = "operators.roles.";

/// What the keys say together.
pub(super) fn of(values: &Values<'_>, folder: &Path) -> Option<Operators> {
    let listen = values.maybe_text("operators.listen")?;
    let issuer = values.maybe_text("operators.issuer").map(|name| Issuer {
        name: name.to_owned(),
        audience: values.text("operators.audience").to_owned(),
        roles_claim: values.text("operators.roles-claim").to_owned(),
        keys: match values.text("operators.keys") {
            url if url.starts_with("https://") => KeySource::Url(url.to_owned()),
            path => KeySource::File(folder.join(path)),
        },
        roles: roles(values),
    });
    Some(Operators {
        listen: listen.parse().expect("checked before"),
        issuer,
    })
}

/// What no key can tell alone.
pub(super) fn check(values: &Values<'_>, production: bool, refuse: &mut impl FnMut(&str, &str)) {
    let [listen, issuer, keys] =
        ["listen", "issuer", "keys"].map(|key| values.maybe_text(&format!("operators.{key}")));
    if issuer.is_some() != keys.is_some() {
        let missing = if issuer.is_none() { "issuer" } else { "keys" };
        refuse(
            &format!("operators.{missing}"),
            "missing; operators.issuer and operators.keys must be set together",
        );
    }
    if let Some(listen) = listen.filter(|_| production) {
        if issuer.is_none() && keys.is_none() {
            refuse(
                "operators.issuer",
                "missing; in production, operators.listen requires a token issuer: set operators.issuer and \
                 operators.keys",
            );
        }
        let loopback = |address: SocketAddr| address.ip().is_loopback();
        if !listen.parse().is_ok_and(loopback) {
            refuse(
                "operators.listen",
                "must be a loopback address in production, because the endpoint has no TLS; put a TLS proxy in front \
                 of it",
            );
        }
    }
    for (name, entries) in lists(values) {
        let wrong = match name.rsplit('.').next() {
            Some("permissions") => entries
                .iter()
                .any(|one| Permission::from_name(one).is_none())
                .then(|| {
                    let all: Vec<_> = Permission::ALL.iter().map(|one| one.as_str()).collect();
                    format!(
                        "unknown permission; each entry must be one of \"{}\"",
                        all.join("\", \"")
                    )
                }),
            Some("destinations") => entries
                .iter()
                .any(|one| !values.topics().any(|(_, id, _)| id == one))
                .then(|| {
                    "unknown destination; each entry must be one of the profile's destinations"
                        .to_owned()
                }),
            _ => entries
                .iter()
                .find_map(|one| TenantId::parse(one.as_str()).err())
                .map(|error| error.to_string()),
        };
        if let Some(wrong) = wrong {
            refuse(name, &wrong);
        }
    }
}

/// Every list of every role, by its key.
fn lists<'s>(values: &Values<'s>) -> impl Iterator<Item = (&'s str, &'s [String])> {
    values.0.iter().filter_map(|setting| match &setting.value {
        Some(Value::Texts(texts)) if setting.name.starts_with(ROLES) => {
            Some((setting.name.as_str(), texts.as_slice()))
        }
        _ => None,
    })
}

fn roles(values: &Values<'_>) -> BTreeMap<String, Role> {
    let mut roles = BTreeMap::new();
    for (name, entries) in lists(values) {
        let (role, key) = name[ROLES.len()..].rsplit_once('.').expect("a role's key");
        let role = roles.entry(role.to_owned()).or_insert_with(|| Role {
            permissions: BTreeSet::new(),
            destinations: Reach::All,
            tenants: Reach::All,
        });
        match key {
            "permissions" => {
                role.permissions = entries
                    .iter()
                    .filter_map(|one| Permission::from_name(one))
                    .collect();
            }
            "destinations" => {
                let ids = entries
                    .iter()
                    .filter_map(|one| LogicalDestinationId::parse(one.as_str()).ok());
                role.destinations = Reach::Only(ids.collect());
            }
            _ => {
                let ids = entries
                    .iter()
                    .filter_map(|one| TenantId::parse(one.as_str()).ok());
                role.tenants = Reach::Only(ids.map(|one| TenantScope::of(&one)).collect());
            }
        }
    }
    roles
}
