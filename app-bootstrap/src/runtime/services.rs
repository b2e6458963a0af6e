//! From a profile to adapters that work together.
//!
//! Invariant: every secret that cannot be had is told at once, and before anything is opened.

use crate::brokers::kafka::login::{self, SubscriptionLogins};
use crate::chain;
use crate::config::{Destination, Environment, Profile, Secret};
use crate::runtime::process::ProcessTimer;
use crate::runtime::webhook::callback;
use anyhow::Context as _;
use application_core::clock::Timer as _;
use application_core::health::HealthMonitor;
use application_core::relay::{Observation, Observer as _};
use application_core::store::StoreError;
use contracts::Published;
use domain_core::instant::DatabaseInstant;
use outbound_messaging_kafka::{Configuration, Evidence, Kafka, TopicBinding};
use outbound_persistence_postgres::{Destination as Bound, PostgresStore};
use outbound_telemetry::log_health;
use outbound_traces::Traces;
use secrecy::ExposeSecret as _;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::{Mutex, watch};

/// The profile's key for the relay's URL.
pub(crate) const DATABASE: &str = "database";
/// The wait between two tries to reach a database that is away at the start.
const TRY_EVERY: Duration = Duration::from_secs(1);

/// What a relay is made of.
pub(crate) struct Parts {
    pub(crate) store: Arc<PostgresStore>,
    /// With connections of its own: operators are answered while the relay is busy, and the other way round.
    pub(crate) operators: Arc<PostgresStore>,
    /// Shared by all subscriptions, so that they cannot starve the relay of connections.
    pub(crate) inboxes: Arc<PostgresStore>,
    pub(crate) broker: Arc<Kafka>,
    pub(crate) contracts: Arc<Published>,
    pub(crate) traces: Traces,
    /// Changes whenever secrets were renewed.
    pub(crate) renewed: watch::Sender<()>,
    subscription_logins: Mutex<SubscriptionLogins>,
}

impl Parts {
    /// Opens everything, and waits for a database that is away. Brokers that are away the relay waits for.
    pub(crate) async fn open(profile: &Profile, health: &HealthMonitor) -> anyhow::Result<Self> {
        let operators = Arc::new(operators(profile)?);
        let traces = Traces::from_environment().map_err(|error| anyhow::anyhow!(error));
        let traces = traces.context("traces")?;
        let (store, kafka) = (store(profile, DATABASE, &profile.database), kafka(profile));
        let (store, kafka) = match (store, kafka) {
            (Ok(store), Ok(kafka)) => (Arc::new(store), kafka),
            (Err(one), Err(other)) => anyhow::bail!("{one:#}\n{other:#}"),
            (Err(error), _) | (_, Err(error)) => return Err(error),
        };
        let bound = reach(&store, &operators, profile, health).await?;
        let inboxes = Arc::new(pooled(
            profile,
            DATABASE,
            &profile.database,
            quarter(profile),
        )?);
        check_topics(profile, &bound)?;
        if bound.is_empty() {
            tracing::warn!(
                code = "NOTHING_PUBLISHED",
                "no contracts are published, so appends will fail; run `countersign contracts publish`"
            );
        }
        let contracts = Arc::new(Published::from_catalog(store.clone()));
        let broker = Arc::new(Kafka::start_with(kafka, profile.kafka_options())?);
        // What it finds is asked for when the relay begins.
        let _ = broker.look().await;
        Ok(Self {
            store,
            operators,
            inboxes,
            broker,
            contracts,
            traces,
            renewed: watch::Sender::default(),
            subscription_logins: Mutex::new(SubscriptionLogins::read(profile)),
        })
    }

    /// Goes on with secrets and destinations as they are now.
    pub(crate) async fn renew(&self, profile: &Profile) -> anyhow::Result<()> {
        let kafka = kafka(profile)?;
        // Nothing changes unless all of them work.
        for (key, url) in [(DATABASE, &profile.database), decider(profile)] {
            let tried = async {
                let url = url.read()?;
                let tried = PostgresStore::try_out(url.expose_secret(), is_protected(profile));
                tried.await.map_err(anyhow::Error::from_boxed)?;
                anyhow::Ok(())
            };
            tried.await.context(key)?;
        }
        for subscription in &profile.subscriptions {
            callback(profile, subscription)?;
        }
        check_topics(profile, &self.store.destinations().await?)?;
        let mut logins = self.subscription_logins.lock().await;
        let verified = logins.verify_changes(profile).await?;
        self.broker
            .renew_with(kafka, profile.kafka_options())
            .await?;
        *logins = verified;
        for (store, (key, url)) in [
            (&self.store, (DATABASE, &profile.database)),
            (&self.inboxes, (DATABASE, &profile.database)),
            (&self.operators, decider(profile)),
        ] {
            store.renew(url.read()?.expose_secret(), is_protected(profile))?;
            warn_about_url(key, store);
        }
        self.renewed.send_replace(());
        Ok(())
    }
}

