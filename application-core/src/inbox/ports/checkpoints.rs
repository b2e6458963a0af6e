//! Checkpoints: the database's own copy of a consumer's offsets, which a backup or a standby keeps
//! in step with the inbox. Kafka's committed offsets are not rolled back by a restore, so they can
//! be ahead of it. To *pin* a setting is to store it, so that a later change is noticed.
//!
//! Invariant: an offset is committed to Kafka only after it is saved as a checkpoint, and a
//! checkpoint is saved only in the database that holds the results of all records before it.

use super::topic_state::{MemberReport, TopicState};
use crate::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::topic::TopicIdentity;
use std::collections::BTreeMap;
use std::time::Duration;

/// An id rule says how a subscription derives event ids for other producers' records. This suffix
/// marks the stored rule of a subscription that ignores `id` headers.
/// It can be added to a rule, but not removed.
pub const IGNORES_ID_HEADER: &str = " (ignores the id header)";

/// Whether a subscription still has to turn its `start` setting into first offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartState {
    /// It has begun to read this topic, or one that this topic replaces.
    Started,
    /// The subscription has not begun to read.
    New,
    /// The subscription has not begun to read, because the topic did not exist when it first ran.
    TopicWasMissing,
}

/// The consumer group whose checkpoints a member reads and writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointOwner {
    /// The topic.
    pub topic: String,
    /// The Kafka group.
    pub group: String,
    /// The subscription's revision when the member attached.
    /// It rises whenever the offsets are discarded.
    pub revision: i64,
    /// Set for a replay's group, which has checkpoints of its own.
    pub replay: Option<CommandId>,
}

/// An opaque value that changes whenever the database may have lost commits: with a restart, a
/// failover or a restore.
///
/// Comparing checkpoints alone would miss a failover that loses only the work since the last
/// checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseEpoch(pub String);

/// The kind of client that committed an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitOrigin {
    /// A consumer that had saved the offset as a checkpoint.
    Checkpoint,
    /// A consumer of a release that commits without saving a checkpoint first.
    EarlierRelease,
    /// A client whose commits lack Countersign's metadata, such as Kafka's tools.
    OtherClient,
}

/// A newly assigned partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AssignedPartition {
    /// The partition.
    pub partition: i32,
    /// The group's committed offset, unless it is missing or belongs to an earlier topic of the
    /// same name.
    pub commit: Option<(i64, CommitOrigin)>,
}

/// Where newly assigned partitions resume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumePoints {
    /// The epoch to which the member's work belongs from now on.
    pub epoch: DatabaseEpoch,
    /// The first offset to read; `None` for the start of the log, or of the replay's range.
    pub offsets: BTreeMap<i32, Option<i64>>,
}

/// A member's progress in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointUpdate {
    /// The partition.
    pub partition: i32,
    /// The checkpoint that the member last saved or resumed at.
    pub previous: Option<i64>,
    /// The offset after its last finished record.
    pub finished: Option<i64>,
}

/// The result of saving checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaveOutcome {
    /// The offsets may be committed to Kafka.
    Saved,
    /// The database may have lost some of the member's work, or the subscription was reset. Nothing
    /// was saved, and the member MUST give up its partitions and resume them.
    Conflict,
}

/// A member's deliveries in one minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryCount {
    /// The minute's number, counted from the member's start.
    pub minute: u64,
    /// The time since the minute started.
    pub age: Duration,
    /// Events that were applied.
    pub applied: u64,
    /// Attempts that failed.
    pub failed: u64,
}

/// One consumer's checkpoints. Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait CheckpointStore: Send + Sync {
    /// A value that changes, within about a second, whenever anything that an idle consumer polls
    /// for does: its checkpoints, stored records, group, peers, topics or replays. `None` if that
    /// is not known now. It does not block.
    ///
    /// While it is called regularly, the inbox MAY be as late in finding stored records and
    /// replays.
    fn heartbeat(&self) -> Option<String>;

    /// Whether the consumer has begun to read this topic.
    async fn start_state(&self, topic: &str) -> Result<StartState, StoreError>;

    /// Records that a new subscription found its topic missing.
    async fn record_missing_topic(&self, topic: &str) -> Result<(), StoreError>;

    /// Creates the subscription with these first offsets, by partition, and audits them. Returns
    /// `false`, and changes nothing, if it exists.
    async fn start_at(
        &self,
        topic: &str,
        group: &str,
        identity: &TopicIdentity,
        offsets: &[i64],
    ) -> Result<bool, StoreError>;

    /// Stores the rule that identifies other producers' records, unless another one has been used.
    /// Returns the stored rule. `is_used` says that the rule has given a record its id.
    async fn pin_id_rule(
        &self,
        topic: &str,
        rule: &str,
        is_used: bool,
    ) -> Result<Option<String>, StoreError>;

    /// Stores that the consumer unwraps Avro unions, if it does. Returns whether it ever has.
    async fn pin_union_format(&self, unwraps: bool) -> Result<bool, StoreError>;

    /// Chooses where partitions resume, and saves those offsets as their checkpoints.
    ///
    /// A consumer's commit beyond the checkpoint means a restore: the partition is rewound to the
    /// checkpoint. Another client's commit is honoured, and the offsets that it skips are recorded.
    /// Both are audited.
    ///
    /// `epoch` is that of the member's earlier assignments. Returns `None` on a
    /// [conflict](SaveOutcome::Conflict). After a success, the inbox MUST reject writes in any
    /// other epoch, until the next call.
    async fn resume(
        &self,
        owner: &CheckpointOwner,
        epoch: Option<&DatabaseEpoch>,
        partitions: &[AssignedPartition],
    ) -> Result<Option<ResumePoints>, StoreError>;

    /// Advances checkpoints, if the epoch is unchanged and none is behind its previous value
    /// (compare-and-set). Adds `filtered` to the subscription's count of records that it filtered
    /// out.
    async fn save(
        &self,
        owner: &CheckpointOwner,
        epoch: &DatabaseEpoch,
        updates: &[CheckpointUpdate],
        filtered: u64,
    ) -> Result<SaveOutcome, StoreError>;

    /// Forgets the dead letters and skips before these offsets, which Kafka has committed for their
    /// partitions.
    async fn forget_decisions(
        &self,
        topic: &str,
        committed: &BTreeMap<i32, i64>,
    ) -> Result<(), StoreError>;

    /// Saves a member's status and returns the current state. The report's offsets are the bounds
    /// of each log; the start becomes the checkpoint of a partition that has none, and no other
    /// checkpoint changes.
    async fn report_status(
        &self,
        topic: &str,
        group: &str,
        report: &MemberReport,
    ) -> Result<TopicState, StoreError>;

    /// Saves a member's totals for these minutes. Repeating a call changes nothing.
    async fn save_delivery_counts(
        &self,
        member: i64,
        counts: &[DeliveryCount],
    ) -> Result<(), StoreError>;

    /// Whether an operator had paused the subscription when its state was last read.
    /// It makes no request.
    fn is_paused(&self) -> bool;

    /// Records a problem that does not stall the subscription, or without `detail` its end.
    /// Most expire unless they are repeated.
    async fn note_incident(&self, code: &str, detail: Option<&str>) -> Result<(), StoreError>;

    /// A replay's checkpoints by partition.
    async fn replay_checkpoints(
        &self,
        replay: &CommandId,
    ) -> Result<BTreeMap<i32, i64>, StoreError>;
}
