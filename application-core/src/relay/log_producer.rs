//! The broker port of destinations whose events go to a log in the outbox's own database.
//!
//! Invariant: nothing is written here. The store adds a batch of this producer to the log in the
//! transaction that opens and settles it (records it as delivered), so a failover cannot undo the
//! one and keep the other.

use super::ports::{Batch, PublishResult, RelayBroker, Routes, TopicCheck};
use crate::relay::ports::BatchOutcome;
use crate::signal::lock;
use domain_core::failure::Failure;
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use domain_core::topic::LogTopic;
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Acknowledges every batch at once. By default it serves all destinations.
#[derive(Debug, Default)]
pub struct LogProducer {
    routes: Mutex<Option<Arc<Routes>>>,
}

impl LogProducer {
    /// The producer's name in the delivery history, by which the store recognizes its batches.
    pub const NAME: &str = "postgresql";

    /// Serves only these destinations from now on.
    pub fn set_destinations(&self, destinations: Vec<LogicalDestinationId>) {
        let with_log = |id: LogicalDestinationId| {
            let log = LogTopic { destination: id.as_str() }.to_string();
            (id, log)
        };
        let destinations = destinations.into_iter().map(with_log).collect();
        *lock(&self.routes) = Some(Arc::new(Routes { destinations, cluster_id: None }));
    }
}

#[async_trait::async_trait]
impl RelayBroker for LogProducer {
    /// A log has envelopes whatever the wire format is, because its readers post envelopes.
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        Box::pin(std::future::ready(PublishResult {
            // -1 stands for no offset. The store assigns them.
            offsets: vec![-1; batch.events.len()],
            end: BatchOutcome::Complete,
            producer: Self::NAME.into(),
            send: Duration::ZERO,
            took: Duration::ZERO,
        }))
    }

    fn publishes_on_settle(&self) -> bool {
        true
    }

    /// The relay reports an unavailable database itself.
    fn reachable(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        Ok(())
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        lock(&self.routes).clone()
    }

    /// A log has no topic settings that could differ from the destination's.
    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        TopicCheck::AsBound
    }
}
