//! A model of one subscription's stored records and of their health measurements. The PostgreSQL
//! tests compare samples of it with the real SQL.
//!
//! The consumer stores a record that has failed, and queues the later records of its key behind it.
//! A key's first record is its *head*. Times are counted from the start of the simulation.

use super::{HOUR, MINUTE};
use application_core::inbox::ports::Outstanding;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A *burst* is `BURST_KEYS` failing keys that first failed within `BURST_PERIOD`.
const BURST_KEYS: usize = 10;
const BURST_PERIOD: Duration = Duration::from_mins(15);
/// Older failures are no longer part of a burst.
const BURST_LOOKBACK: Duration = HOUR.saturating_mul(24);
/// Throttling does not count as a failure.
const TOO_MANY_REQUESTS: u16 = 429;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// Was held, and an operator has asked for another attempt.
    Released,
    /// Waits for an operator.
    Held,
    /// Waits for its next automatic attempt.
    Retrying,
    /// Was stored behind an earlier record of its key.
    #[default]
    Queued,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    /// The event's index in the simulation's plan.
    pub(crate) event: usize,
    pub(crate) partition: usize,
    pub(crate) state: RecordState,
    /// Whether an operator stopped its retries, as opposed to its having run out of them.
    pub(crate) held_by_operator: bool,
    pub(crate) stored_at: Duration,
    /// The end of its backoff, if a retry is scheduled.
    pub(crate) retry_at: Option<Duration>,
    pub(crate) attempts: u32,
    pub(crate) first_failed: Option<Duration>,
    pub(crate) last_failed: Duration,
    /// The HTTP status of the last failure, or `None` if there was no response.
    pub(crate) last_status: Option<u16>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    /// No key is empty, and only a key's first record can have failed.
    pub(crate) keys: BTreeMap<usize, VecDeque<Row>>,
    /// When each event was applied or skipped.
    pub(crate) applied: BTreeMap<usize, Duration>,
    /// When an operator last resumed the subscription. No failure's age counts from before then.
    pub(crate) unpaused_at: Duration,
}

impl Row {
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.state, RecordState::Held | RecordState::Released)
    }

    /// Whether the consumer will attempt this failed record again without an operator.
    pub(super) fn is_outstanding(&self) -> bool {
        matches!(self.state, RecordState::Retrying | RecordState::Released)
    }

    /// Whether it counts as a failure in the health measurements.
    pub(super) fn is_failing(&self) -> bool {
        self.first_failed.is_some()
            && self.last_status != Some(TOO_MANY_REQUESTS)
            && !self.held_by_operator
    }

    pub(super) fn due_at(&self) -> Option<Duration> {
        (self.state != RecordState::Held).then(|| self.retry_at.unwrap_or(self.stored_at))
    }

    /// Ends the backoff, and restarts the retry schedule.
    pub(super) fn make_due(&mut self, now: Duration) {
        (self.retry_at, self.attempts) = (self.retry_at.map(|at| at.min(now)), 0);
    }
}

impl Store {
    pub(super) fn heads(&self) -> impl Iterator<Item = &Row> {
        self.keys.values().map(|rows| &rows[0])
    }

    pub(super) fn heads_mut(&mut self) -> impl Iterator<Item = &mut Row> {
        self.keys.values_mut().map(|rows| &mut rows[0])
    }

    pub(super) fn keys_of(&self, partition: usize) -> impl Iterator<Item = &VecDeque<Row>> {
        self.keys.values().filter(move |rows| rows[0].partition == partition)
    }

    pub(super) fn contains(&self, key: usize, event: usize) -> bool {
        self.keys.get(&key).is_some_and(|rows| rows.iter().any(|row| row.event == event))
    }

    pub(super) fn remove(&mut self, key: usize, event: usize) {
        if let Some(rows) = self.keys.get_mut(&key) {
            rows.retain(|row| row.event != event);
            if rows.is_empty() {
                self.keys.remove(&key);
            }
        }
    }

