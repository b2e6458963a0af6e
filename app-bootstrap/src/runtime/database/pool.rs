//! Creates connection pools, which connect on first use.
//!
//! `postgres.max-connections` is divided among a process's three pools: a quarter for operator
//! actions, a quarter for all subscriptions together, and the rest for the relay.

use super::url::{DATABASE, DatabaseUrl};
use crate::config::{Profile, Secret};
use anyhow::Context as _;
use outbound_persistence_postgres::PostgresStore;
use secrecy::ExposeSecret as _;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// A pool of the relay's size. `key` is the profile key or option that `secret` came from. Only the
/// URL of [`DATABASE`] is the relay's; any other is an operator's.
pub(crate) fn open(
    profile: &Profile,
    key: &'static str,
    secret: &Secret,
) -> anyhow::Result<PostgresStore> {
    let role = if key == DATABASE { "countersign_relay" } else { "countersign_operator" };
    let connections = profile.postgres.max_connections - 2 * quarter_of_connections(profile);
    Ok(create(profile, DatabaseUrl { key, secret }, connections)?.with_required_role(role))
}

/// A pool for operator actions.
pub(crate) fn open_for_operators(profile: &Profile) -> anyhow::Result<PostgresStore> {
    let pool =
        create(profile, DatabaseUrl::of_operators(profile), quarter_of_connections(profile))?;
    Ok(pool.with_required_role("countersign_operator"))
}

/// The pool that all subscriptions share.
pub(super) fn open_for_subscriptions(profile: &Profile) -> anyhow::Result<PostgresStore> {
    let pool = create(profile, DatabaseUrl::of_relay(profile), quarter_of_connections(profile))?;
    Ok(pool.with_required_role("countersign_consumer"))
}

fn quarter_of_connections(profile: &Profile) -> u32 {
    profile.postgres.max_connections / 4
}

fn create(
    profile: &Profile,
    url: DatabaseUrl<'_>,
    connections: u32,
) -> anyhow::Result<PostgresStore> {
    let value = url.read()?;
    let mut store =
        PostgresStore::at(value.expose_secret(), profile.postgres.tls_policy, connections)
            .context(url.key)?;
    if profile.postgres.has_changing_address {
        store = store.with_changing_address();
    }

    log_url_warnings(url.key, &store);
    Ok(store.with_encoders(outbound_schema_registry::encoder))
}

/// Logs each URL parameter that is not honoured, once per process and before any connection that it
/// could break.
pub(super) fn log_url_warnings(key: &str, store: &PostgresStore) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in store.url_warnings() {
        if logged.insert(warning.clone()) {
            tracing::warn!("{key} URL: {warning}");
        }
    }
}
