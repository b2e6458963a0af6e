//! Wires the CDC use cases to PostgreSQL, Kafka and Kafka Connect.

use crate::brokers::kafka::login;
use crate::config::Profile;
use crate::runtime::process::ProcessTimer;
use crate::runtime::services::Parts;
use anyhow::Context as _;
use application_core::debezium::cdc::{Cdc, CdcMonitor, watch_unconfigured};
use application_core::debezium::ports::cdc::CdcStore as _;
use application_core::health::HealthMonitor;
use application_core::history::ports::topic_reader::TopicReader as _;
use domain_core::cdc::ConnectorRole;
use domain_core::identity::LogicalDestinationId;
use outbound_kafka_connect::ConnectClient;
use outbound_messaging_kafka::KafkaTopicReader;
use outbound_persistence_postgres::PostgresStore;
use outbound_telemetry::Metrics;
use secrecy::ExposeSecret as _;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The use cases, with the secrets as they are now.
pub(crate) fn open(profile: &Profile, store: Arc<PostgresStore>) -> anyhow::Result<Cdc> {
    let endpoint = profile.connect_endpoint();
    let (url, credentials) = endpoint
        .context("the profile has no [cdc] table with connect-url; see docs/guides/cdc.md")?;
    let mut connect = ConnectClient::new(url).context("cdc.connect-url")?;
    if let Some(credentials) = credentials {
        let credentials = credentials.read().context("cdc.connect-auth")?;
        anyhow::ensure!(
            credentials.expose_secret().contains(':'),
            "cdc.connect-auth: expected `user:password`"
        );
        connect = connect.with_basic_auth(&credentials);
    }
    let connection = login::connection(profile, &profile.relay_login())?;
    Ok(Cdc {
        store,
        connect: Arc::new(connect),
        topics: Arc::new(KafkaTopicReader::new(connection)),
        settings: profile.cdc_settings(),
    })
}

/// Each destination's partition count while a connector is active, when the relay's principal may lack the Write ACL
/// that the producer's own probe requires. `None` under any other authority.
pub(crate) async fn partitions(
    profile: &Profile,
    store: &PostgresStore,
) -> anyhow::Result<Option<BTreeMap<LogicalDestinationId, i32>>> {
    if profile.connect_endpoint().is_none() {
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

/// The background job of `serve`. It takes up renewed secrets.
pub(crate) fn monitor(
    profile: &Profile,
    parts: &Parts,
    health: Arc<HealthMonitor>,
    metrics: Arc<Metrics>,
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let (profile, store, mut renewed) = (
        profile.clone(),
        parts.store.clone(),
        parts.renewed.subscribe(),
    );
    let cdc = profile
        .connect_endpoint()
        .map(|_| open(&profile, store.clone()))
        .transpose()?;
    Ok(async move {
        let Some(cdc) = cdc else {
            return watch_unconfigured(store.as_ref(), &ProcessTimer, &health).await;
        };
        let mut monitor = CdcMonitor {
            cdc,
            timer: Arc::new(ProcessTimer),
            health,
            observer: metrics.clone(),
            measure: Box::new(move |role, status| metrics.set_cdc(role, status.map(Into::into))),
        };
        loop {
            tokio::select! {
                () = monitor.run() => {}
                Ok(()) = renewed.changed() => {}
            }
            match open(&profile, store.clone()) {
                Ok(cdc) => monitor.cdc = cdc,
                Err(error) => {
                    tracing::warn!("CDC monitoring keeps its previous secrets: {error:#}")
                }
            }
        }
    })
}
