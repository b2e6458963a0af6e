//! Opens the profile's PostgreSQL connection pools.
//!
//! Invariant: an error names the profile key of a URL, never the URL.

use crate::chain;
use crate::config::{self, Part, Profile, Secret, keys};
use crate::runtime::development_mark;
use crate::runtime::process::ProcessTimer;
use anyhow::Context as _;
use application_core::catalog::compare_topics;
use application_core::clock::Timer as _;
use application_core::health::HealthMonitor;
use application_core::relay::{Observation, RelayObserver as _};
use application_core::store::StoreError;
use outbound_persistence_postgres::{Destination, PostgresStore};
use outbound_telemetry::log_entries;
use secrecy::{ExposeSecret as _, SecretString};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The profile key of the relay's URL.
pub(crate) const DATABASE: &str = keys::DATABASE.name;
/// The profile key of the URL for operator actions.
pub(super) const OPERATOR_DATABASE: &str = keys::OPERATORS_DATABASE.name;
/// The delay between connection attempts at startup.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The pools of a process. They are separate so that one kind of work cannot starve another of
/// connections.
#[derive(Clone)]
pub(crate) struct Stores {
    /// For the relay and the background jobs.
    pub(crate) relay: Arc<PostgresStore>,
    /// For the operator API and bulk actions, as the user of `operators.database`.
    pub(crate) operators: Arc<PostgresStore>,
    /// Shared by all subscriptions.
    pub(crate) inboxes: Arc<PostgresStore>,
}

impl Stores {
    /// Creates the pools without connecting.
    pub(crate) fn new(profile: &Profile) -> anyhow::Result<Self> {
        let url = &profile.database;
        let inboxes = pool(profile, DATABASE, url, quarter(profile));
        Ok(Self {
            operators: Arc::new(open_for_operators(profile)?.with_idle_connections(1)),
            // The second connection keeps one slow job from delaying an event or the lease renewal.
            relay: Arc::new(open(profile, DATABASE, url)?.with_idle_connections(2)),
            inboxes: Arc::new(
                inboxes?.with_required_role("countersign_consumer").with_idle_connections(1),
            ),
        })
    }

    /// Uses one pool for everything.
    pub(crate) fn shared(store: &Arc<PostgresStore>) -> Self {
        Self { relay: Arc::clone(store), operators: Arc::clone(store), inboxes: Arc::clone(store) }
    }

    /// The pool for the process's own audit entries. Without an operator endpoint, the operators'
    /// URL may be meant for the CLI alone.
    pub(crate) fn auditing(&self, profile: &Profile) -> &PostgresStore {
        if profile.operators.is_some() { &self.operators } else { &self.relay }
    }

    /// Waits until the database is available, and checks that this profile may relay from it.
    pub(crate) async fn connect(
        &self,
        profile: &Profile,
        health: &HealthMonitor,
    ) -> anyhow::Result<()> {
        let published = loop {
            let read = async {
                let published = self.relay.destinations().await?;
                let rejection = development_mark::rejection(profile, &self.relay).await?;
                Ok((published, rejection))
            };

            match read.await {
                Ok((published, None)) => break published,
                Ok((_, Some(reason))) => anyhow::bail!(reason),
                Err(StoreError::Refused { what, .. }) => {
                    let dropped = super::schema_watch::dropped_tables(&self.relay).await;
                    anyhow::bail!("cannot read the outbox: {}", dropped.unwrap_or(what))
                }
                Err(error) => health.observe(Observation::StoreAway(chain(&error))),
            }

            log_entries(health.take_log_entries());
            ProcessTimer.sleep(RETRY_INTERVAL).await;
            // A URL may have been corrected meanwhile, in its secret or in the profile's file.
            let file = config::load(&profile.file).ok();
            let urls = [Part::Database, Part::OperatorDatabase];
            let newest = profile.with_parts(file.as_ref().unwrap_or(profile), &urls);
            for (store, (key, url)) in self.with_urls(&newest) {
                drop(switch(profile, store, key, url));
            }
        };
        check_topics(profile, &published)
    }

    /// Logs in with the current value of a URL, and then switches the pools that use it. The old
    /// connections play no part, because the old credentials or server may be gone already.
    pub(crate) async fn reload(&self, profile: &Profile, key: &'static str) -> anyhow::Result<()> {
        let mut pools = self.with_urls(profile).to_vec();
        match key {
            // If the key was removed, this pool goes back to `database`.
            OPERATOR_DATABASE => pools = vec![(self.operators.as_ref(), operator_url(profile))],
            _ => pools.retain(|(_, (source, _))| *source == key),
        }

        let (_, (key, url)) = pools[0];
        let url = read_url(url).context(key)?;
        let url = url.expose_secret();
        let login = PostgresStore::try_out(url, profile.postgres.tls_policy).await;
        login.map_err(anyhow::Error::from_boxed).context(key)?;
        for (store, _) in pools {
            store.renew(url, profile.postgres.tls_policy).context(key)?;
            log_url_warnings(key, store);
        }
        Ok(())
    }

