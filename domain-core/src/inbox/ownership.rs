//! Tracks a consumer's assigned partitions and the offsets to commit.
//!
//! Invariant: a partition's offset only increases during an assignment, and work from an earlier
//! assignment cannot change it. The broker enforces neither.

use std::collections::BTreeMap;

/// One assignment of a partition to this consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The partition.
    pub partition: i32,
    /// Distinguishes it from the partition's other assignments.
    number: u64,
}

/// The partitions of one topic that this consumer owns.
#[derive(Debug, Default)]
pub struct Ownership {
    /// How many grants were issued, which is also the number of the latest one.
    grants: u64,
    owned: BTreeMap<i32, Progress>,
}

#[derive(Debug)]
struct Progress {
    /// The number of the partition's current grant.
    grant: u64,
    /// The offset after the last finished record.
    next: Option<i64>,
    /// The offset that was last returned for a commit.
    taken: Option<i64>,
}

impl Ownership {
    /// Starts an assignment, which invalidates the partition's earlier grants.
    pub fn assign(&mut self, partition: i32) -> Grant {
        self.grants += 1;
        let number = self.grants;
        let progress = Progress { grant: number, next: None, taken: None };
        self.owned.insert(partition, progress);
        Grant { partition, number }
    }

    /// Ends a partition's assignment.
    pub fn revoke(&mut self, partition: i32) {
        self.owned.remove(&partition);
    }

    /// Marks the records before `next` as finished. Returns `false`, and changes nothing, if the
    /// grant is stale or the offset would not advance.
    pub fn pass(&mut self, grant: Grant, next: i64) -> bool {
        let progress = self.owned.get_mut(&grant.partition);
        let Some(progress) = progress.filter(|progress| progress.grant == grant.number) else {
            return false;
        };
        let advances = progress.next < Some(next);
        if advances {
            progress.next = Some(next);
        }
        advances
    }

    /// The offset after the last finished record of an owned partition, if any has finished.
    pub fn next(&self, partition: i32) -> Option<i64> {
        self.owned.get(&partition)?.next
    }

    /// The partitions whose offsets need a commit, each with its next offset.
    /// An offset is returned only once.
    pub fn take(&mut self) -> Vec<(i32, i64)> {
        let due = self.owned.iter_mut().filter_map(|(partition, progress)| {
            let next = progress.next.filter(|_| progress.next != progress.taken)?;
            progress.taken = progress.next;
            Some((*partition, next))
        });
        due.collect()
    }

    /// Records the broker's committed offset. If it differs from the last one taken, the commit
    /// failed or is still in flight, so [`Self::take`] returns the partition again.
    pub fn committed(&mut self, partition: i32, next: i64) {
        if let Some(progress) = self.owned.get_mut(&partition)
            && progress.taken != Some(next)
        {
            progress.taken = None;
        }
    }

    /// Makes [`Self::take`] return all offsets again, after a failed commit.
    pub fn retake(&mut self) {
        for progress in self.owned.values_mut() {
            progress.taken = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_only_grow_and_belong_to_the_partitions_owner() {
        const PARTITION: i32 = 3;
        let mut ownership = Ownership::default();
        let first = ownership.assign(PARTITION);
        assert!(ownership.take().is_empty(), "no record has finished");

        assert!(ownership.pass(first, 10));
        assert!(!ownership.pass(first, 10) && !ownership.pass(first, 9), "offsets must advance");
        assert_eq!(ownership.take(), [(PARTITION, 10)]);
        assert!(ownership.take().is_empty(), "an offset is returned only once");

        ownership.retake();
        assert_eq!(ownership.take(), [(PARTITION, 10)]);

        ownership.committed(PARTITION, 10);
        assert!(ownership.take().is_empty(), "the broker has the offset");
        ownership.committed(PARTITION, 9);
        assert_eq!(ownership.take(), [(PARTITION, 10)], "the broker lacks the last commit");

        ownership.revoke(PARTITION);
        assert!(!ownership.pass(first, 11), "the partition was revoked");
        let second = ownership.assign(PARTITION);
        assert!(!ownership.pass(first, 12), "the earlier grant stays invalid");
        assert!(ownership.pass(second, 5), "a new assignment may restart at a lower offset");
        assert_eq!(ownership.take(), [(PARTITION, 5)]);
    }
}
