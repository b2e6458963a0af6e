//! Pauses a partition whose backlog keeps the other partitions of its broker out of the responses.
//!
//! A broker fills a response in the order of the request. librdkafka rotates that order by one
//! partition per fetch, and resets it whenever its queue was full (confluentinc/librdkafka#1854). A
//! response has room for more than one partition's limit, but a large batch or a second backlog can
//! take that too.
//!
//! A partition is *behind* if its broker has records that the client has not fetched. One that
//! fills a second response while another is behind and gets nothing must *yield*: it stays paused
//! until the others have had records.
//!
//! Invariant: a pause can waste a fetch, so no partition yields unless another is waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The bounds of the time for which partitions yield without any result.
const SHORTEST_PATIENCE: Duration = Duration::from_secs(1);
const LONGEST_PATIENCE: Duration = Duration::from_secs(30);
/// Within those bounds, they yield for as long as this many fetches take.
const PATIENCE_FETCHES: u32 = 4;
/// How long a partition is ignored if it got no records although others yielded to it, as happens
/// behind an open transaction.
const IGNORE_FOR: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct Rotation {
    /// Each partition's bytes since the last check.
    recent: BTreeMap<i32, usize>,
    /// When each partition last got records or was resumed.
    served_at: BTreeMap<i32, Instant>,
    /// When each partition last filled a response.
    filled_at: BTreeMap<i32, Instant>,
    ignored_until: BTreeMap<i32, Instant>,
    wait: Option<Wait>,
}

/// A period in which some partitions yield to others.
struct Wait {
    yielding: BTreeSet<i32>,
    /// The partitions that have yet to get records.
    left_out: BTreeSet<i32>,
    /// How long the wait may last after `progress_at`, when one of them last got records.
    patience: Duration,
    progress_at: Instant,
}

impl Rotation {
    /// Notes that a partition got records, so that no other has to wait for it any longer.
    pub(super) fn fetched(&mut self, partition: i32, bytes: usize, now: Instant) {
        *self.recent.entry(partition).or_default() += bytes;
        self.served_at.insert(partition, now);
        self.ignored_until.remove(&partition);

        if let Some(wait) = &mut self.wait
            && wait.left_out.remove(&partition)
        {
            wait.progress_at = now;
        }
    }

    /// Forgets a resumed partition's history, so that its pause does not count as being left out.
    pub(super) fn resumed(&mut self, partition: i32, now: Instant) {
        self.served_at.insert(partition, now);
        self.filled_at.remove(&partition);
    }

    pub(super) fn is_yielding(&self, partition: i32) -> bool {
        self.wait.as_ref().is_some_and(|wait| wait.yielding.contains(&partition))
    }

    /// Ends the wait if it has succeeded or timed out, and returns whether it did.
    pub(super) fn end_wait(&mut self, now: Instant) -> bool {
        let is_over =
            |wait: &mut Wait| wait.left_out.is_empty() || now > wait.progress_at + wait.patience;
        let Some(wait) = self.wait.take_if(is_over) else {
            return false;
        };

        for partition in wait.left_out {
            self.ignored_until.insert(partition, now + IGNORE_FOR);
        }
        true
    }

    /// Whether a partition can have filled its `fetch_bytes` since the last check.
    pub(super) fn is_check_due(&self, fetch_bytes: usize) -> bool {
        self.recent.values().sum::<usize>() >= fetch_bytes / 2
    }

