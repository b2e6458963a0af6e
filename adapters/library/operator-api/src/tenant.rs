//! How the console and the CLI name the tenant of an aggregate.

use domain_core::identity::SYSTEM_SCOPE;

const QUALIFIER: &str = " of tenant ";

/// The tenant, unless it is the reserved name that stands for none.
pub fn named(tenant: &str) -> Option<&str> {
    (!tenant.is_empty() && tenant != SYSTEM_SCOPE).then_some(tenant)
}

/// An aggregate's type and id, followed by its tenant if it has one.
pub fn qualify(aggregate: &str, tenant: Option<&str>) -> String {
    match tenant.and_then(named) {
        Some(tenant) => format!("{aggregate}{QUALIFIER}{tenant}"),
        None => aggregate.to_owned(),
    }
}

/// The aggregate and the tenant of an operator's input, if it is written as [`qualify`] writes it.
pub fn split(text: &str) -> Option<(&str, &str)> {
    text.rsplit_once(QUALIFIER)
}
