//! Ports for the background jobs: queue maintenance, topic tracking and handovers to added
//! partitions. An incarnation is one topic id in one cluster, so a recreated topic is a new
//! incarnation.

pub use crate::health::jobs::{Depth, FailedCount, Waiting};

use crate::BrokerError;
use crate::health::{AppendObstacle, LaneHead};
use crate::history::ports::reconciliation::LogBounds;
use crate::store::StoreError;
use domain_core::topic::{Commit, TopicIdentity};

/// A store whose pending queue needs regular maintenance.
#[async_trait::async_trait]
pub trait MaintenanceStore: Send + Sync {
    /// Continues large releases of events that were parked behind a failed one, and reclaims queue
    /// space. Each call MUST do a bounded amount of work, and several processes MAY call it at
    /// once.
    async fn maintain(&self, truncate: TruncatePolicy) -> Result<(), StoreError>;

    /// Makes `period` the retention period of these destinations, and returns the period for the
    /// events that no profile covers. That MUST NOT be shorter than any destination's.
    async fn declare_retention(
        &self,
        destinations: &[String],
        period: std::time::Duration,
    ) -> Result<std::time::Duration, StoreError>;

    /// Measures the backlog. The cost MUST be bounded by the number of lanes.
    async fn depth(&self) -> Result<Depth, StoreError>;

    /// Does a bounded step of indexing events for search, and returns whether another is due at
    /// once.
    async fn index_history(&self) -> Result<bool, StoreError>;

    /// The conditions that make applications' appends fail.
    async fn append_obstacles(&self) -> Result<Vec<AppendObstacle>, StoreError>;

    /// The first pending event of each lane, except those that are paused or wait for other lanes.
    async fn lane_heads(&self) -> Result<Vec<LaneHead>, StoreError>;
}

/// The relay's record of topic incarnations and handovers.
#[async_trait::async_trait]
pub trait HandoverStore: Send + Sync {
    /// Records which incarnation of its topic a destination's events go to now.
    async fn record_topic(
        &self,
        destination: &str,
        topic: &str,
        identity: &TopicIdentity,
    ) -> Result<(), StoreError>;

    /// The handovers that wait only for their consumer groups.
    async fn due_handovers(&self) -> Result<Vec<Handover>, StoreError>;

    /// Saves a handover's end offsets and their incarnation.
    async fn save_handover(&self, handover: &Handover) -> Result<(), StoreError>;

    /// Lets the lanes that waited for a handover send their events.
    async fn complete_handover(&self, handover: &Handover) -> Result<(), StoreError>;
}

/// Reads topic ids and consumer group offsets from the broker.
#[async_trait::async_trait]
pub trait TopicInspector: Send + Sync {
    /// Each destination with its topic. The list changes when the profile is reloaded.
    fn topics(&self) -> Vec<(String, String)>;

    /// The topic's current incarnation; `None` while the topic or the broker is unavailable.
    async fn identify(&self, topic: &str) -> Option<TopicIdentity>;

    /// The topic's incarnation, and a group's offsets in the first `partitions` partitions, in
    /// partition order.
    ///
    /// # Errors
    /// A description of the failure, without secrets.
    async fn group_offsets(
        &self,
        topic: &str,
        group: &str,
        partitions: i32,
    ) -> Result<(TopicIdentity, Vec<PartitionOffsets>), BrokerError>;

    /// The topic's offsets now, without reading a record. `None` if the broker is unavailable.
    async fn log_bounds(&self, topic: &str) -> Option<LogBounds>;

    /// Whether other outboxes publish to a destination's topic under the same name.
    fn is_shared(&self, destination: &str) -> bool;

    /// Whether a destination's topic may be compacted.
    fn allows_compaction(&self, destination: &str) -> bool;

    /// Closes the connections that [`group_offsets`](Self::group_offsets) opened.
    fn disconnect(&self);
}

/// When drained partitions of the pending queue are truncated. `TRUNCATE` keeps polling fast beside
/// long transactions, but stalls replay and cancels queries on a physical standby.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TruncatePolicy {
    /// Unless the server has a physical standby.
    #[default]
    Auto,
    /// Even with a standby.
    Always,
    /// Leave dead rows to autovacuum.
    Never,
}

/// New lanes that wait for consumer groups to finish the old partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    /// The destination.
    pub destination: String,
    /// The version of the destination's binding with the added partitions, whose lanes wait.
    pub binding_revision: i32,
    /// The topic.
    pub topic: String,
    /// The partition count of the previous binding.
    pub old_partitions: i32,
    /// The consumer groups.
    pub groups: Vec<String>,
    /// The incarnation in which the end offsets were measured.
    pub identity: TopicIdentity,
    /// The offsets that every group must commit, by partition, once measured.
    pub end_offsets: Option<Vec<i64>>,
}

/// A partition's log bounds and a group's position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The first retained offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The group's commit.
    pub commit: Option<Commit>,
}
