//! A subscription's stored position in its topic, and the reports by which members update it.

use domain_core::topic::{Commit, OffsetStamp};
use std::collections::BTreeMap;

/// The stored state of one subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicState {
    /// The topic's cluster id and topic id, and the *revision*, which counts how often the offsets
    /// were discarded.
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
    /// The offset below which every record is applied, stored, dead-lettered or filtered out.
    pub checkpoint: Option<i64>,
    /// The revision at which this partition's offset was last discarded; 0 if never.
    pub reset_revision: i64,
    /// The log no longer contains the group's offset.
    pub truncated: bool,
    /// Records before the checkpoint that are held, in backoff, or stored behind such a record.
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

impl TopicState {
    /// The revision at which a partition's offset was last discarded; 0 if never.
    pub fn reset_revision_of(&self, partition: i32) -> i64 {
        let own = self.partitions.get(&partition).map_or(0, |state| state.reset_revision);
        own.max(self.reset_revision)
    }

    /// The offset at which to resume a partition; `None` for the start of its log.
    ///
    /// The checkpoint replaces a commit that Kafka has expired, so records deleted meanwhile are
    /// noticed. Without a topic id it is not used, because a missing commit may then mean a
    /// recreated topic.
    pub fn resume_at(&self, partition: i32, commit: Option<&Commit>) -> Option<i64> {
        let identity = &self.stamp.identity;
        let committed =
            commit.and_then(|commit| commit.offset_in(identity, self.reset_revision_of(partition)));
        // `committed` is `None` too if the commit is from another topic or precedes the reset.
        committed
            .or_else(|| identity.topic_id.as_ref().and(self.partitions.get(&partition)?.checkpoint))
    }
}
