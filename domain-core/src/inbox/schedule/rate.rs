//! Adapts the request rate to a receiver that throttles, in the manner of TCP congestion control.
//!
//! The first overload limits the rate to a little less than the receiver accepted in one second.
//! The limit then grows exponentially (slow start). Each later overload reduces it, and it grows
//! again: slowly at first, because exceeding the receiver's limit can cost a whole `Retry-After`,
//! and then faster.
//!
//! Invariant: only successes raise the limit, and it is reduced only if the receiver has accepted
//! something since the previous reduction. A receiver that throttles everything is left to the
//! circuit breaker.
//!
//! Times are durations since any fixed origin.

use super::task::KeyId;
use super::throttled_keys::ThrottledKeys;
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
/// This many of the last 32 responses must be throttled to show an overload, unless one asks for a
/// pause. Fewer may concern single tenants or keys.
const OVERLOAD: u32 = 4;
/// The same while the receiver is known to throttle particular keys.
const OVERLOAD_IF_SELECTIVE: u32 = 16;

/// A task that takes longer no longer delays the next ones, so that a slow key does not slow the
/// others.
const LONGEST_STALL: Duration = Duration::from_millis(500);

/// The tasks in flight may be this multiple of those that the limit needs at the usual latency,
/// plus [`SPARE_IN_FLIGHT`].
const IN_FLIGHT_HEADROOM: f64 = 1.5;
const SPARE_IN_FLIGHT: usize = 2;
/// Each new duration makes up one part in this many of the average latency.
const LATENCY_SMOOTHING: u32 = 8;

/// The presumed cause of a throttled request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// Possibly the rate.
    Rate,
    /// Its key, which is throttled at any rate.
    Key,
}

#[derive(Debug, Default)]
pub(super) struct AdaptiveRate {
    limit: Option<Limit>,
    /// The times of the successes within a window of the latest one, since the last reduction.
    successes: VecDeque<Duration>,
    /// One bit for each recent response, set if it was throttled.
    throttled_bits: u32,
    keys: ThrottledKeys,
    /// The start times of the tasks in flight, in order.
    /// Those older than `LONGEST_STALL` may be missing.
    in_flight: VecDeque<Duration>,
    /// A moving average of the successful requests' durations.
    latency: Duration,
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
        self.limit
            .map_or(Duration::ZERO, |limit| Duration::from_micros((1e6 / limit.per_second) as u64))
    }

    /// When the next task may start, so that only a few more are in flight than the limit needs.
    /// Without that, the requests that pile up during a stall of the database or the receiver
    /// arrive as a burst, which is throttled at any rate.
    pub(super) fn earliest_start(&self) -> Duration {
        let blocking = self.limit.and_then(|limit| {
            let with_headroom = IN_FLIGHT_HEADROOM * limit.per_second * self.latency.as_secs_f64();
            let allowed = with_headroom as usize + SPARE_IN_FLIGHT;
            // The oldest of the latest `allowed` tasks must finish or count as stalled first.
            self.in_flight.get(self.in_flight.len().checked_sub(allowed)?)
        });
        blocking.map_or(Duration::ZERO, |started| *started + LONGEST_STALL)
    }

    /// Records the end of the task that began at `started`, whatever its result.
    pub(super) fn finished(&mut self, started: Duration) {
        if let Ok(index) = self.in_flight.binary_search(&started) {
            self.in_flight.remove(index);
        }
    }

    /// Records a task's start. It also forgets stalled tasks, and lifts a limit that has expired.
    pub(super) fn started(&mut self, now: Duration) {
        let old = self.in_flight.partition_point(|at| *at + LONGEST_STALL <= now);
        self.in_flight.drain(..old);
        self.in_flight.push_back(now);
        self.limit.take_if(|limit| limit.reduced_at + LIFTED_AFTER <= now);
    }

    /// Records a success: updates the latency and the recent responses, and raises the limit.
    pub(super) fn succeeded(&mut self, key: &KeyId, started: Duration, now: Duration) {
        self.keys.accepted(key);
        let took = now.saturating_sub(started);
        self.latency = match self.latency {
            Duration::ZERO => took,
            // One stall must not raise the average much.
            average => {
                (average * (LATENCY_SMOOTHING - 1) + took.min(average * 2)) / LATENCY_SMOOTHING
            }
        };

        let old = self.successes.partition_point(|at| *at + WINDOW <= now);
        self.successes.drain(..old);
        self.successes.push_back(now);
        if self.is_current(started) {
            self.throttled_bits <<= 1;
        }

        if let Some(limit) = &mut self.limit {
            limit.per_second += match &mut limit.busy_seconds {
                // Slow start: one more per success doubles the limit each second.
                None => 1.0,
                // Only particular keys are throttled, so a lower rate does not help: grow as in
                // slow start.
                Some(_) if self.keys.is_selective() => 1.0,
                Some(seconds) => {
                    *seconds += 1.0 / limit.per_second;
                    *seconds * GROWTH
                }
            };
        }
    }

    /// Records a throttled request, and returns its presumed cause.
    /// `pause` is its `Retry-After`, or zero.
    pub(super) fn throttled(
        &mut self,
        key: &KeyId,
        started: Duration,
        pause: Duration,
        now: Duration,
    ) -> Cause {
        // Only a key's first throttled request, or one with a pause, is evidence of an overload.
        let times = self.keys.throttled(key);
        if times == 1 || !pause.is_zero() {
            self.adapt(started, pause, now);
        } else if self.keys.is_selective() {
            return Cause::Key;
        }
        Cause::Rate
    }

    /// Reduces the limit if a throttled request completes the evidence of an overload.
    fn adapt(&mut self, started: Duration, pause: Duration, now: Duration) {
        if !self.is_current(started) {
            return;
        }

        self.throttled_bits = (self.throttled_bits << 1) | 1;
        let threshold = if self.keys.is_selective() { OVERLOAD_IF_SELECTIVE } else { OVERLOAD };
        let is_overload = !pause.is_zero() || self.throttled_bits.count_ones() >= threshold;
        let is_due = self.limit.is_none_or(|limit| limit.reduced_at + WINDOW <= now);
        if !is_overload || !is_due || self.successes.is_empty() {
            return;
        }

        // The successes of one window estimate the receiver's capacity. The clamp keeps a single
        // poor window from lowering the limit by more than two reductions.
        let accepted = self.successes.len() as f64;
        let sustainable = self.limit.map_or(accepted, |limit| {
            accepted.clamp(limit.per_second * DECREASE, limit.per_second)
        });
        self.limit = Some(Limit {
            per_second: (sustainable * DECREASE).max(1.0),
            reduced_at: now,
            // Only the first limit has a slow start.
            busy_seconds: self.limit.map(|_| 0.0),
        });
        self.successes.clear();
        self.throttled_bits = 0;
    }

    /// Whether a request was sent at the current limit.
    /// An earlier one says nothing about that limit.
    fn is_current(&self, started: Duration) -> bool {
        self.limit.is_none_or(|limit| limit.reduced_at < started)
    }
}
