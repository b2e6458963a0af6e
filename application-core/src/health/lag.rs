//! Reports subscriptions whose unread records exceed the backlog's limits.
//!
//! A record's age is counted from the first sample in which it was unread. That is a lower bound,
//! which depends on no producer's clock.

use super::subscription::{SubscriptionHealth, UnreadRange};
use super::{About, Finding};
use domain_core::capacity::BacklogQuota;
use domain_core::severity::code;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A partition's end offset at some time.
struct Sample {
    at: Duration,
    end: i64,
}

/// The samples of each lagging partition, oldest first, by subscription and partition.
#[derive(Default)]
pub struct LagWatch(BTreeMap<(String, i32), VecDeque<Sample>>);

impl LagWatch {
    /// Takes a sample of every subscription. `now` is the time since any fixed moment.
    pub fn check(
        &mut self,
        subscriptions: &[SubscriptionHealth],
        limits: &BacklogQuota,
        now: Duration,
    ) -> Vec<Finding> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut findings = Vec::new();

        for subscription in subscriptions.iter().filter(|health| health.paused_seconds.is_none()) {
            let mut oldest = Duration::ZERO;
            for range in &subscription.unread {
                let key = (subscription.name.clone(), range.partition);
                let mut samples = earlier.remove(&key).unwrap_or_default();
                add_sample(&mut samples, range, now, limits.oldest_age);

                oldest = oldest.max(samples.front().map_or(Duration::ZERO, |first| now - first.at));
                self.0.insert(key, samples);
            }
            findings.extend(finding(subscription, oldest, limits));
        }
        findings
    }
}

/// Keeps the samples that still have unread records, so that the first gives the oldest one's age.
fn add_sample(samples: &mut VecDeque<Sample>, range: &UnreadRange, now: Duration, limit: Duration) {
    // An end beyond the current one belongs to a topic that has been replaced.
    samples.retain(|sample| range.next < sample.end && sample.end <= range.end);
    if samples.back().is_none_or(|last| last.end < range.end) {
        samples.push_back(Sample { at: now, end: range.end });
    }

    // One sample that is over the limit is enough to show that.
    while samples.get(1).is_some_and(|second| now - second.at > limit) {
        samples.pop_front();
    }
}

fn finding(
    subscription: &SubscriptionHealth,
    oldest: Duration,
    limits: &BacklogQuota,
) -> Option<Finding> {
    // A new subscription is expected to lag, and a stall has its own finding.
    let is_catching_up = subscription.unread.iter().any(|range| range.is_initial);
    if is_catching_up || subscription.is_stalled() {
        return None;
    }

    let unread: u64 = subscription.unread.iter().map(|range| range.end.abs_diff(range.next)).sum();
    let excess = if unread > limits.unresolved {
        format!("more than {} (backlog.maximum-events)", limits.unresolved)
    } else if oldest > limits.oldest_age {
        format!("and the oldest has waited for over {:?} (backlog.maximum-age)", limits.oldest_age)
    } else {
        return None;
    };

    Some(Finding {
        code: code::CONSUMER_LAG,
        about: About::Subscription(subscription.name.clone()),
        stops: &[],
        text: format!(
            "unread records: {unread}, {excess}. Speed up the receiver, or raise the \
             subscription's `concurrency` or `rate-limit`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const LIMITS: BacklogQuota = BacklogQuota {
        unresolved: 1_000,
        oldest_age: Duration::from_secs(60),
        growth_per_second: u64::MAX,
        store_bytes: u64::MAX,
    };

    /// Samples a partition with these unread offsets, and returns whether a lag is reported.
    fn is_late(watch: &mut LagWatch, second: u64, unread: std::ops::Range<u64>) -> bool {
        let (next, end) = (unread.start, unread.end);
        let subscription = json!({
            "name": "billing", "held": 0, "keys_failing_5m": 0, "keys_failing_15m": 0,
            "longest_retry_seconds": 0, "recent_failing": 0, "recent_applied": 0,
            "stalls": [null], "incidents": [],
            "unread": [{"partition": 0, "next": next, "end": end, "is_initial": false}],
        });
        let subscriptions = [serde_json::from_value(subscription).expect("a subscription")];
        !watch.check(&subscriptions, &LIMITS, Duration::from_secs(second)).is_empty()
    }

    #[test]
    fn a_steady_lag_is_reported_without_a_break_only_if_it_exceeds_the_limit() {
        // The lags, in records and seconds, are on either side of the limit of 60 seconds.
        for (behind, is_over) in [(50, false), (90, true)] {
            let mut watch = LagWatch::default();
            for second in (0..600).step_by(15) {
                // One record arrives each second.
                let is_reported = is_late(&mut watch, second, second..second + behind);
                assert_eq!(is_reported, is_over && second > 60, "{behind} behind at {second}");
            }
        }
    }

    #[test]
    fn a_recreated_topic_does_not_inherit_the_age_of_the_old_one() {
        let mut watch = LagWatch::default();
        is_late(&mut watch, 0, 400..500);
        assert!(is_late(&mut watch, 100, 450..500));

        // The offsets start again from 0.
        assert!(!is_late(&mut watch, 115, 0..5));
    }
}
