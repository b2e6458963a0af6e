//! Tracks which topic a consumer reads and how far it has read.
//!
//! An *incarnation* is one topic id in one cluster. A topic that is deleted and recreated is a new incarnation, in which
//! the old offsets are meaningless. A subscription's *revision* counts how often its offsets were discarded.
//!
//! Invariant: discarding offsets raises the subscription's revision and is audited in the same transaction. A member
//! that still runs under an earlier revision cannot change the stored state.

use crate::store::StoreError;
use domain_core::identity::{CommandId, ContractId};
use domain_core::topic::{Commit, OffsetStamp, TopicIdentity};
use std::collections::BTreeMap;

/// Whether a consumer may read the topic that it found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttachOutcome {
    /// The consumer may read, starting from this state.
    Ready(TopicState),
    /// The broker reported a topic id that has been replaced already. The caller retries.
    StaleMetadata,
    /// The offsets belong to this other cluster, and no operator has accepted the change.
    ClusterChanged(String),
}

/// The stored state of one subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicState {
    /// The current incarnation and revision.
    pub stamp: OffsetStamp,
    /// The revision at which the offsets of all partitions were last discarded; 0 if never.
    pub reset_revision: i64,
    /// The partitions that a member has reported.
    pub partitions: BTreeMap<i32, PartitionState>,
    /// A description of the possible loss, if the topic was recreated during the last hour.
    pub recent_loss: Option<String>,
}

/// The stored state of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionState {
    /// The group's last reported offset.
    pub checkpoint: Option<i64>,
    /// The revision at which this partition's offset was last discarded; 0 if never.
    pub reset_revision: i64,
    /// The log no longer contains the group's offset.
    pub truncated: bool,
    /// Records before the last reported offset that are held, in backoff, or stored behind such a record.
    pub stored: u64,
}

/// The periodic report of one member of the consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// The revision under which the member runs.
    pub revision: i64,
    /// Why the member is stalled, if it is.
    pub reason: Option<String>,
    /// The partitions that it owns.
    pub partitions: Vec<PartitionReport>,
}

/// A member's position in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition.
    pub partition: i32,
    /// The group's next offset and the log's end offset; `None` while the brokers are unavailable.
    pub offsets: Option<(i64, i64)>,
    /// The log no longer contains the next offset. A later `false` does not clear this.
    pub truncated: bool,
}

/// Restricts a replay to one contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContractFilter {
    /// The contract.
    pub contract: ContractId,
    /// One payload version, or all.
    pub version: Option<u32>,
}

/// Topic tracking for one consumer. Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait TopicStore: Send + Sync {
    /// Compares the observed topic with the recorded one. After a recreation or an accepted cluster change it
    /// discards the offsets, cancels counted replays, and moves stored records out of the new topic's offsets.
    async fn attach(
        &self,
        topic: &str,
        group: &str,
        observed: &TopicIdentity,
        partitions: i32,
    ) -> Result<AttachOutcome, StoreError>;

    /// Saves a report, unless its revision is outdated, and returns the current state.
    async fn checkpoint(
        &self,
        topic: &str,
        group: &str,
        report: &MemberReport,
    ) -> Result<TopicState, StoreError>;

    /// Resumes a truncated partition whose offset was moved with Kafka's tools, and audits the move.
    async fn adopt_offset(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<(), StoreError>;

    /// Ties a replay to the observed incarnation unless it has one already, and returns the one that it has.
    async fn pin_replay(
        &self,
        replay: &CommandId,
        observed: &TopicIdentity,
    ) -> Result<TopicIdentity, StoreError>;

    /// The contract that a replay is restricted to.
    async fn replay_filter(&self, replay: &CommandId)
    -> Result<Option<ContractFilter>, StoreError>;
}

impl TopicState {
    /// The revision at which a partition's offset was last discarded; 0 if never.
    pub fn reset_revision_of(&self, partition: i32) -> i64 {
        let own = self
            .partitions
            .get(&partition)
            .map_or(0, |state| state.reset_revision);
        own.max(self.reset_revision)
    }

    /// The offset at which to resume a partition; `None` for the start of its log.
    ///
    /// The checkpoint replaces a commit that Kafka has expired, so records deleted meanwhile are noticed. Without a
    /// topic id it is not used, because a missing commit may then mean a recreated topic.
    pub fn resume_at(&self, partition: i32, commit: Option<&Commit>) -> Option<i64> {
        let identity = &self.stamp.identity;
        let committed =
            commit.and_then(|commit| commit.offset_in(identity, self.reset_revision_of(partition)));
        committed.or_else(|| {
            identity
                .topic_id
                .as_ref()
                .and(self.partitions.get(&partition)?.checkpoint)
        })
    }
}

impl ContractFilter {
    /// Whether an event of this contract and version is included.
    pub fn matches(&self, contract: Option<&str>, version: Option<u32>) -> bool {
        contract == Some(self.contract.as_str())
            && (self.version.is_none() || self.version == version)
    }
}
