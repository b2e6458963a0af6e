//! Wires the CDC use cases to PostgreSQL, Kafka and Kafka Connect. Under CDC, a Debezium connector
//! publishes the outbox's events instead of the relay.

use crate::brokers::kafka::login;
use crate::config::{Part, Profile};
use crate::runtime::database::Stores;
use crate::runtime::process::ProcessTimer;
use crate::runtime::webhook::connect_client;
use crate::runtime::{LiveProfile, Runtime};
use application_core::debezium::cdc::{Cdc, CdcMonitor, watch_unconfigured};
use application_core::debezium::ports::cdc::CdcStore as _;
use application_core::history::ports::topic_reader::TopicReader as _;
use domain_core::cdc::ConnectorRole;
use domain_core::identity::LogicalDestinationId;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The use cases, with the secrets as they are now.
pub(crate) fn open(profile: &Profile, store: Arc<PostgresStore>) -> anyhow::Result<Cdc> {
    let connect = connect_client(profile)?;
    let connection = login::connection(profile, &profile.relay_login())?;
    Ok(Cdc {
        store,
        connect: Arc::new(connect),
        topics: Arc::new(KafkaTopicReader::new(connection)),
        settings: profile.cdc_settings(),
    })
}

/// Each destination's partition count while a connector is active, when the relay's principal may
/// lack the Write ACL that the producer's own probe requires. `None` if no connector is active.
pub(crate) async fn partitions(
    profile: &Profile,
    store: &PostgresStore,
) -> anyhow::Result<Option<BTreeMap<LogicalDestinationId, i32>>> {
    if profile.cdc.connect_endpoint().is_none() {
        return Ok(None);
    }

    let connector = store.connector(ConnectorRole::Production).await?;
    if !connector.is_some_and(|connector| connector.active) {
        return Ok(None);
    }

    let reader = KafkaTopicReader::new(login::connection(profile, &profile.relay_login())?);
    let mut counts = BTreeMap::new();
    for destination in &profile.destinations {
        let partitions = reader.end_offsets(&destination.topic).await?.len();
        counts.insert(destination.id.clone(), i32::try_from(partitions)?);
    }
    Ok(Some(counts))
}

/// Monitors the connectors as a background job.
pub(crate) fn spawn(
    runtime: &mut Runtime,
    live: &LiveProfile,
    stores: &Stores,
) -> anyhow::Result<()> {
    const NAME: &str = "CDC monitor";
    let profile = live.get();
    let store = stores.relay.clone();
    let health = runtime.health.clone();
    let metrics = runtime.metrics.clone();
    if profile.cdc.connect_endpoint().is_none() {
        // Without Kafka Connect's address, the job only reports if a connector needs monitoring.
        let watch = async move { watch_unconfigured(store.as_ref(), &ProcessTimer, &health).await };
        runtime.supervisor.spawn_background(NAME, watch);
        return Ok(());
    }

    // The monitor is built again whenever Kafka Connect's URL or credentials change.
    runtime.spawn_reloadable(NAME, live, Part::Connect, move |profile| {
        let metrics = metrics.clone();
        let monitor = CdcMonitor {
            cdc: open(profile, store.clone())?,
            timer: Arc::new(ProcessTimer),
            health: health.clone(),
            observer: metrics.clone(),
            measure: Box::new(move |role, status| metrics.set_cdc(role, status.map(Into::into))),
        };
        Ok(async move { monitor.run().await })
    })
}
