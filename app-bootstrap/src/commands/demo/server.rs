//! `countersign demo` on the PostgreSQL and Kafka of the profile (the configuration file).
//! The crate `portfolio` is the sample application.

use super::account::Account;
use super::{POLL_INTERVAL, commit, relay};
use crate::brokers::kafka;
use crate::commands::publish::{PublishMode, publish};
use crate::commands::serve::connect;
use crate::config::{Environment, Profile};
use crate::runtime::database::{self, DATABASE};
use crate::runtime::process::{ProcessClock, ProcessTimer};
use anyhow::Context as _;
use application_core::clock::Timer as _;
use application_core::health::HealthMonitor;
use contracts::Published;
use domain_core::hashing::Sha256Digest;
use futures_util::FutureExt as _;
use inbound_messaging_kafka::{Configuration, KafkaConsumer};
use library_kafka::read_back_topic;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use portfolio::Business;
use secrecy::ExposeSecret as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// The database connections that the consumer's handler may use at once.
const HANDLER_CONNECTIONS: u32 = 4;

/// Commits, relays and consumes the input's events, and returns the report on them.
pub(super) async fn run(profile: &Profile, input: &str) -> anyhow::Result<Account> {
    profile.require_kafka("the demo")?;
    let development = profile.environment == Environment::Development;
    anyhow::ensure!(
        development,
        "{}: the demo creates tables and appends events, so it requires environment = \"development\"",
        profile.file.display()
    );

    let contracts = portfolio::contracts();
    let destination = contracts.first().map(|contract| &contract.destination);
    let topic = profile
        .destinations
        .iter()
        .find(|entry| Some(&entry.id) == destination)
        .map(|destination| destination.topic.clone());

    // Create the tables, and register the application's event types.
    let owner = database::open(profile, DATABASE, &profile.database)?;
    owner.migrate().await?;
    publish(
        profile,
        &owner,
        &contracts,
        PublishMode::Online,
        crate::commands::publish::AddedPartitions::Unused,
    )
    .await?;
    owner.close().await;

    let health = HealthMonitor::new(Arc::new(ProcessClock::start()));
    let (stores, broker) = connect(profile, &health).await?;
    let store = stores.relay;

    // Commit the input, and relay its events. `refusals` has the errors of rejected lines.
    let business = Business::on_server(profile.database.read()?.expose_secret()).await?;
    let refusals = commit(&business, input).await?;
    let catalog = Arc::new(Published::from_catalog(store.clone()));
    relay(&store, broker.producer(), catalog).await?;

    // Read the topic back, and count the records of each event id.
    let brokers = profile.kafka.brokers.clone();
    let topic = topic.context("the profile lacks [destinations.portfolio-events]")?;
    let topic_to_read = topic.clone();
    let copies_by_id = tokio::task::spawn_blocking(move || {
        let mut copies_by_id = BTreeMap::new();
        read_back_topic(&brokers, &topic_to_read, READ_TIMEOUT, |record| {
            *copies_by_id.entry(record.id.unwrap_or_default().to_owned()).or_default() += 1;
        })?;
        anyhow::Ok(copies_by_id)
    });
    let copies_by_id = copies_by_id.await??;

    // Consume until the application has applied every event that reached the topic.
    let committed = business.committed().await?;
    let published = committed.iter().filter(|id| copies_by_id.contains_key(*id));
    let applied = consume(profile, &store, &business, topic, published.count()).await?;
    Account::of(&business, &*store, &copies_by_id, applied, refusals).await
}

/// Consumes the topic until `published` events are applied or the time is up.
/// Returns the number applied.
async fn consume(
    profile: &Profile,
    store: &PostgresStore,
    business: &Business,
    topic: String,
    published: usize,
) -> anyhow::Result<u64> {
    let url = profile.database.read()?;
    let database = Sha256Digest::of(url.expose_secret().as_bytes()).to_hex();
    let mut configuration = Configuration::new(kafka::configuration(profile)?.connection, &topic);

    // Each database has its own read model, and so needs its own consumer group.
    configuration.group = Some(format!("portfolio-activity-{}", &database[..12]));

    let max_stored = PostgresInbox::MOST_STORED;
    let inbox = store.inbox(
        super::consumer()?,
        portfolio::effect_on_server(),
        HANDLER_CONNECTIONS,
        max_stored,
    );
    let stores = Arc::new(inbox).stores();
    let member = library_consumer::member::Member::new(
        &configuration.topic,
        super::consumer()?,
        stores,
        portfolio::subscription(),
    );
    let consumer = KafkaConsumer::new(configuration, member)?;

    let published = u64::try_from(published)?;
    let all_applied = async {
        while business.applied().await.is_ok_and(|applied| applied.unsigned_abs() < published) {
            ProcessTimer.sleep(POLL_INTERVAL).await;
        }
    };
    consumer.run(timeout(READ_TIMEOUT, all_applied).map(drop)).await?;
    Ok(business.applied().await?.unsigned_abs())
}
