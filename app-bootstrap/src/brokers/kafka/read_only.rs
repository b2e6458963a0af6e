//! Stands in for the Kafka producer in a process that only consumes. Its profile has no
//! destinations to send to, and its principal may be unable to write.
//!
//! Invariant: its routes are empty, so the relay is assigned no lane and never publishes. The relay
//! still runs, because it carries the process's status reports to the database.

use super::login;
use crate::config::Profile;
use crate::runtime::{BrokerStatus, ManagedBroker};
use anyhow::Context as _;
use application_core::relay::ports::{
    Batch, BatchOutcome, PublishResult, RelayBroker, Routes, TopicCheck,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use outbound_messaging_kafka::Access;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct ReadOnly(Arc<Routes>);

fn no_destinations() -> Failure {
    Failure::new(
        Certainty::NotAccepted,
        FailureClass::DestinationMissing,
        "the profile has no destinations",
    )
}

#[async_trait::async_trait]
impl RelayBroker for ReadOnly {
    /// Reports that nothing was sent, without an error.
    fn publish(&self, _: Batch) -> BoxFuture<'static, PublishResult> {
        Box::pin(async { PublishResult::nothing(BatchOutcome::Short) })
    }

    /// The subscriptions report an outage.
    fn reachable(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        Err(no_destinations())
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        Some(Arc::clone(&self.0))
    }

    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        TopicCheck::Changed(no_destinations())
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }
}

#[async_trait::async_trait]
impl ManagedBroker for ReadOnly {
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker> {
        self
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        Ok(BrokerStatus::default())
    }

    /// There is no producer to replace, so this only tests each subscription's login.
    async fn reload(&self, profile: &Profile) -> anyhow::Result<()> {
        for subscription in &profile.subscriptions {
            let login = profile.subscription_login(subscription);
            match login::probe(profile, &login, &subscription.topic, Access::Read).await? {
                // A deleted topic must not block the rotation of a secret.
                Err(failure) if failure.class == FailureClass::DestinationMissing => {}
                result => result.context(login.table().to_owned())?,
            }
        }
        Ok(())
    }
}
