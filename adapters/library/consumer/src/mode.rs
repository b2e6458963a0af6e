//! Whether partitions are applied in batches or delivered key by key.

use crate::time::Uptime;
use application_core::inbox::consume::{Consume, Keyed};
use application_core::inbox::ports::RetryStore;
use domain_core::inbox::schedule::Policy;
use std::sync::Arc;

/// How a partition is consumed.
pub(crate) enum Mode {
    Batched,
    /// A replay in batches. Records that it stores for a retry are delivered by the live consumer,
    /// key by key.
    BesideScheduler,
    ByKey(Arc<Keyed>),
}

/// The settings and ports for delivery by key.
#[derive(Clone)]
pub struct ByKey {
    pub policy: Policy,
    pub retries: Arc<dyn RetryStore>,
}

impl ByKey {
    pub(crate) fn start(&self, consume: &Arc<Consume>) -> Arc<Keyed> {
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
        let retries = Arc::clone(&self.retries);
        let clock = Arc::new(Uptime::start());
        Arc::new(Keyed::new(Arc::clone(consume), retries, clock, self.policy.clone(), seed))
    }
}