    fn with_urls<'a>(
        &'a self,
        profile: &'a Profile,
    ) -> [(&'a PostgresStore, (&'static str, &'a Secret)); 3] {
        [
            (self.relay.as_ref(), (DATABASE, &profile.database)),
            (self.inboxes.as_ref(), (DATABASE, &profile.database)),
            (self.operators.as_ref(), operator_url(profile)),
        ]
    }
}

/// A pool of the relay's size. `key` is the profile key or option that `url` came from.
pub(crate) fn open(
    profile: &Profile,
    key: &'static str,
    url: &Secret,
) -> anyhow::Result<PostgresStore> {
    let role = match key {
        DATABASE => "countersign_relay",
        _ => "countersign_operator",
    };
    let connections = profile.postgres.max_connections - 2 * quarter(profile);
    Ok(pool(profile, key, url, connections)?.with_required_role(role))
}

/// A pool for operator actions.
pub(crate) fn open_for_operators(profile: &Profile) -> anyhow::Result<PostgresStore> {
    let (key, url) = operator_url(profile);
    Ok(pool(profile, key, url, quarter(profile))?.with_required_role("countersign_operator"))
}

/// The URL for operator actions, and its profile key.
pub(crate) fn operator_url(profile: &Profile) -> (&'static str, &Secret) {
    match &profile.operators_database {
        Some(url) => (OPERATOR_DATABASE, url),
        None => (DATABASE, &profile.database),
    }
}

/// Rejects a profile whose topics differ from the published ones, because it would send events to
/// the wrong topic.
pub(crate) fn check_topics(profile: &Profile, published: &[Destination]) -> anyhow::Result<()> {
    let differences = compare_topics(&profile.desired_destinations(), published);
    let errors = Vec::from_iter(differences.iter().map(ToString::to_string));
    anyhow::ensure!(errors.is_empty(), errors.join("\n"));

    Ok(())
}

/// The share of `postgres.max-connections` that operators get, and that all subscriptions get
/// together.
fn quarter(profile: &Profile) -> u32 {
    profile.postgres.max_connections / 4
}

/// A common mistake in a PostgreSQL URL. The parser's error would blame its ports and parameters.
#[derive(Debug, thiserror::Error)]
enum NotAUrl {
    #[error(
        "the URL is in quotes; remove them (Docker's --env-file keeps quotes as a part of the value)"
    )]
    Quoted,
    #[error("variables are not expanded here; write \"secret://env/NAME\" to read one")]
    Variable,
    #[error(
        "not a URL such as postgres://USER:PASSWORD@HOST:5432/DATABASE; it must start with postgres://"
    )]
    Scheme,
    #[error("a `#` in the password ends the URL; write it as %23")]
    NumberSign,
}

/// Whether a `#` cuts the credentials short, so that the user would be taken for the host.
fn has_number_sign_in_credentials(url: &str) -> bool {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    rest.split_once('#')
        .is_some_and(|(before, after)| !before.contains(['/', '?']) && after.contains('@'))
}

fn read_url(url: &Secret) -> anyhow::Result<SecretString> {
    let url = url.read()?;
    let text = url.expose_secret();
    let mistake = match text.chars().next() {
        Some('"' | '\'' | '`' | '“' | '‘') => NotAUrl::Quoted,
        Some('$') => NotAUrl::Variable,
        _ if !outbound_persistence_postgres::has_postgresql_scheme(text) => NotAUrl::Scheme,
        _ if has_number_sign_in_credentials(text) => NotAUrl::NumberSign,
        _ => return Ok(url),
    };
    Err(mistake.into())
}

fn pool(
    profile: &Profile,
    key: &'static str,
    url: &Secret,
    connections: u32,
) -> anyhow::Result<PostgresStore> {
    let url = read_url(url).context(key)?;
    let mut store =
        PostgresStore::at(url.expose_secret(), profile.postgres.tls_policy, connections)
            .context(key)?;
    if profile.postgres.has_changing_address {
        store = store.with_changing_address();
    }

    log_url_warnings(key, &store);
    Ok(store.with_encoders(outbound_schema_registry::encoder))
}

fn switch(profile: &Profile, store: &PostgresStore, key: &str, url: &Secret) -> anyhow::Result<()> {
    store.renew(read_url(url)?.expose_secret(), profile.postgres.tls_policy)?;
    log_url_warnings(key, store);
    Ok(())
}

/// Logs each URL parameter that is not honoured, once per process and before any connection that it
/// could break.
fn log_url_warnings(key: &str, store: &PostgresStore) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in store.url_warnings() {
        if logged.insert(warning.clone()) {
            tracing::warn!("{key} URL: {warning}");
        }
    }
}
