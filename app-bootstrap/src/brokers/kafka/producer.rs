//! The relay's Kafka producer as a [`ManagedBroker`].

use super::address;
use super::login::{self, SubscriptionLogins};
use crate::config::{Destination, Profile};
use crate::runtime::database::Stores;
use crate::runtime::{BrokerStatus, LiveProfile, ManagedBroker};
use anyhow::Context as _;
use application_core::health::Finding;
use application_core::jobs::TopicWatch;
use application_core::relay::ports::RelayBroker;
use domain_core::identity::LogicalDestinationId;
use outbound_messaging_kafka::{Configuration, Evidence, Kafka, TopicBinding};
use outbound_persistence_postgres::PostgresStore;
use outbound_telemetry::ProducerUsage;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The producer, and the subscriptions' logins, which are reloaded together with the producer's.
pub(crate) struct KafkaBroker {
    pub(super) producer: Arc<Kafka>,
    store: Arc<PostgresStore>,
    in_use: Mutex<InUse>,
}

/// The values that are tested only when they change.
struct InUse {
    brokers: Vec<String>,
    logins: SubscriptionLogins,
}

impl KafkaBroker {
    /// Starts the producer and fetches the cluster's metadata once.
    pub(crate) async fn start(
        profile: &Profile,
        configuration: Configuration,
        store: Arc<PostgresStore>,
    ) -> anyhow::Result<Self> {
        let producer = Arc::new(Kafka::start(configuration, profile.kafka_options())?);
        // The producer keeps a failure, and reports it to the relay and the health probe.
        let _ = producer.probe().await;
        Ok(Self {
            producer,
            store,
            in_use: Mutex::new(InUse {
                brokers: profile.kafka.brokers.clone(),
                logins: SubscriptionLogins::read(profile),
            }),
        })
    }
}

#[async_trait::async_trait]
impl ManagedBroker for KafkaBroker {
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker> {
        self.producer.clone()
    }

    fn topic_watch(&self, profile: &LiveProfile, stores: &Stores) -> Option<TopicWatch> {
        Some(super::topics::watch(profile, stores, self))
    }

    fn partitions(&self) -> BTreeMap<LogicalDestinationId, i32> {
        self.producer.topics()
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        let usage = self.producer.usage();
        let destinations = self.producer.destination_topics();
        let warnings = self.producer.topic_warnings().into_iter();

        Ok(BrokerStatus {
            findings: warnings
                .map(|(id, warning)| Finding::topic_not_durable(id, &warning))
                .collect(),
            destinations: destinations.into_iter().map(|(name, _)| name).collect(),
            metadata_read_at: self.producer.metadata_read_at(),
            throttling: self.producer.throttling(),
            usage: Some(ProducerUsage {
                generation: usage.generation,
                in_flight: usage.in_flight,
                buffer_available: usage.statistics.map(|statistics| statistics.room),
                throttle: usage.statistics.map(|statistics| statistics.throttled),
            }),
            declared_settings: self.producer.declared_settings(),
        })
    }

    /// Tests the changed addresses and logins first, so that a failure leaves the old ones in use.
    async fn reload(&self, profile: &Profile) -> anyhow::Result<()> {
        let configuration = configuration(profile)?;
        let mut in_use = self.in_use.lock().await;
        let brokers = profile.kafka.brokers.clone();
        if brokers != in_use.brokers {
            address::check(profile, configuration.clone(), &self.producer, &self.store).await?;
        }
        let logins = in_use.logins.verify_changes(profile).await?;
        self.producer.renew(configuration, profile.kafka_options()).await?;
        *in_use = InUse { brokers, logins };
        Ok(())
    }
}

/// The producer's configuration, from the current values of its secrets.
pub(crate) fn configuration(profile: &Profile) -> anyhow::Result<Configuration> {
    let connection = login::connection(profile, &profile.relay_login())?;

    // The *evidence* is a signed document in which the cluster's owner attests its settings.
    let evidence = profile.kafka.evidence.as_ref().map(|files| {
        let [document, signature] = files.read().map_err(anyhow::Error::msg)?;
        let environment = profile.environment.as_str();
        anyhow::Ok(Evidence::verify(&document, &signature, &files.keys, environment)?)
    });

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
        evidence: evidence.transpose().context("kafka.evidence")?,
    })
}
