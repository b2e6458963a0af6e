//! Adapts the request rate to a receiver that throttles, in the manner of TCP congestion control.
//!
//! The first overload limits the rate to a little less than the receiver accepted in one second. The limit then grows
//! exponentially (slow start). Each later overload reduces it, and it grows again: slowly at first, because exceeding
//! the receiver's limit can cost a whole `Retry-After`, and then faster.
//!
//! Invariant: only successes raise the limit, and it is reduced only if the receiver has accepted something since the
//! previous reduction. A receiver that throttles everything is left to the circuit breaker.

use std::collections::VecDeque;
use std::time::Duration;

/// The period over which successes are counted, and the shortest time between two reductions.
const WINDOW: Duration = Duration::from_secs(1);
/// The limit is lifted this long after its last reduction.
const LIFTED_AFTER: Duration = Duration::from_secs(60);
/// The share of the rate that a reduction keeps.
const DECREASE: f64 = 0.85;
/// After `t` seconds of successes at the limit, it grows by `t` times this share per second.
const GROWTH: f64 = 0.01;
/// This many of the last 32 responses must be throttled to show an overload, unless one asks for a pause. Fewer may
/// concern single tenants or keys.
const OVERLOAD: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct AdaptiveRate {
    limit: Option<Limit>,
    /// The times of the successes within a window of the latest one, since the last reduction.
    successes: VecDeque<Duration>,
    /// One bit for each recent response, set if it was throttled.
    throttled: u32,
}

#[derive(Debug, Clone, Copy)]
struct Limit {
    per_second: f64,
    reduced_at: Duration,
    /// How long the successes since then would have taken at the limit. `None` during slow start.
    busy_seconds: Option<f64>,
}

impl AdaptiveRate {
    /// The time between two requests, in whole microseconds; zero without a limit.
    pub(super) fn interval(&self) -> Duration {
        self.limit.map_or(Duration::ZERO, |limit| {
            Duration::from_micros((1e6 / limit.per_second) as u64)
        })
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.limit
            .take_if(|limit| limit.reduced_at + LIFTED_AFTER <= now);
    }

    pub(super) fn succeeded(&mut self, started: Duration, now: Duration) {
        let old = self.successes.partition_point(|at| *at + WINDOW <= now);
        self.successes.drain(..old);
        self.successes.push_back(now);
        if self.is_current(started) {
            self.throttled <<= 1;
        }
        if let Some(limit) = &mut self.limit {
            limit.per_second += match &mut limit.busy_seconds {
                None => 1.0,
                Some(seconds) => {
                    *seconds += 1.0 / limit.per_second;
                    *seconds * GROWTH
                }
            };
        }
    }

    /// Records a throttled request. `pause` is its `Retry-After`, or zero.
    pub(super) fn throttled(&mut self, started: Duration, pause: Duration, now: Duration) {
        if !self.is_current(started) {
            return;
        }
        self.throttled = (self.throttled << 1) | 1;
        let is_overload = !pause.is_zero() || self.throttled.count_ones() >= OVERLOAD;
        let is_due = self
            .limit
            .is_none_or(|limit| limit.reduced_at + WINDOW <= now);
        if !is_overload || !is_due || self.successes.is_empty() {
            return;
        }
        let accepted = self.successes.len() as f64;
        let sustainable = self.limit.map_or(accepted, |limit| {
            accepted.clamp(limit.per_second * DECREASE, limit.per_second)
        });
        self.limit = Some(Limit {
            per_second: (sustainable * DECREASE).max(1.0),
            reduced_at: now,
            busy_seconds: self.limit.map(|_| 0.0),
        });
        self.successes.clear();
        self.throttled = 0;
    }

    /// Whether a request was sent at the current limit. An earlier one says nothing about that limit.
    fn is_current(&self, started: Duration) -> bool {
        self.limit.is_none_or(|limit| limit.reduced_at < started)
    }
}
