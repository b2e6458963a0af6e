//! The runtime's view of a broker. `brokers/` has the implementations.

use super::database::Stores;
use super::live_profile::LiveProfile;
use crate::config::Profile;
use application_core::health::Finding;
use application_core::jobs::TopicWatch;
use application_core::relay::ports::RelayBroker;
use domain_core::identity::LogicalDestinationId;
use outbound_telemetry::ProducerUsage;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A [`RelayBroker`] that a long-running process also monitors and reconfigures.
#[async_trait::async_trait]
pub(crate) trait ManagedBroker: Send + Sync {
    /// The port that the relay publishes to.
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker>;

    /// The ports of the jobs that detect recreated topics and start using added partitions.
    /// `None` without topics.
    fn topic_watch(&self, _profile: &LiveProfile, _stores: &Stores) -> Option<TopicWatch> {
        None
    }

    /// The partition count of each destination's topic, as last seen.
    /// Empty for a broker without partitions.
    fn partitions(&self) -> BTreeMap<LogicalDestinationId, i32> {
        BTreeMap::new()
    }

    /// Called once a second. It must not block.
    ///
    /// # Errors
    /// Only for a failure that needs a restart, because the process then exits.
    /// An outage is not an error.
    fn status(&self) -> anyhow::Result<BrokerStatus>;

    /// Tests the current values of the profile's secrets, and switches to them and to its addresses
    /// and destinations. It must not need the old connection, whose credentials may have been
    /// revoked.
    ///
    /// # Errors
    /// If the broker rejects the new values. The previous ones then stay in use.
    async fn reload(&self, profile: &Profile) -> anyhow::Result<()>;
}

/// The state of a broker's client, for health checks, metrics and `describe`.
#[derive(Debug, Default)]
pub(crate) struct BrokerStatus {
    /// The destinations that the client is configured for.
    pub(crate) destinations: Vec<String>,
    /// When Kafka last returned the topics' metadata.
    pub(crate) metadata_read_at: Option<Instant>,
    /// The delay that a quota currently imposes.
    pub(crate) throttling: Option<Duration>,
    /// Warnings about the destinations' topics.
    pub(crate) findings: Vec<Finding>,
    /// `None` for a broker without a send buffer.
    pub(crate) usage: Option<ProducerUsage>,
    /// The topic settings that the profile declares and the broker has not confirmed, by topic.
    pub(crate) declared_settings: BTreeMap<String, BTreeMap<String, String>>,
}
