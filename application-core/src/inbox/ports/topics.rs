//! Tracks which topic a consumer reads and how far it has read.
//!
//! An *incarnation* is one topic id in one cluster. A topic that is deleted and recreated is a new
//! incarnation, in which the old offsets are meaningless. A subscription's *revision* counts how
//! often its offsets were discarded.
//!
//! Invariant: discarding offsets raises the subscription's revision and is audited in the same
//! transaction. A member that still runs under an earlier revision cannot change the stored state.

use super::topic_state::{MemberReport, TopicState};
use crate::store::StoreError;
use domain_core::identity::ContractId;
use domain_core::topic::TopicIdentity;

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

/// Restricts a replay to one contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContractFilter {
    /// The contract.
    pub contract: ContractId,
    /// One payload version, or all.
    pub version: Option<u32>,
}

/// The contracts that only other replicas of a subscription accept, as during a rolling deploy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerContracts {
    /// Their ids.
    pub contracts: Vec<String>,
    /// Whether the replicas have differed for long enough to report a partition that waits.
    pub is_overdue: bool,
}

/// Topic tracking for one consumer.
/// Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait TopicStore: Send + Sync {
    /// Compares the observed topic with the recorded one. After a recreation or an accepted cluster
    /// change it discards the offsets, cancels replays with fixed ranges, and gives stored records
    /// negative offsets, so that they cannot collide with the new topic's.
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

    /// Resumes a partition that stopped because the log no longer had its offset, after that offset
    /// was moved with Kafka's tools. Audits the move.
    async fn adopt_offset(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<(), StoreError>;

    /// Records the contracts that a member accepts, and the group's next offset in each partition,
    /// so that reconciliation does not report an event that was filtered out as missing.
    async fn record_filter(
        &self,
        topic: &str,
        identity: &TopicIdentity,
        contracts: &[&str],
        next_offsets: &[i64],
    ) -> Result<(), StoreError>;

    /// Whether the subscription is new, so that [`Self::save_initial_ends`] is still to be called.
    async fn lacks_initial_ends(&self, topic: &str) -> Result<bool, StoreError>;

    /// Saves each partition's end offset, unless that was done before. Until the subscription has
    /// reached those offsets, its lag is not a problem.
    async fn save_initial_ends(&self, topic: &str, ends: &[i64]) -> Result<(), StoreError>;

    /// Whether the inbox has any event that the subscription has applied or skipped.
    async fn has_consumed(&self) -> Result<bool, StoreError>;

    /// The contracts besides `accepted` that other members have recorded.
    /// Their records MUST NOT be filtered out.
    async fn peer_contracts(
        &self,
        topic: &str,
        identity: &TopicIdentity,
        accepted: &[&str],
    ) -> Result<PeerContracts, StoreError>;
}

impl ContractFilter {
    /// Whether an event of this contract and version is included.
    pub fn matches(&self, contract: Option<&str>, version: Option<u32>) -> bool {
        contract == Some(self.contract.as_str())
            && (self.version.is_none() || self.version == version)
    }
}
