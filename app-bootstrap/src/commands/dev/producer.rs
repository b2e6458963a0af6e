//! The broker of `countersign dev`. It sends every destination's events to a log in PostgreSQL,
//! whichever topic is configured, and shows each envelope to a listener.

use crate::config::Profile;
use crate::runtime::{BrokerStatus, ManagedBroker};
use application_core::relay::LogProducer;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{Batch, PublishResult, RelayBroker, TopicCheck};
use domain_core::failure::Failure;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;

/// Is called with each envelope.
type Listener = Box<dyn Fn(&[u8]) + Send + Sync>;

pub(super) struct DevProducer {
    pub(super) log: LogProducer,
    pub(super) listener: Listener,
    /// The store, if the configured broker is not PostgreSQL. The events then never reach their
    /// topics, so the store records how far `dev` has taken them. Otherwise a later `serve` would
    /// report them as missing.
    pub(super) unreconciled: Option<Arc<PostgresStore>>,
}

#[async_trait::async_trait]
impl RelayBroker for DevProducer {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        for event in batch.events.iter() {
            (self.listener)(&event.envelope);
        }

        let last = batch.events.iter().map(|event| event.position).max();
        let unreconciled = self.unreconciled.clone().zip(last);
        let published = self.log.publish(batch);

        Box::pin(async move {
            if let Some((store, last)) = unreconciled {
                // The relay reports an outage, and the next batch records a later position.
                drop(store.mark_journaled(last).await);
            }
            published.await
        })
    }

    fn publishes_on_settle(&self) -> bool {
        self.log.publishes_on_settle()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.log.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.log.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.log.check_topic(lane).await
    }

    /// `None` means that every destination is served.
    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

#[async_trait::async_trait]
impl ManagedBroker for DevProducer {
    fn producer(self: Arc<Self>) -> Arc<dyn RelayBroker> {
        self
    }

    fn status(&self) -> anyhow::Result<BrokerStatus> {
        Ok(BrokerStatus::default())
    }

    /// It has no credentials, and accepts every destination.
    async fn reload(&self, _: &Profile) -> anyhow::Result<()> {
        Ok(())
    }
}
