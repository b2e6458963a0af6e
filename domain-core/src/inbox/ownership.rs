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
    number: u64,
}

/// The partitions of one topic that this consumer owns.
#[derive(Debug, Default)]
pub struct Ownership {
    grants: u64,
    owned: BTreeMap<i32, Progress>,
}

#[derive(Debug)]
struct Progress {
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
        let further = progress.next < Some(next);
        if further {
            progress.next = Some(next);
        }
        further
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
        let mut ownership = Ownership::default();
        let first = ownership.assign(3);
        assert!(ownership.take().is_empty(), "nothing is done with");
        assert!(ownership.pass(first, 10));
        assert!(!ownership.pass(first, 10) && !ownership.pass(first, 9));
        assert_eq!(ownership.take(), [(3, 10)]);
        assert!(ownership.take().is_empty(), "it was taken");

        ownership.retake();
        assert_eq!(ownership.take(), [(3, 10)]);

        ownership.committed(3, 10);
        assert!(ownership.take().is_empty(), "it is there");
        ownership.committed(3, 9);
        assert_eq!(ownership.take(), [(3, 10)], "the last one was refused");

        ownership.revoke(3);
        assert!(!ownership.pass(first, 11), "it is another's");
        let second = ownership.assign(3);
        assert!(!ownership.pass(first, 12), "that was under the earlier grant");
        assert!(ownership.pass(second, 5), "who owned it between may not have committed");
        assert_eq!(ownership.take(), [(3, 5)]);
    }
}
