//! Decides the outcome of each write from the state of its locked lane.
//!
//! Invariant: a write that has already committed is done, whichever worker owns the lane now. Any other write needs the
//! lease and, if it is based on a fetch, that fetch's revision (L2, L6, L8).

use application_core::relay::ports::{LaneWrite, Revision, WriteOutcome};
use domain_core::failure::Failure;
use domain_core::lane::encode_positions;
use std::collections::{HashMap, HashSet};

/// A row of `lock_lanes.sql`.
#[derive(Debug, Clone, Copy, sqlx::FromRow)]
pub(super) struct Locked {
    pub(super) lane: i32,
    pub(super) revision: i64,
    pub(super) held: bool,
    /// Whether a failover or restore has lost an event that was fetched from the lane.
    pub(super) forgot: bool,
}

/// The kind of a batch's row in `outbox_window`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Opened,
    Settled,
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

/// The revision of the fetch that a write is based on.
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
        (Some(lane), Some(read)) if read.acts != lane.revision || lane.forgot => {
            WriteOutcome::Stale
        }
        _ => WriteOutcome::Done,
    }
}

/// The row that would prove that an earlier call committed the write. A fenced `Open` stays fenced, because a batch
/// must not be sent without the lease.
pub(super) fn evidence(entry: &LaneWrite, verdict: WriteOutcome) -> Option<([u8; 16], Phase)> {
    match (entry, verdict) {
        (LaneWrite::Open { window, .. }, WriteOutcome::Stale) => Some((*window, Phase::Opened)),
        (LaneWrite::Settle { window, .. }, WriteOutcome::Fenced) => Some((*window, Phase::Settled)),
        _ => None,
    }
}

/// Rows of `outbox_window`, column by column.
#[derive(Default)]
pub(super) struct BatchRows {
    pub(super) ids: Vec<Vec<u8>>,
    pub(super) phases: Vec<&'static str>,
    pub(super) lanes: Vec<i32>,
    pub(super) first: Vec<Option<i64>>,
    pub(super) last: Vec<Option<i64>>,
    pub(super) positions: Vec<Vec<u8>>,
    pub(super) offsets: Vec<Option<Vec<u8>>>,
    pub(super) producers: Vec<Option<String>>,
    pub(super) certainties: Vec<Option<&'static str>>,
    pub(super) classes: Vec<Option<&'static str>>,
    pub(super) reasons: Vec<Option<String>>,
    /// The number of events in each batch.
    pub(super) events: Vec<i64>,
    /// The positions that the settled batches dequeue.
    pub(super) settled: Vec<i64>,
}

impl BatchRows {
    /// Adds the entry's row, if it has one to write.
    pub(super) fn add(&mut self, entry: &LaneWrite, written: WriteOutcome) {
        match (entry, written) {
            (
                LaneWrite::Open {
                    window,
                    lane,
                    positions,
                    ..
                },
                WriteOutcome::Done,
            ) => {
                self.row(*window, Phase::Opened, *lane, positions);
                self.end(None, None, None);
            }
            (
                LaneWrite::Settle {
                    window,
                    lane,
                    positions,
                    offsets,
                    producer,
                    failure,
                },
                WriteOutcome::Done | WriteOutcome::Fenced,
            ) => {
                let phase = if written == WriteOutcome::Done {
                    self.settled.extend(positions);
                    Phase::Settled
                } else {
                    Phase::Late
                };
                self.row(*window, phase, *lane, positions);
                self.end(Some(offsets), Some(producer), failure.as_ref());
            }
            _ => {}
        }
    }

    fn row(&mut self, window: [u8; 16], phase: Phase, lane: i32, positions: &[i64]) {
        self.ids.push(window.to_vec());
        self.phases.push(phase.as_str());
        self.lanes.push(lane);
        self.first.push(positions.iter().min().copied());
        self.last.push(positions.iter().max().copied());
        self.events
            .push(i64::try_from(positions.len()).unwrap_or(i64::MAX));
        self.positions
            .push(encode_positions(positions.iter().copied()));
    }

    fn end(
        &mut self,
        offsets: Option<&Vec<i64>>,
        producer: Option<&str>,
        failure: Option<&Failure>,
    ) {
        self.offsets
            .push(offsets.map(|offsets| encode_positions(offsets.iter().copied())));
        self.producers.push(producer.map(str::to_owned));
        self.certainties
            .push(failure.map(|failure| failure.certainty.as_str()));
        self.classes
            .push(failure.map(|failure| failure.class.as_str()));
        self.reasons
            .push(failure.map(|failure| failure.reason.clone()));
    }
}

/// Marks the writes whose rows are in `known` as done.
pub(super) fn accept_repeats(
    entries: &[LaneWrite],
    verdicts: &mut [WriteOutcome],
    known: &HashSet<([u8; 16], Phase)>,
) {
    for (entry, verdict) in entries.iter().zip(verdicts) {
        if evidence(entry, *verdict).is_some_and(|window| known.contains(&window)) {
            *verdict = WriteOutcome::Done;
        }
    }
}
