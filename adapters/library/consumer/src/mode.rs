//! Whether partitions are applied in batches or delivered key by key. Delivery by key runs several
//! keys in parallel, and *stores* a failed record in the database until its retry is due. A
//! *replay* consumes a range of the topic again, beside the normal (*live*) consumer.

use crate::time::Uptime;
use application_core::inbox::consume::{Consume, Keyed, Pace};
use application_core::inbox::ports::{Replay, RetryStore};
use domain_core::inbox::schedule::Policy;
use std::num::NonZeroU32;
use std::sync::Arc;

/// How a partition is consumed.
pub(crate) enum Mode {
    Batched,
    /// The scheduler, and whether it also delivers the stored records that are due.
    ByKey(Arc<Keyed>, bool),
}

/// The settings and ports for delivery by key.
#[derive(Clone)]
pub struct ByKey {
    pub policy: Policy,
    pub retries: Arc<dyn RetryStore>,
    /// False in a replay whose stored records the live consumer delivers with its own.
    delivers_stored: bool,
    /// The policy's rate limit, which the subscription shares with its replays.
    pace: Option<Arc<Pace>>,
    clock: Arc<Uptime>,
}

impl ByKey {
    pub(crate) fn new(policy: Policy, retries: Arc<dyn RetryStore>) -> Self {
        let pace = policy.rate_limit.map(|rate| Arc::new(Pace::new(rate)));
        Self { policy, retries, delivers_stored: true, pace, clock: Arc::new(Uptime::start()) }
    }

    /// The settings for a replay. It adds at most half as many requests in flight as the
    /// subscription may have, and keeps to the lower of the two rate limits. A rate of 0 is none.
    pub(crate) fn for_replay(&self, replay: &Replay, delivers_stored: bool) -> Self {
        let mut policy = self.policy.clone();
        policy.concurrency = policy.concurrency.div_ceil(2);
        policy.rate_limit = policy.rate_limit.into_iter().chain(NonZeroU32::new(replay.rate)).min();

        // A replay that applies events a second time has a new generation, with its own retries.
        let retries = self.retries.of_generation(replay.consumer.effect_generation);
        Self { policy, retries, delivers_stored, ..self.clone() }
    }

    /// Creates the scheduler of one session.
    pub(crate) fn start(&self, consume: &Arc<Consume>) -> Mode {
        // A hash with random keys serves as a random number.
        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
        let retries = Arc::clone(&self.retries);
        let keyed =
            Keyed::new(Arc::clone(consume), retries, self.clock.clone(), self.policy.clone(), seed);
        Mode::ByKey(Arc::new(keyed.paced_by(self.pace.clone())), self.delivers_stored)
    }
}