    /// Returns the partitions that start to yield. `brokers` has, for each broker, its partitions
    /// that are behind. The one that got the most bytes since the last check is the *filler* of
    /// that broker's response.
    pub(super) fn check<'a>(
        &mut self,
        brokers: impl IntoIterator<Item = &'a Vec<i32>>,
        now: Instant,
    ) -> Vec<i32> {
        let recent = std::mem::take(&mut self.recent);
        let yielding = brokers.into_iter().filter_map(|behind| {
            let served = behind.iter().filter(|partition| recent.contains_key(partition));
            let filler = *served.max_by_key(|partition| recent[partition])?;
            self.start_yielding(filler, behind, now).then_some(filler)
        });
        yielding.collect()
    }

    /// Notes that `filler` has filled a response. If partitions that are `behind` got nothing since
    /// its previous one, starts or extends the wait for them and returns true.
    fn start_yielding(&mut self, filler: i32, behind: &[i32], now: Instant) -> bool {
        let Some(previous) = self.filled_at.insert(filler, now) else {
            return false;
        };

        let is_left_out = |partition: &&i32| {
            self.served_at.get(partition).is_none_or(|at| *at <= previous)
                && self.ignored_until.get(partition).is_none_or(|until| *until <= now)
        };
        let mut left_out: BTreeSet<_> = behind.iter().filter(is_left_out).copied().collect();
        if left_out.is_empty() {
            return false;
        }

        let mut yielding = BTreeSet::from([filler]);
        if let Some(earlier) = self.wait.take() {
            yielding.extend(earlier.yielding);
            left_out.extend(earlier.left_out);
        }

        let patience =
            ((now - previous) * PATIENCE_FETCHES).clamp(SHORTEST_PATIENCE, LONGEST_PATIENCE);
        self.wait = Some(Wait { yielding, left_out, patience, progress_at: now });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FETCH_TIME: Duration = Duration::from_millis(100);

    /// The partition that fills each of 1,000 responses, if those in `brokers` stay behind.
    /// `choose` picks it, by the response's number, from the partitions that do not yield.
    fn responses(
        brokers: &[Vec<i32>],
        choose: impl Fn(usize, &[i32]) -> Option<i32>,
    ) -> Vec<Option<i32>> {
        let mut rotation = Rotation::default();
        let mut now = Instant::now();
        let mut paused = BTreeSet::new();

        let respond = |number| {
            now += FETCH_TIME;
            if rotation.end_wait(now) {
                for partition in std::mem::take(&mut paused) {
                    rotation.resumed(partition, now - FETCH_TIME);
                }
            }

            let mut behind = brokers.to_vec();
            for partitions in &mut behind {
                partitions.retain(|partition| !paused.contains(partition));
            }

            let partition = choose(number, &behind.concat())?;
            rotation.fetched(partition, 1, now);
            paused.extend(rotation.check(&behind, now));
            Some(partition)
        };
        (0..1_000).map(respond).collect()
    }

    /// Serves only partition 0, and nothing while that yields.
    fn first_partition(_: usize, running: &[i32]) -> Option<i32> {
        running.iter().copied().find(|partition| *partition == 0)
    }

    #[test]
    fn every_backlog_is_served_although_the_order_is_fixed() {
        let responses = responses(&[(0..12).collect()], |_, running| running.first().copied());

        // Each of the 12 backlogs fills two responses before it yields, so a round takes 24.
        for partition in 0..12 {
            let waits = responses.split(|served| *served == Some(partition));
            assert!(waits.map(<[_]>::len).max() <= Some(24), "{partition}: {responses:?}");
        }
    }

    #[test]
    fn backlogs_that_are_served_in_turn_never_yield() {
        responses(&[(0..12).collect()], |number, running| {
            assert_eq!(running.len(), 12);
            Some(running[number % 12])
        });
    }

    #[test]
    fn no_partition_yields_to_another_brokers() {
        assert_eq!(responses(&[vec![0], vec![1]], first_partition), [Some(0); 1_000]);
    }

    #[test]
    fn a_partition_that_cannot_be_fetched_costs_a_second_each_minute() {
        let responses = responses(&[vec![0, 1]], first_partition);

        // The 1,000 responses take 100 s. Partition 0 yields in vain at the start and again after
        // `IGNORE_FOR`, each time for `SHORTEST_PATIENCE`, which is 10 responses.
        let missed = responses.iter().filter(|partition| partition.is_none());
        assert_eq!(missed.count(), 20);
    }
}
