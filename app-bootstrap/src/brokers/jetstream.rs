//! The relay's JetStream publisher as a [`ManagedBroker`].

use crate::config::Profile;
use crate::runtime::database::Stores;
use crate::runtime::{BrokerStatus, LiveProfile, ManagedBroker};
use anyhow::Context as _;
use application_core::debezium::ports::cdc::CdcStore as _;
use application_core::health::Finding;
use application_core::jobs::TopicWatch;
use application_core::jobs::ports::TopicInspector as _;
use application_core::relay::ports::RelayBroker;
use domain_core::cdc::ConnectorRole;
use domain_core::identity::LogicalDestinationId;
use outbound_messaging_nats::Connection;
use outbound_messaging_nats::jetstream::{JetStream, Probe};
use outbound_persistence_postgres::PostgresStore;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct JetStreamBroker(Arc<JetStream>);

impl JetStreamBroker {
    /// Checks the streams once. Unavailable servers are not an error, because the client
    /// reconnects.
    pub(crate) async fn start(profile: &Profile, connection: Connection, stores: &Stores) -> Self {
        let bindings = profile.stream_bindings();
        let store = stores.relay.clone();
        let broker = JetStream::start(connection, bindings, store).await;
        broker.set_shared(shared_destinations(profile));
        Self(Arc::new(broker))
    }
}

/// The destinations to whose subjects other outboxes publish under the same name.
fn shared_destinations(profile: &Profile) -> Vec<String> {
    let names = profile.destinations.iter().map(|destination| destination.id.to_string());
    names.filter(|name| profile.shares_topic(name)).collect()
}

#[async_trait::async_trait]
impl ManagedBroker for JetStreamBroker {
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker> {
        self.0.clone()
    }

    fn topic_watch(&self, _: &LiveProfile, stores: &Stores) -> Option<TopicWatch> {
        Some(TopicWatch { store: stores.relay.clone(), inspector: self.0.clone() })
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        let warnings = self.0.warnings().into_iter();
        let topics = self.0.topics().into_iter();
        Ok(BrokerStatus {
            destinations: topics.map(|(name, _)| name).collect(),
            findings: warnings
                .map(|(id, warning)| Finding::topic_not_durable(id, &warning))
                .collect(),
            ..BrokerStatus::default()
        })
    }

    async fn reload(&self, profile: &Profile) -> anyhow::Result<()> {
        let connection = Connection::open(&profile.nats.read()?).await?;
        self.0.reload(connection, profile.stream_bindings()).await?;
        self.0.set_shared(shared_destinations(profile));
        Ok(())
    }
}

/// Starts connecting, with the current values of the profile's secrets.
pub(crate) async fn connect(profile: &Profile) -> anyhow::Result<Connection> {
    Ok(Connection::open_in_background(&profile.nats.read()?).await?)
}

/// Checks the profile's streams once.
pub(crate) async fn probe(profile: &Profile) -> anyhow::Result<(Probe, Connection)> {
    let connection = Connection::open(&profile.nats.read()?).await?;
    Ok((Probe::run(&connection, &profile.stream_bindings()).await, connection))
}

/// The partition counts that `contracts publish` stores: 1 for each destination, because a stream
/// has no partitions.
///
/// # Errors
/// Debezium publishes the events, or a stream is unusable. `offline` skips the check of the
/// streams.
pub(crate) async fn partitions(
    profile: &Profile,
    store: &PostgresStore,
    offline: bool,
) -> anyhow::Result<BTreeMap<LogicalDestinationId, i32>> {
    let connector = store.connector(ConnectorRole::Production).await?;
    anyhow::ensure!(
        !connector.is_some_and(|connector| connector.active),
        "nothing was published: CDC publishes this database's events, and it cannot send to JetStream; cut over to \
         polling first"
    );

    let destinations = profile.destinations.iter().map(|destination| &destination.id);
    if !offline {
        let (probe, _) = probe(profile).await.context("nothing was published")?;
        for destination in destinations.clone() {
            (probe.stream(destination)).with_context(|| {
                format!("nothing was published, because the stream of {destination} is not usable")
            })?;
        }
    }
    Ok(destinations.map(|id| (id.clone(), 1)).collect())
}