/// Waits for a database that is away; returns what is published there.
async fn reach(
    store: &PostgresStore,
    operators: &PostgresStore,
    profile: &Profile,
    health: &HealthMonitor,
) -> anyhow::Result<Vec<Bound>> {
    loop {
        let read = async {
            let bound = store.destinations().await?;
            Ok((
                bound,
                crate::runtime::development_mark::rejection(profile, store).await?,
            ))
        };
        let error = match read.await {
            Ok((bound, None)) => return Ok(bound),
            Ok((_, Some(reason))) => anyhow::bail!(reason),
            Err(error) => error,
        };
        if let StoreError::Refused { what, .. } = &error {
            anyhow::bail!("cannot read the outbox: {what}");
        }
        health.observe(Observation::StoreAway(chain(&error)));
        log_health(health.take_log_lines());
        ProcessTimer.sleep(TRY_EVERY).await;
        // It may be reached by another URL or password by now.
        for (store, url) in [(store, &profile.database), (operators, decider(profile).1)] {
            if let Ok(url) = url.read() {
                let _ = store.renew(url.expose_secret(), is_protected(profile));
            }
        }
    }
}

/// Lanes belong to the topic that was published; a profile that names another one would send there.
pub(crate) fn check_topics(profile: &Profile, bound: &[Bound]) -> anyhow::Result<()> {
    let published = |id: &str| bound.iter().find(|bound| bound.name == id);
    let wrong = profile.destinations.iter().filter_map(|one| {
        let topic = &published(one.id.as_str())?.topic;
        (*topic != one.topic).then(|| {
            format!(
                "destinations.{}.topic is {}, but the database binds this destination to {topic}; correct the \
                 profile, or run `countersign contracts publish` to switch topics",
                one.id, one.topic
            )
        })
    });
    let wrong: Vec<_> = wrong.collect();
    anyhow::ensure!(wrong.is_empty(), wrong.join("\n"));
    Ok(())
}

/// The store for operators, as the user that the profile has for them.
pub(crate) fn operators(profile: &Profile) -> anyhow::Result<PostgresStore> {
    let (key, url) = decider(profile);
    pooled(profile, key, url, quarter(profile))
}

/// The URL for those who decide, and the profile's key that has it.
pub(crate) fn decider(profile: &Profile) -> (&'static str, &Secret) {
    match &profile.operators_database {
        Some(url) => ("operators.database", url),
        None => (DATABASE, &profile.database),
    }
}

/// The store at a URL that a secret holds; errors name the key that has it.
pub(crate) fn store(
    profile: &Profile,
    key: &'static str,
    url: &Secret,
) -> anyhow::Result<PostgresStore> {
    pooled(
        profile,
        key,
        url,
        profile.max_connections() - 2 * quarter(profile),
    )
}

/// The share of `postgres.max-connections` that operators get, and that all subscriptions get together.
fn quarter(profile: &Profile) -> u32 {
    profile.max_connections() / 4
}

fn pooled(
    profile: &Profile,
    key: &'static str,
    url: &Secret,
    connections: u32,
) -> anyhow::Result<PostgresStore> {
    let open = || {
        let url = url.read()?;
        let store = PostgresStore::at(url.expose_secret(), is_protected(profile), connections)?;
        warn_about_url(key, &store);
        anyhow::Ok(store)
    };
    open().context(key)
}

/// Logs each URL parameter that is not honoured, once per process and before any connection that it could break.
fn warn_about_url(key: &str, store: &PostgresStore) {
    static LOGGED: std::sync::Mutex<BTreeSet<String>> = std::sync::Mutex::new(BTreeSet::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in store.url_warnings() {
        if logged.insert(warning.clone()) {
            tracing::warn!("{key} URL: {warning}");
        }
    }
}

fn is_protected(profile: &Profile) -> bool {
    profile.environment == Environment::Production
}

/// Everything that the producers are made of, with the secrets as they are now.
pub(crate) fn kafka(profile: &Profile) -> anyhow::Result<Configuration> {
    let connection = login::connection(profile, &profile.relay_login())?;
    let evidence = profile.kafka.evidence.as_ref().map(|named| {
        let [document, signature] = named.read().map_err(anyhow::Error::msg)?;
        let environment = profile.environment.as_str();
        Ok(Evidence::verify(
            &document,
            &signature,
            &named.keys,
            environment,
        )?)
    });
    let evidence: anyhow::Result<_> = evidence.transpose();
    let evidence = evidence.context("kafka.evidence")?;
    let binding = |destination: &Destination| {
        let binding = TopicBinding {
            topic: destination.topic.clone(),
            message_bytes: destination.record_bytes,
            in_sync_replicas: destination.minimum_in_sync_replicas,
        };
        (destination.id.clone(), binding)
    };
    Ok(Configuration {
        connection,
        destinations: profile.destinations.iter().map(binding).collect(),
        buffer_bytes: Configuration::BUFFER_BYTES,
        evidence,
    })
}

/// The machine's clock: certificates are judged by it, and nothing else is.
#[expect(
    clippy::disallowed_methods,
    reason = "validity of certificates is a matter of the wall clock"
)]
pub(crate) fn wall_clock() -> DatabaseInstant {
    let since = std::time::SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    DatabaseInstant::from_epoch_micros(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}
