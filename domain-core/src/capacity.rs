//! Whether a backlog is still within its deployment's quota.
//!
//! Invariant: the result is a pure function of two samples and the quota, and lists every exceeded
//! limit.

use crate::instant::DatabaseInstant;
use std::time::Duration;

/// A deployment's backlog limits, all inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogQuota {
    /// Unresolved deliveries.
    pub unresolved: u64,
    /// The age of the oldest unresolved delivery.
    pub oldest_age: Duration,
    /// The growth in unresolved deliveries per second, between two samples.
    pub growth_per_second: u64,
    /// The store's total size in bytes.
    pub store_bytes: u64,
}

/// A measurement of the backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogSample {
    /// The time of the sample, by the store's clock.
    pub at: DatabaseInstant,
    /// Unresolved deliveries; a store MAY stop counting a little above the quota.
    pub unresolved: u64,
    /// The creation of the oldest unresolved delivery.
    pub oldest: Option<DatabaseInstant>,
    /// The store's total size in bytes.
    pub store_bytes: u64,
}

/// An exceeded limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CapacityBreach {
    /// Too many unresolved deliveries.
    Unresolved,
    /// The oldest unresolved delivery is too old.
    OldestAge,
    /// The backlog is growing too fast.
    Growth,
    /// The store is too large.
    StoreBytes,
}

/// The limits that `now` exceeds. Growth is checked only if there is an earlier sample.
pub fn breaches(
    quota: &BacklogQuota,
    now: &BacklogSample,
    earlier: Option<&BacklogSample>,
) -> Vec<CapacityBreach> {
    let age = now.oldest.map_or(Duration::ZERO, |oldest| {
        Duration::from_micros(
            u64::try_from(now.at.epoch_micros().saturating_sub(oldest.epoch_micros())).unwrap_or(0),
        )
    });

    let growth = earlier.map_or(0, |earlier| growth_per_second(earlier, now));
    [
        (now.unresolved > quota.unresolved, CapacityBreach::Unresolved),
        (age > quota.oldest_age, CapacityBreach::OldestAge),
        (growth > quota.growth_per_second, CapacityBreach::Growth),
        (now.store_bytes > quota.store_bytes, CapacityBreach::StoreBytes),
    ]
    .into_iter()
    .filter_map(|(exceeded, breach)| exceeded.then_some(breach))
    .collect()
}

/// Whole deliveries a second, rounded down; zero while the backlog shrinks or no time has passed.
fn growth_per_second(earlier: &BacklogSample, now: &BacklogSample) -> u64 {
    let added = u128::from(now.unresolved.saturating_sub(earlier.unresolved));
    let micros = now.at.epoch_micros().saturating_sub(earlier.at.epoch_micros());
    match u128::try_from(micros) {
        Ok(micros) if micros > 0 => u64::try_from(added * 1_000_000 / micros).unwrap_or(u64::MAX),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: BacklogQuota = BacklogQuota {
        unresolved: 100,
        oldest_age: Duration::from_secs(60),
        growth_per_second: 10,
        store_bytes: 1_000,
    };

    fn at(second: i64) -> DatabaseInstant {
        DatabaseInstant::from_epoch_micros(second * 1_000_000)
    }

    /// A sample that has only a time and a count.
    fn sample(time: DatabaseInstant, unresolved: u64) -> BacklogSample {
        BacklogSample { at: time, unresolved, oldest: None, store_bytes: 0 }
    }

    #[test]
    fn limits_are_inclusive_and_each_breach_is_named() {
        // Exactly at every limit: 60 seconds old, and 100 more events than ten seconds before.
        let within = BacklogSample {
            at: at(100),
            unresolved: 100,
            oldest: Some(at(40)),
            store_bytes: 1_000,
        };
        assert_eq!(breaches(&QUOTA, &within, Some(&sample(at(90), 0))), []);

        // One above every limit: 61 seconds old, and 11 more events than a second before.
        let beyond = BacklogSample {
            at: at(100),
            unresolved: 101,
            oldest: Some(at(39)),
            store_bytes: 1_001,
        };
        assert_eq!(
            breaches(&QUOTA, &beyond, Some(&sample(at(99), 90))),
            [
                CapacityBreach::Unresolved,
                CapacityBreach::OldestAge,
                CapacityBreach::Growth,
                CapacityBreach::StoreBytes
            ]
        );
    }

    #[test]
    fn growth_needs_time_and_an_earlier_sample() {
        let now = sample(at(10), 90);
        assert_eq!(breaches(&QUOTA, &now, None), []);
        // The other sample is from the same second, or from a later one.
        assert_eq!(breaches(&QUOTA, &now, Some(&sample(at(10), 0))), []);
        assert_eq!(breaches(&QUOTA, &now, Some(&sample(at(11), 0))), []);
    }
}
