//! The connection pools of a serving process: creates them, waits for the database at startup, and
//! gives them new URLs when the profile or a secret changes.

use super::pool::{self, log_url_warnings};
use super::url::{DATABASE, DatabaseUrl};
use crate::chain;
use crate::config::{self, Part, Profile};
use crate::runtime::process::ProcessTimer;
use crate::runtime::{development_mark, schema_watch};
use anyhow::Context as _;
use application_core::catalog::compare_topics;
use application_core::clock::Timer as _;
use application_core::health::HealthMonitor;
use application_core::relay::{Observation, RelayObserver as _};
use application_core::store::StoreError;
use outbound_persistence_postgres::{Destination, PostgresStore};
use outbound_telemetry::log_entries;
use secrecy::{ExposeSecret as _, SecretString};
use std::sync::Arc;
use std::time::Duration;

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

/// What a database that has answered means for the process's startup.
enum Startup {
    /// The process may go on if its topics are those of these published destinations.
    Allowed(Vec<Destination>),
    /// The database is marked for development, and this profile must not use it.
    Rejected { reason: &'static str },
}

impl Stores {
    /// Creates the pools without connecting.
    pub(crate) fn new(profile: &Profile) -> anyhow::Result<Self> {
        let operators = pool::open_for_operators(profile)?;
        let relay = pool::open(profile, DATABASE, &profile.database)?;
        let inboxes = pool::open_for_subscriptions(profile)?;
        Ok(Self {
            // The second connection keeps one slow job from delaying an event or the lease renewal.
            relay: Arc::new(relay.with_idle_connections(2)),
            operators: Arc::new(operators.with_idle_connections(1)),
            inboxes: Arc::new(inboxes.with_idle_connections(1)),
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
        loop {
            match self.read_startup(profile).await {
                Ok(Startup::Allowed(published)) => return check_topics(profile, &published),
                Ok(Startup::Rejected { reason }) => anyhow::bail!(reason),
                Err(StoreError::Refused { what, .. }) => {
                    let dropped = schema_watch::dropped_tables(&self.relay).await;
                    anyhow::bail!("cannot read the outbox: {}", dropped.unwrap_or(what))
                }
                Err(error) => health.observe(Observation::StoreAway(chain(&error))),
            }

            log_entries(health.take_log_entries());
            ProcessTimer.sleep(RETRY_INTERVAL).await;
            self.use_corrected_urls(profile);
        }
    }

    async fn read_startup(&self, profile: &Profile) -> Result<Startup, StoreError> {
        let published = self.relay.destinations().await?;
        Ok(match development_mark::rejection(profile, &self.relay).await? {
            Some(reason) => Startup::Rejected { reason },
            None => Startup::Allowed(published),
        })
    }

    /// Reads the URLs again, because one may have been corrected in its secret or in the profile's
    /// file. A pool keeps its URL if the new one is invalid.
    fn use_corrected_urls(&self, profile: &Profile) {
        let file = config::load(&profile.file).ok();
        let parts = [Part::Database, Part::OperatorDatabase];
        let newest = profile.with_parts(file.as_ref().unwrap_or(profile), &parts);

        for (store, url) in [
            (&self.relay, DatabaseUrl::of_relay(&newest)),
            (&self.inboxes, DatabaseUrl::of_relay(&newest)),
            (&self.operators, DatabaseUrl::of_operators(&newest)),
        ] {
            drop(url.read().and_then(|value| switch(profile, store, url.key, &value)));
        }
    }

    /// Switches the pools that use the relay's URL to its current value.
    pub(crate) async fn reload_relay_url(&self, profile: &Profile) -> anyhow::Result<()> {
        let mut stores = vec![&*self.relay, &*self.inboxes];
        if profile.operators_database.is_none() {
            stores.push(&self.operators);
        }
        log_in_and_switch(profile, DatabaseUrl::of_relay(profile), &stores).await
    }

    /// Switches the operators' pool to the current value of its URL, which is the relay's if the
    /// profile no longer has another.
    pub(crate) async fn reload_operator_url(&self, profile: &Profile) -> anyhow::Result<()> {
        log_in_and_switch(profile, DatabaseUrl::of_operators(profile), &[&self.operators]).await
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

/// Switches pools to a URL if a login with it succeeds. The old connections play no part, because
/// the old credentials or server may be gone already.
async fn log_in_and_switch(
    profile: &Profile,
    url: DatabaseUrl<'_>,
    stores: &[&PostgresStore],
) -> anyhow::Result<()> {
    let value = url.read()?;
    let login = PostgresStore::try_out(value.expose_secret(), profile.postgres.tls_policy).await;
    login.map_err(anyhow::Error::from_boxed).context(url.key)?;

    stores.iter().try_for_each(|store| switch(profile, store, url.key, &value))
}

fn switch(
    profile: &Profile,
    store: &PostgresStore,
    key: &'static str,
    url: &SecretString,
) -> anyhow::Result<()> {
    store.renew(url.expose_secret(), profile.postgres.tls_policy).context(key)?;
    log_url_warnings(key, store);
    Ok(())
}
