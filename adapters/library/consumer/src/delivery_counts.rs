//! A member's applied and failed deliveries per minute, for the console's charts.
//!
//! Invariant: the store gets totals, so a write whose outcome is unknown can be repeated.

use application_core::inbox::ports::DeliveryCount;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

/// The shortest interval between writes, including failed ones.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Older minutes are dropped, even if they were never saved.
const KEPT_MINUTES: u64 = 60;

#[derive(Debug)]
pub(crate) struct DeliveryCounts {
    /// Tells this member's rows from those of the subscription's other members.
    pub(crate) member: i64,
    started: Instant,
    /// By the number of whole minutes since `started`.
    minutes: BTreeMap<u64, Minute>,
    last_write: Option<Instant>,
}

#[derive(Debug, Default)]
struct Minute {
    counted: Totals,
    saved: Totals,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    applied: u64,
    failed: u64,
}

impl Default for DeliveryCounts {
    fn default() -> Self {
        Self {
            member: RandomState::new().hash_one(()).cast_signed(),
            started: Instant::now(),
            minutes: BTreeMap::new(),
            last_write: None,
        }
    }
}

impl DeliveryCounts {
    pub(crate) fn add(&mut self, now: Instant, applied: u64, failed: u64) {
        let number = (now - self.started).as_secs() / 60;
        if !self.minutes.contains_key(&number) {
            self.minutes.retain(|old, _| old + KEPT_MINUTES > number);
        }
        let minute = self.minutes.entry(number).or_default();
        minute.counted.applied += applied;
        minute.counted.failed += failed;
    }

    /// The totals to write now. `None` if all are saved, or if the last write was too recent.
    pub(crate) fn start_write(&mut self, now: Instant) -> Option<Vec<DeliveryCount>> {
        if self.last_write.is_some_and(|at| now - at < SAVE_INTERVAL) {
            return None;
        }

        let unsaved = self.minutes.iter().filter(|(_, minute)| minute.counted != minute.saved);
        let counts = Vec::from_iter(unsaved.map(|(number, minute)| DeliveryCount {
            minute: *number,
            age: (now - self.started).saturating_sub(Duration::from_secs(number * 60)),
            applied: minute.counted.applied,
            failed: minute.counted.failed,
        }));
        if counts.is_empty() {
            return None;
        }

        self.last_write = Some(now);
        Some(counts)
    }

    /// Records that the totals from [`Self::start_write`] were written.
    pub(crate) fn mark_saved(&mut self, counts: &[DeliveryCount]) {
        for count in counts {
            if let Some(minute) = self.minutes.get_mut(&count.minute) {
                minute.saved = Totals { applied: count.applied, failed: count.failed };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each count as (minute, age in seconds, applied, failed).
    fn totals(counts: &[DeliveryCount]) -> Vec<(u64, u64, u64, u64)> {
        let total = |count: &DeliveryCount| {
            (count.minute, count.age.as_secs(), count.applied, count.failed)
        };
        counts.iter().map(total).collect()
    }

    #[test]
    fn writes_totals_at_most_every_ten_seconds_and_never_when_idle() {
        let mut counts = DeliveryCounts::default();
        let started = counts.started;
        let at = |seconds| started + Duration::from_secs(seconds);
        counts.add(at(0), 0, 0);
        assert_eq!(counts.start_write(at(1)), None);

        counts.add(at(1), 3, 1);
        let first = counts.start_write(at(2)).unwrap();
        assert_eq!(totals(&first), [(0, 2, 3, 1)]);

        // Counted while the write is in flight.
        counts.add(at(2), 1, 0);
        counts.mark_saved(&first);
        assert_eq!(counts.start_write(at(11)), None);

        let second = counts.start_write(at(12)).unwrap();
        assert_eq!(totals(&second), [(0, 12, 4, 1)]);
        counts.mark_saved(&second);
        assert_eq!(counts.start_write(at(600)), None);
    }

    #[test]
    fn repeats_failed_writes_for_an_hour() {
        let mut counts = DeliveryCounts::default();
        let started = counts.started;
        let at = |seconds| started + Duration::from_secs(seconds);
        counts.add(at(59), 1, 0);
        assert!(counts.start_write(at(59)).is_some());

        counts.add(at(60), 0, 2);
        assert_eq!(counts.start_write(at(61)), None);
        let repeated = counts.start_write(at(70)).unwrap();
        assert_eq!(totals(&repeated), [(0, 70, 1, 0), (1, 10, 0, 2)]);

        counts.add(at(3_600), 5, 0);
        let late = counts.start_write(at(3_600)).unwrap();
        assert_eq!(totals(&late), [(1, 3_540, 0, 2), (60, 0, 5, 0)]);
    }
}
