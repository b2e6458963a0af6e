//! Saves a consumer's offsets in the database, as *checkpoints*, before they are committed to its
//! source. After a database restore, the consumer can then resume from the restored offsets instead
//! of the source's later ones.
//!
//! Invariant: only saved offsets are committed. After a conflict (the database was restarted or
//! restored, or the subscription was reset) nothing more is saved, and the consumer rejoins its
//! group at the database's offsets.

use crate::sync::lock;
use application_core::inbox::ports::{
    AssignedPartition, CheckpointOwner, CheckpointStore, CheckpointUpdate, CommitOrigin,
    DatabaseEpoch, SaveOutcome,
};
use application_core::store::StoreError;
use domain_core::inbox::{Grant, Ownership};
use domain_core::topic::OffsetStamp;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The prefixes of a *stamp*, the metadata of a commit. A `+` marks an offset that was saved
/// as a checkpoint first.
const STAMP: &str = "countersign:";
const CHECKPOINTED_STAMP: &str = "countersign:+";

/// One member's checkpoints.
///
/// An [`Ownership`] tracks an offset for each owned partition. `assign` starts an assignment and
/// returns its [`Grant`], `pass` advances the offset unless the grant is stale, and `next` reads
/// it.
pub struct Checkpoints {
    pub(crate) store: Arc<dyn CheckpointStore>,
    owner: CheckpointOwner,
    /// The saved offset of each owned partition, and whether the source has it.
    pub(crate) saved: Mutex<Ownership>,
    /// Identifies the current assignment of each partition in `saved`.
    grants: Mutex<BTreeMap<i32, Grant>>,
    /// The offsets that the source has committed for the owned partitions.
    committed: Mutex<BTreeMap<i32, i64>>,
    /// The value of `committed` at the last deletion of *decisions*, the stored notes that a record
    /// was dead-lettered or skipped.
    forgotten: Mutex<BTreeMap<i32, i64>>,
    /// Identifies the database as of the first assignment.
    /// The lock also keeps a save from overlapping an assignment.
    epoch: tokio::sync::Mutex<Option<DatabaseEpoch>>,
    conflict: AtomicBool,
}