    /// Whether a partition has records that will be attempted again, and if so, whether the
    /// receiver responded to the last attempt of each.
    pub(crate) fn outstanding(&self, partition: usize) -> Outstanding {
        let rows = || self.heads().filter(|row| row.partition == partition && row.is_outstanding());
        if rows().any(|row| row.last_status.is_none()) {
            Outstanding::Unanswered
        } else if rows().next().is_some() {
            Outstanding::Answered
        } else {
            Outstanding::Nothing
        }
    }

    /// The start of each burst of the last day.
    pub(super) fn bursts(&self, now: Duration) -> Vec<Duration> {
        let times = self.heads().filter(|row| row.is_failing()).filter_map(|row| row.first_failed);
        let mut times = Vec::from_iter(times.filter(|at| now - *at < BURST_LOOKBACK));
        times.sort();
        let is_burst = |window: &&[Duration]| window[BURST_KEYS - 1] - window[0] <= BURST_PERIOD;
        times.windows(BURST_KEYS).filter(is_burst).map(|window| window[0]).collect()
    }

    /// The measurements that the SQL function `subscription_health()` would return.
    pub(crate) fn health(&self, now: Duration) -> Value {
        // A key is stuck if its head is in backoff, or failed as part of a burst.
        let bursts = self.bursts(now);
        let first_failed = |row: &Row| row.first_failed.unwrap_or_default();
        let is_in_burst = |row: &Row| {
            bursts.iter().any(|start| (*start..=*start + BURST_PERIOD).contains(&first_failed(row)))
        };
        let is_stuck = |row: &Row| row.retry_at.is_some() || row.is_failing() && is_in_burst(row);
        let stuck = Vec::from_iter(self.keys.values().filter(|rows| is_stuck(&rows[0])));
        let failing = || stuck.iter().copied().filter(|rows| rows[0].is_failing());
        let count_failing =
            |wanted: &dyn Fn(&Row) -> bool| failing().filter(|rows| wanted(&rows[0])).count();
        let age = |row: &Row| now - first_failed(row).max(self.unpaused_at);

        // "Recent" counts back from the last traffic, so that an idle topic keeps its verdict.
        // A head without a retry may have been stored again by its hold, which is not traffic.
        let arrivals = stuck.iter().map(|rows| match rows[0].retry_at {
            Some(_) => rows[0].stored_at,
            None => rows[0].stored_at.min(first_failed(&rows[0])),
        });
        let last_traffic = arrivals.chain(self.applied.values().copied()).max().unwrap_or(now);
        let is_recent = |at: Duration| at + BURST_PERIOD > last_traffic;

        // The records of failing keys are counted only once enough keys have failed for long enough
        // to raise an alert. The health report compares their number with that of applied records.
        let keys_15m = count_failing(&|row| age(row) >= BURST_PERIOD);
        let recent_failing = failing()
            .flatten()
            .filter(|row| keys_15m >= BURST_KEYS && is_recent(row.stored_at))
            .count();

        let recent_applied = self.applied.values().filter(|at| is_recent(**at)).count();
        let longest = self.heads().filter(|row| row.retry_at.is_some()).map(age).max();
        json!({
            "name": "a",
            "held": self.heads().filter(|row| row.is_held()).count(),
            "keys_failing_5m": count_failing(&|row| row.retry_at.is_some() && age(row) >= MINUTE * 5),
            "keys_failing_15m": keys_15m,
            "keys_held": count_failing(&Row::is_held),
            "longest_retry_seconds": longest.unwrap_or_default().as_secs_f64().round() as u64,
            "recent_failing": recent_failing,
            // The SQL stops counting once this exceeds three times `recent_failing`.
            "recent_applied": recent_applied.min(3 * recent_failing + 1),
            // One entry for each consumer process. There is one, which is not stalled.
            "stalls": [null],
            "incidents": [],
        })
    }
}
