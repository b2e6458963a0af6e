//! A model of one subscription's stored records and of their health measurements. The PostgreSQL
//! tests compare samples of it with the real SQL.

use super::{HOUR, MINUTE};
use application_core::inbox::ports::Outstanding;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RecordState {
    Released,
    Held,
    Retrying,
    #[default]
    Queued,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    pub(crate) event: usize,
    pub(crate) partition: usize,
    pub(crate) state: RecordState,
    pub(crate) held_by_operator: bool,
    pub(crate) stored_at: Duration,
    pub(crate) retry_at: Option<Duration>,
    pub(crate) attempts: u32,
    pub(crate) first_failed: Option<Duration>,
    pub(crate) last_failed: Duration,
    pub(crate) last_status: Option<u16>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    /// No key is empty, and only a key's first record can have failed.
    pub(crate) keys: BTreeMap<usize, VecDeque<Row>>,
    /// When each event was applied or skipped.
    pub(crate) applied: BTreeMap<usize, Duration>,
    pub(crate) unpaused_at: Duration,
}

impl Row {
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.state, RecordState::Held | RecordState::Released)
    }

    pub(super) fn is_outstanding(&self) -> bool {
        matches!(self.state, RecordState::Retrying | RecordState::Released)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.first_failed.is_some() && self.last_status != Some(429) && !self.held_by_operator
    }

    pub(super) fn due_at(&self) -> Option<Duration> {
        (self.state != RecordState::Held).then(|| self.retry_at.unwrap_or(self.stored_at))
    }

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

    pub(crate) fn outstanding(&self, partition: usize) -> Outstanding {
        let rows = self.heads().filter(|row| row.partition == partition && row.is_outstanding());
        match rows.map(|row| row.last_status.is_none()).max() {
            None => Outstanding::Nothing,
            Some(false) => Outstanding::Answered,
            Some(true) => Outstanding::Unanswered,
        }
    }

    /// The start of each period of 15 minutes of the last day in which ten failing keys first
    /// failed.
    pub(super) fn bursts(&self, now: Duration) -> Vec<Duration> {
        let times = self.heads().filter(|row| row.is_failing()).filter_map(|row| row.first_failed);
        let mut times = Vec::from_iter(times.filter(|at| now - *at < HOUR * 24));
        times.sort();
        let bursts = times.windows(10).filter(|ten| ten[9] - ten[0] <= MINUTE * 15);
        bursts.map(|ten| ten[0]).collect()
    }

    /// The measurements of `subscription_health()`.
    pub(crate) fn health(&self, now: Duration) -> Value {
        let (bursts, period) = (self.bursts(now), MINUTE * 15);
        let first_failed = |row: &Row| row.first_failed.unwrap_or_default();
        let is_in_burst = |row: &Row| {
            bursts.iter().any(|start| (*start..=*start + period).contains(&first_failed(row)))
        };
        let is_stuck = |row: &Row| row.retry_at.is_some() || row.is_failing() && is_in_burst(row);
        let stuck = Vec::from_iter(self.keys.values().filter(|rows| is_stuck(&rows[0])));
        let failing = || stuck.iter().copied().filter(|rows| rows[0].is_failing());
        let count =
            |wanted: &dyn Fn(&Row) -> bool| failing().filter(|rows| wanted(&rows[0])).count();
        let age = |row: &Row| now - first_failed(row).max(self.unpaused_at);

        let arrivals = stuck.iter().map(|rows| match rows[0].retry_at {
            Some(_) => rows[0].stored_at,
            None => rows[0].stored_at.min(first_failed(&rows[0])),
        });
        let last_traffic = arrivals.chain(self.applied.values().copied()).max().unwrap_or(now);
        let is_recent = |at: Duration| at + period > last_traffic;
        let keys_15m = count(&|row| age(row) >= period);
        let recent_failing =
            failing().flatten().filter(|row| keys_15m >= 10 && is_recent(row.stored_at)).count();

        let recent_applied = self.applied.values().filter(|at| is_recent(**at)).count();
        let longest = self.heads().filter(|row| row.retry_at.is_some()).map(age).max();
        json!({
            "name": "a",
            "held": self.heads().filter(|row| row.is_held()).count(),
            "keys_failing_5m": count(&|row| row.retry_at.is_some() && age(row) >= MINUTE * 5),
            "keys_failing_15m": keys_15m,
            "keys_held": count(&Row::is_held),
            "longest_retry_seconds": longest.unwrap_or_default().as_secs_f64().round() as u64,
            "recent_failing": recent_failing,
            "recent_applied": recent_applied.min(3 * recent_failing + 1),
            "stalls": [null],
            "incidents": [],
        })
    }
}
