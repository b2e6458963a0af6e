//! The broker port for replays, in which a consumer reads part of a topic again.
//! Every failed call is retried.

use super::{Plan, Tally};
use crate::BrokerError;
use crate::inbox::ports::{OffsetRange, Replay};
use domain_core::identity::CommandId;
use domain_core::topic::TopicIdentity;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Completes when a member should leave the replay's group.
pub type Stop<'a> = BoxFuture<'a, ()>;

/// The broker that holds a consumer's topics.
#[async_trait::async_trait]
pub trait ReplayBroker: Send + Sync {
    /// The topic's current cluster id and topic id.
    async fn identify(&self, topic: &str) -> Result<TopicIdentity, BrokerError>;

    /// Creates a session without joining the replay's group.
    fn open(&self, replay: &Replay) -> Result<Box<dyn Session + '_>, BrokerError>;
}

/// Access to one replay's topic and consumer group.
#[async_trait::async_trait]
pub trait Session: Send + Sync {
    /// The bounds of each partition that the replay's selection
    /// [includes](crate::inbox::ports::ReplaySelection::includes_partition).
    async fn bounds(&self) -> Result<Vec<Bounds>, BrokerError>;

    /// Adds every record of these non-empty ranges to the tally, in offset order.
    /// MUST NOT commit offsets.
    async fn scan(&self, ranges: Vec<OffsetRange>, tally: Tally) -> Result<Tally, BrokerError>;

    /// Joins the group and passes each partition's records to [`Plan::take`] until `stop`
    /// completes. MUST call [`pin_topic`](super::pin_topic) whenever it attaches to the topic.
    async fn consume(&self, plan: Arc<Plan>, stop: Stop<'_>) -> Result<(), BrokerError>;

    /// Why [`consume`](Self::consume) is stalled; empty if it is not.
    fn stall_reasons(&self) -> Vec<String>;

    /// The group's next offset in each of these partitions that has a commit.
    async fn committed(&self, partitions: Vec<i32>) -> Result<BTreeMap<i32, i64>, BrokerError>;

    /// The first offset that a partition still holds.
    async fn log_start(&self, partition: i32) -> Result<i64, BrokerError>;
}

/// The offsets that limit a replay in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The offsets that the partition holds.
    pub log: OffsetRange,
    /// If the replay has a `since`: the first offset written at or after it, or else the log's end.
    pub since: Option<i64>,
    /// The same for the replay's `until`.
    pub until: Option<i64>,
}

/// An event for the log.
#[derive(Debug, Clone, Copy)]
pub enum Observation<'o> {
    /// This process joins a replay.
    Started(&'o CommandId),
    /// This process could not join or continue a replay, and will retry.
    Failed(&'o CommandId, &'o str),
}

/// Receives observations.
pub trait ReplayObserver: Send + Sync {
    /// MUST return quickly.
    fn observe(&self, observation: Observation<'_>);
}
