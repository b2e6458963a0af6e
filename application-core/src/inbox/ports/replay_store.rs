//! The store's port for the replays of one consumer. In a replay, the consumer reads part of a
//! topic again at an operator's request. Its events are counted first, for the operator to review.

use super::replay::{Fate, Replay, ReplayReport, Selected};
use super::topics::ContractFilter;
use crate::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::topic::TopicIdentity;

/// Requested replays and their progress. Each method is one transaction.
#[async_trait::async_trait]
pub trait ReplayStore: Send + Sync {
    /// Returns the next requested replay of these topics whose events have not been counted yet.
    async fn uncounted(&self, topics: &[&str]) -> Result<Option<Replay>, StoreError>;

    /// Returns the next running replay of these topics.
    async fn running(&self, topics: &[&str]) -> Result<Option<Replay>, StoreError>;

    /// What has become of each of a replay's events, in the order given.
    async fn fates(&self, replay: &CommandId, events: &[Selected])
    -> Result<Vec<Fate>, StoreError>;

    /// Saves a replay's count, progress or failure.
    async fn report(&self, replay: &CommandId, report: &ReplayReport) -> Result<(), StoreError>;

    /// Ties a replay to the observed cluster id and topic id, unless it is tied already. Returns
    /// the ids that it is tied to, so that the caller can notice a recreated topic.
    async fn pin_replay(
        &self,
        replay: &CommandId,
        observed: &TopicIdentity,
    ) -> Result<TopicIdentity, StoreError>;

    /// The contract that a replay is restricted to.
    async fn replay_filter(&self, replay: &CommandId)
    -> Result<Option<ContractFilter>, StoreError>;
}
