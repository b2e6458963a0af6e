//! Wires PostgreSQL as the broker: each destination has a log in the outbox's own database, which
//! the webhook subscriptions read.

mod subscriptions;

pub(crate) use subscriptions::LogConsumers;

use crate::config::Profile;
use crate::runtime::database::Stores;
use crate::runtime::{BrokerStatus, LiveProfile, ManagedBroker};
use application_core::BrokerError;
use application_core::history::ports::reconciliation::LogBounds;
use application_core::jobs::TopicWatch;
use application_core::jobs::ports::{PartitionOffsets, TopicInspector};
use application_core::relay::LogProducer;
use application_core::relay::ports::RelayBroker;
use domain_core::topic::{LogTopic, TopicIdentity};
use std::sync::Arc;

/// The relay's producer for the profile's destinations.
pub(crate) struct LogBroker(Arc<LogProducer>);

impl LogBroker {
    pub(crate) fn new(profile: &Profile) -> Self {
        let broker = Self(Arc::default());
        broker.serve(profile);
        broker
    }

    fn serve(&self, profile: &Profile) {
        let destinations = profile.destinations.iter().map(|destination| destination.id.clone());
        self.0.set_destinations(destinations.collect());
    }
}

#[async_trait::async_trait]
impl ManagedBroker for LogBroker {
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker> {
        self.0.clone()
    }

    fn topic_watch(&self, profile: &LiveProfile, stores: &Stores) -> Option<TopicWatch> {
        Some(watch(profile, stores))
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        let routes = self.0.routes().unwrap_or_default();
        let destinations = routes.destinations.keys().map(ToString::to_string).collect();
        Ok(BrokerStatus { destinations, ..BrokerStatus::default() })
    }

    async fn reload(&self, profile: &Profile) -> anyhow::Result<()> {
        self.serve(profile);
        Ok(())
    }
}

/// The watch over the profile's logs, which reconciliation needs.
pub(crate) fn watch(profile: &LiveProfile, stores: &Stores) -> TopicWatch {
    TopicWatch { store: stores.relay.clone(), inspector: Arc::new(LogInspector(profile.clone())) }
}

struct LogInspector(LiveProfile);

#[async_trait::async_trait]
impl TopicInspector for LogInspector {
    fn topics(&self) -> Vec<(String, String)> {
        let profile = self.0.get();
        let destinations = profile.destinations.iter();
        destinations.map(|one| (one.id.to_string(), one.topic.clone())).collect()
    }

    async fn identify(&self, _: &str) -> Option<TopicIdentity> {
        Some(LogTopic::identity())
    }

    /// Only a handover to added partitions asks for them.
    async fn group_offsets(
        &self,
        _: &str,
        _: &str,
        _: i32,
    ) -> Result<(TopicIdentity, Vec<PartitionOffsets>), BrokerError> {
        Err(BrokerError::new("a log has no consumer groups"))
    }

    fn disconnect(&self) {}

    async fn log_bounds(&self, _topic: &str) -> Option<LogBounds> {
        None
    }

    fn is_shared(&self, _destination: &str) -> bool {
        false
    }

    fn allows_compaction(&self, _destination: &str) -> bool {
        false
    }
}
