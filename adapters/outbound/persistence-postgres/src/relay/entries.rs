//! Decides whether each of the relay's writes is accepted (`Done`), has lost its lane's lease
//! (`Fenced`), or is based on an outdated fetch (`Stale`). Operator actions increment a lane's
//! *revision* to invalidate earlier fetches.
//!
//! Invariant: a write that has already committed is done, whichever worker owns the lane now. Any
//! other write needs the lease and, if it is based on a fetch, that fetch's revision.

use crate::columns::from_row;
use crate::literal::bytea_text;
use application_core::relay::ports::{LaneWrite, Revision, WriteOutcome};
use domain_core::lane::encode_positions;
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};

/// A row of `lock_lanes()`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Locked {
    pub(super) lane: i32,
    pub(super) revision: i64,
    /// Whether this worker still has the lane's lease.
    pub(super) held: bool,
    /// Whether a failover or restore has lost an event that was fetched from the lane.
    pub(super) forgot: bool,
}
from_row!(Locked: lane, revision, held, forgot);

/// The kind of a batch's row in `outbox_window`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Opened,
    Settled,
    /// The result arrived after the lease was lost. It is kept as history, and dequeues nothing.
    Late,
}

impl Phase {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Opened => "OPENED",
            Self::Settled => "SETTLED",
            Self::Late => "LATE",
        }
    }
}

/// The revision of the fetch that a write is based on. `Trouble` marks a fetched event as failed,
/// and `Park` sets events aside behind a failed one.
pub(super) fn fetch_revision(entry: &LaneWrite) -> Option<&Revision> {
    match entry {
        LaneWrite::Open { revision, .. }
        | LaneWrite::Park { revision, .. }
        | LaneWrite::Trouble { revision, .. } => Some(revision),
        LaneWrite::Settle { .. } => None,
    }
}

/// A write's outcome, unless it turns out to have committed already.
pub(super) fn verdict(entry: &LaneWrite, lanes: &HashMap<i32, Locked>) -> WriteOutcome {
    match (lanes.get(&entry.lane()), fetch_revision(entry)) {
        (None | Some(Locked { held: false, .. }), _) => WriteOutcome::Fenced,
        // `acts` is the lane's revision at the time of the fetch.
        (Some(lane), Some(fetched)) if fetched.acts != lane.revision || lane.forgot => {
            WriteOutcome::Stale
        }
        _ => WriteOutcome::Done,
    }
}

/// The row that would prove that an earlier call committed the write. A fenced `Open` stays fenced,
/// because a batch must not be sent without the lease.
pub(super) fn evidence(entry: &LaneWrite, verdict: WriteOutcome) -> Option<([u8; 16], Phase)> {
    match (entry, verdict) {
        (LaneWrite::Open { batch_id, .. }, WriteOutcome::Stale) => Some((*batch_id, Phase::Opened)),
        (LaneWrite::Settle { batch_id, .. }, WriteOutcome::Fenced) => {
            Some((*batch_id, Phase::Settled))
        }
        _ => None,
    }
}

/// The arguments of `write_batches()`.
#[derive(Default)]
pub(super) struct BatchRows {
    pub(super) rows: Vec<Value>,
    /// The positions that the settled batches dequeue.
    pub(super) settled: Vec<i64>,
}

impl BatchRows {
    /// Adds the entry's row, if it has one to write.
    pub(super) fn add(&mut self, entry: &LaneWrite, outcome: WriteOutcome) {
        match (entry, outcome) {
            (LaneWrite::Open { batch_id, lane, positions, .. }, WriteOutcome::Done) => {
                self.rows.push(batch_row(batch_id, Phase::Opened, *lane, positions));
            }
            (
                LaneWrite::Settle { batch_id, lane, positions, offsets, producer, failure },
                WriteOutcome::Done | WriteOutcome::Fenced,
            ) => {
                let phase = if outcome == WriteOutcome::Done {
                    self.settled.extend(positions);
                    Phase::Settled
                } else {
                    Phase::Late
                };

                let mut row = batch_row(batch_id, phase, *lane, positions);
                row["offsets"] = json!(encoded(offsets));
                row["producer"] = json!(&**producer);
                if let Some(failure) = failure {
                    row["certainty"] = json!(failure.certainty.as_str());
                    row["class"] = json!(failure.class.as_str());
                    row["reason"] = json!(failure.reason);
                }
                self.rows.push(row);
            }
            _ => {}
        }
    }
}

/// The members that every phase of a batch has. `window_id` is the batch's id, and a *position* is
/// an event's number in the outbox.
fn batch_row(id: &[u8], phase: Phase, lane: i32, positions: &[i64]) -> Value {
    json!({
        "window_id": bytea_text(id),
        "phase": phase.as_str(),
        "lane": lane,
        "first": positions.iter().min(),
        "last": positions.iter().max(),
        "positions": encoded(positions),
        "events": positions.len(),
    })
}

fn encoded(numbers: &[i64]) -> String {
    bytea_text(&encode_positions(numbers.iter().copied()))
}

/// Marks the writes whose rows are in `known` as done.
pub(super) fn accept_repeats(
    entries: &[LaneWrite],
    verdicts: &mut [WriteOutcome],
    known: &HashSet<([u8; 16], Phase)>,
) {
    for (entry, verdict) in entries.iter().zip(verdicts) {
        if evidence(entry, *verdict).is_some_and(|row| known.contains(&row)) {
            *verdict = WriteOutcome::Done;
        }
    }
}