/// Why offsets could not be resumed or saved.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error("the database was restarted or restored, or the subscription was reset")]
    Conflict,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Checkpoints {
    pub(crate) fn new(store: Arc<dyn CheckpointStore>, owner: CheckpointOwner) -> Self {
        Self {
            store,
            owner,
            saved: Mutex::default(),
            grants: Mutex::default(),
            committed: Mutex::default(),
            forgotten: Mutex::default(),
            epoch: tokio::sync::Mutex::default(),
            conflict: AtomicBool::new(false),
        }
    }

    pub(crate) fn has_conflict(&self) -> bool {
        self.conflict.load(Ordering::Acquire)
    }

    /// Returns the first offset of each partition.
    /// Those offsets are committed too, which replaces a rewound commit.
    pub async fn resume(
        &self,
        partitions: &[AssignedPartition],
    ) -> Result<BTreeMap<i32, Option<i64>>, CheckpointError> {
        let mut epoch = self.epoch.lock().await;
        let store = self.store()?;
        let points = store.resume(&self.owner, epoch.as_ref(), partitions);
        // The store returns nothing after a conflict.
        let points = points.await?.ok_or_else(|| self.record_conflict())?;
        epoch.get_or_insert(points.epoch);

        for (partition, offset) in &points.offsets {
            let grant = lock(&self.saved).assign(*partition);
            lock(&self.grants).insert(*partition, grant);
            if let Some(offset) = offset {
                lock(&self.saved).pass(grant, *offset);
            }
        }
        Ok(points.offsets)
    }

    /// Forgets a partition that this member no longer owns.
    pub fn revoke(&self, partition: i32) {
        lock(&self.grants).remove(&partition);
        lock(&self.saved).revoke(partition);
        lock(&self.committed).remove(&partition);
    }

    /// Notes the source's committed offset. One beyond the checkpoint is ignored, because it is
    /// left from before a restore or a reset.
    pub fn note_commit(&self, partition: i32, offset: i64) {
        let checkpoint = lock(&self.saved).next(partition);
        if offset > 0 && Some(offset) <= checkpoint {
            lock(&self.committed).insert(partition, offset);
        }
    }

    /// Deletes the dead letters and skips that no owner will fetch again. A checkpoint is not
    /// enough for that, because a partition resumes at the committed offset if that is lower.
    pub(crate) async fn forget_decisions(&self) -> Result<(), CheckpointError> {
        let committed = lock(&self.committed).clone();
        if self.owner.replay.is_some() || committed == *lock(&self.forgotten) {
            return Ok(());
        }

        self.store()?.forget_decisions(&self.owner.topic, &committed).await?;
        *lock(&self.forgotten) = committed;
        Ok(())
    }

    /// Whether any partition has finished records beyond its checkpoint.
    pub fn is_behind(&self, finished: &Mutex<Ownership>) -> bool {
        let updates = self.updates(finished);
        updates.iter().any(|(_, update)| update.finished > update.previous)
    }

    /// Saves the finished offsets and the count of filtered records.
    /// Without any, it still verifies the checkpoints.
    pub(crate) async fn save(
        &self,
        finished: &Mutex<Ownership>,
        filtered: &AtomicU64,
    ) -> Result<(), CheckpointError> {
        let guard = self.epoch.lock().await;
        let (grants, updates): (Vec<_>, Vec<_>) = self.updates(finished).into_iter().unzip();
        let Some(epoch) = guard.as_ref().filter(|_| !updates.is_empty()) else {
            return Ok(());
        };

        let store = self.store()?;
        let count = filtered.load(Ordering::Relaxed);
        if store.save(&self.owner, epoch, &updates, count).await? == SaveOutcome::Conflict {
            return Err(self.record_conflict());
        }

        filtered.fetch_sub(count, Ordering::Relaxed);
        for (grant, update) in grants.into_iter().zip(updates) {
            if let Some(offset) = update.finished {
                lock(&self.saved).pass(grant, offset);
            }
        }
        Ok(())
    }

    /// Each owned partition's grant, with its saved offset and its `finished` one.
    fn updates(&self, finished: &Mutex<Ownership>) -> Vec<(Grant, CheckpointUpdate)> {
        let grants: Vec<_> = lock(&self.grants).values().copied().collect();
        let update = |grant: Grant| {
            let partition = grant.partition;
            let previous = lock(&self.saved).next(partition);
            let finished = lock(finished).next(partition);
            let update = CheckpointUpdate { partition, previous, finished };
            (grant, update)
        };
        grants.into_iter().map(update).collect()
    }

    /// The store, which must not be used after a conflict.
    fn store(&self) -> Result<&dyn CheckpointStore, CheckpointError> {
        if self.has_conflict() { Err(CheckpointError::Conflict) } else { Ok(&*self.store) }
    }

    fn record_conflict(&self) -> CheckpointError {
        self.conflict.store(true, Ordering::Release);
        CheckpointError::Conflict
    }
}

/// The metadata of a commit whose offset is saved as a checkpoint.
pub fn checkpointed_stamp(stamp: &OffsetStamp) -> String {
    stamp.to_string().replacen(STAMP, CHECKPOINTED_STAMP, 1)
}

/// Tells from a commit's metadata what kind of client has made it.
pub fn origin_of(metadata: &str) -> CommitOrigin {
    match OffsetStamp::parse(metadata) {
        None => CommitOrigin::OtherClient,
        Some(_) if metadata.starts_with(CHECKPOINTED_STAMP) => CommitOrigin::Checkpoint,
        Some(_) => CommitOrigin::EarlierRelease,
    }
}
