//! Decides which paused partitions may fetch again, and which stuck ones must give their buffers
//! back.
//!
//! A *turn* is the buffer space, in bytes, that a resumed partition is promised. Pausing wastes a
//! fetch, so a few partitions get whole turns instead of all getting a little, and may exceed them
//! while memory is spare. A partition is *stuck* if its worker has stopped taking buffered records,
//! and *starving* if it is paused and its worker is idle.
//!
//! Invariant: a buffer is dropped only for a worker that has nothing to do, so a dead receiver
//! causes no traffic.

use std::time::Instant;

/// The smallest turn, unless the memory limit is too low for it.
const MIN_TURN_BYTES: usize = 2 * 1_024 * 1_024;

/// A partition's use of the memory for prefetched records.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) bytes: usize,
    pub(super) is_paused: bool,
    pub(super) is_stuck: bool,
    pub(super) starving_since: Option<Instant>,
}

/// The indices of the partitions that drop their buffers to refetch them later, and of those that
/// resume.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) rewind: Vec<usize>,
    pub(super) resume: Vec<usize>,
    /// The bytes that the other partitions may add.
    pub(super) free: usize,
}

/// The size of a turn while this many partitions have a backlog. Here and below, `limit` is the
/// memory for all buffers, in bytes.
pub(super) fn size(limit: usize, backlogs: usize) -> usize {
    (limit / (backlogs + 1)).max(MIN_TURN_BYTES).min(largest_turn(limit))
}

fn largest_turn(limit: usize) -> usize {
    limit / 4
}

/// The part of the `free` bytes that partitions may take beyond their turns.
/// Room for the largest turn is left.
pub(super) fn spare(limit: usize, free: usize) -> usize {
    free.saturating_sub(largest_turn(limit))
}

/// Whether a starving partition lacks room for its turn, so that the others must give back what
/// exceeds theirs.
pub(super) fn is_short(limit: usize, turn: usize, usage: &[Usage]) -> bool {
    let used: usize = usage.iter().map(|usage| usage.bytes).sum();
    let starving = usage.iter().filter(|usage| usage.starving_since.is_some()).count();
    starving > 0 && used + starving * turn > limit
}

/// Gives turns to the paused partitions that have at most half of one buffered, starting with the
/// one that has starved longest, until one does not fit. Stuck buffers are dropped to make room for
/// a starving partition.
pub(super) fn plan(limit: usize, turn: usize, usage: &[Usage]) -> Changes {
    let mut used: usize = usage.iter().map(|usage| usage.bytes).sum();
    let mut stuck = usage.iter().enumerate().filter(|(_, usage)| usage.is_stuck);
    let wants_turn = |(_, usage): &(usize, &Usage)| {
        usage.is_paused && !usage.is_stuck && usage.bytes <= turn / 2
    };
    let mut waiting: Vec<_> = usage.iter().enumerate().filter(wants_turn).collect();
    waiting.sort_by_key(|(_, usage)| (usage.starving_since.is_none(), usage.starving_since));

    let mut changes = Changes::default();
    for (index, usage) in waiting {
        let needed = turn - usage.bytes;
        let is_starving = usage.starving_since.is_some();
        while is_starving
            && used + needed > limit
            && let Some((index, usage)) = stuck.next()
        {
            changes.rewind.push(index);
            used -= usage.bytes;
        }

        let fits = used + needed <= limit;
        // The running partitions must not take what a starving one waits for.
        if fits || is_starving {
            used += needed;
        }
        if !fits {
            break;
        }
        changes.resume.push(index);
    }

    changes.free = limit.saturating_sub(used);
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURN: usize = 10;

    fn paused(bytes: usize) -> Usage {
        Usage { bytes, is_paused: true, ..Usage::default() }
    }

    #[test]
    fn rewinds_only_a_stuck_partition_and_only_for_a_starving_one() {
        let limit = 2 * TURN;
        let stuck = Usage { is_stuck: true, ..paused(TURN) };
        let starving = Usage { starving_since: Some(Instant::now()), ..paused(0) };

        let none_starving = [stuck, stuck, paused(0)];
        assert_eq!(plan(limit, TURN, &none_starving), Changes::default());
        let none_stuck = [paused(TURN), paused(6), starving];
        assert_eq!(plan(limit, TURN, &none_stuck), Changes::default());

        // One stuck buffer (index 0) makes enough room for the starving partition (index 3).
        let changes = plan(limit, TURN, &[stuck, stuck, paused(0), starving]);
        assert_eq!((changes.rewind, changes.resume), (vec![0], vec![3]));
    }

    #[test]
    fn takes_a_surplus_back_only_for_a_starving_partition_without_room() {
        let limit = 4 * TURN;
        let starving = Usage { starving_since: Some(Instant::now()), ..paused(0) };
        // There is no room for a turn, but no partition is starving.
        assert!(!is_short(limit, TURN, &[paused(35), paused(0)]));
        // There is room for one turn, and not for two.
        assert!(!is_short(limit, TURN, &[paused(30), starving]));
        assert!(is_short(limit, TURN, &[paused(30), starving, starving]));
    }

    #[test]
    fn resumes_a_partition_that_has_used_half_of_its_turn() {
        let limit = 4 * TURN;
        let changes = plan(limit, TURN, &[paused(6), paused(TURN / 2)]);
        // The first partition keeps its 6 bytes, and the second is promised a whole turn.
        assert_eq!((changes.resume, changes.free), (vec![1], limit - 6 - TURN));
    }
}
