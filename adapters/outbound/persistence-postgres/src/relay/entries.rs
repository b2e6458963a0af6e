//! What becomes of each entry of a write, decided from the lanes as they were locked.
//!
//! Invariant: an entry that stands already is done, whoever holds the lane now; anything else needs the
//! lease, and what was read needs the revision it was read at (L2, L6, L8).

use application_core::relay::ports::{Entry, Revision, Written};
use domain_core::failure::Failure;
use domain_core::lane::encode_positions;
use std::collections::{HashMap, HashSet};

/// A lane, as it was locked.
#[derive(Debug, Clone, Copy)]
pub(super) struct Locked {
    pub(super) revision: i64,
    pub(super) held: bool,
    /// Something that was read of it is not there any more.
    pub(super) forgot: bool,
}

/// How a window stands.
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

/// The reading that an entry follows from.
pub(super) fn reading(entry: &Entry) -> Option<&Revision> {
    match entry {
        Entry::Open { revision, .. }
        | Entry::Park { revision, .. }
        | Entry::Trouble { revision, .. } => Some(revision),
        Entry::Settle { .. } => None,
    }
}

/// What the lanes alone say to an entry.
pub(super) fn verdict(entry: &Entry, lanes: &HashMap<i32, Locked>) -> Written {
    match (lanes.get(&entry.lane()), reading(entry)) {
        (None | Some(Locked { held: false, .. }), _) => Written::Fenced,
        (Some(lane), Some(read)) if read.acts != lane.revision || lane.forgot => Written::Stale,
        _ => Written::Done,
    }
}

/// The row that would show that an earlier call has written the entry. An opened window is not sent after
/// its lease, so a fenced one stays fenced.
pub(super) fn evidence(entry: &Entry, verdict: Written) -> Option<([u8; 16], Phase)> {
    match (entry, verdict) {
        (Entry::Open { window, .. }, Written::Stale) => Some((*window, Phase::Opened)),
        (Entry::Settle { window, .. }, Written::Fenced) => Some((*window, Phase::Settled)),
        _ => None,
    }
}

/// Rows of `outbox_window`, column by column.
#[derive(Default)]
pub(super) struct Windows {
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
    /// How many events each has.
    pub(super) events: Vec<i64>,
    /// Every position that settled windows let go.
    pub(super) settled: Vec<i64>,
}

impl Windows {
    /// Adds the entry's row, if it has one to write.
    pub(super) fn add(&mut self, entry: &Entry, written: Written) {
        match (entry, written) {
            (
                Entry::Open {
                    window,
                    lane,
                    positions,
                    ..
                },
                Written::Done,
            ) => {
                self.row(*window, Phase::Opened, *lane, positions);
                self.end(None, None, None);
            }
            (
                Entry::Settle {
                    window,
                    lane,
                    positions,
                    offsets,
                    producer,
                    failure,
                },
                Written::Done | Written::Fenced,
            ) => {
                let phase = if written == Written::Done {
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

/// The verdicts after the evidence was looked for.
pub(super) fn settle_verdicts(
    entries: &[Entry],
    verdicts: &mut [Written],
    known: &HashSet<([u8; 16], Phase)>,
) {
    for (entry, verdict) in entries.iter().zip(verdicts) {
        if evidence(entry, *verdict).is_some_and(|window| known.contains(&window)) {
            *verdict = Written::Done;
        }
    }
}
