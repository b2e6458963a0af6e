//! A partition whose keys are delivered in parallel.

use super::Partition;
use crate::consumer::Uptime;
use application_core::inbox::consume::{Consume, Feed, Keyed, Source as _};
use application_core::inbox::ports::{Record, RetryStore};
use application_core::store::StoreError;
use domain_core::inbox::schedule::Policy;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// How a partition is consumed.
#[derive(Clone)]
pub(crate) enum Mode {
    Batched,
    /// In batches, leaving stored records to the live consumer's scheduler.
    BesideScheduler,
    ByKey(Arc<Keyed>),
}

/// What a consumer needs to deliver by key.
#[derive(Clone)]
pub(crate) struct ByKey {
    pub(crate) policy: Policy,
    pub(crate) retries: Arc<dyn RetryStore>,
}

impl ByKey {
    pub(crate) fn start(&self, consume: &Arc<Consume>) -> Arc<Keyed> {
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
        let (retries, clock) = (Arc::clone(&self.retries), Arc::new(Uptime::start()));
        Arc::new(Keyed::new(
            Arc::clone(consume),
            retries,
            clock,
            self.policy.clone(),
            seed,
        ))
    }
}

struct Fetcher<'a> {
    partition: &'a Partition,
    more: &'a Notify,
}

impl Partition {
    pub(super) async fn work_by_key(
        &self,
        keyed: &Keyed,
        more: &Notify,
        stopped: oneshot::Receiver<()>,
    ) -> Result<(), StoreError> {
        let feed = Fetcher {
            partition: self,
            more,
        };
        let stop = async { drop(stopped.await) };
        keyed
            .run(&self.topic, self.grant.partition, &feed, stop)
            .await
    }
}

#[async_trait::async_trait]
impl Feed for Fetcher<'_> {
    async fn fetch(&self, limit: usize) -> Vec<Record> {
        loop {
            let records = self.partition.receive(limit);
            if !records.is_empty() {
                return records;
            }
            let _ = tokio::time::timeout(super::POLL_INTERVAL, self.more.notified()).await;
        }
    }

    fn finished(&self, offset: i64) {
        self.partition.passed(offset);
    }
}
