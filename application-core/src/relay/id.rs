//! The relay's types for lane numbers, positions and batch ids.
//! The ports carry them as plain integers and bytes.

use crate::relay::ports::{OutboxEvent, Revision};
use domain_core::identity::ClaimToken;

/// The number of a lane, which is the part of the outbox that goes to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LaneId(pub(super) i32);

/// An event's sequence number in the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(pub(super) i64);

/// Identifies a batch across all workers and restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchId(pub(super) [u8; 16]);

impl Position {
    pub(super) fn of(event: &OutboxEvent) -> Self {
        Self(event.position)
    }

    /// The last position that a fetch found. `revision` is the lane's version at that fetch.
    pub(super) fn last_fetched(revision: &Revision) -> Self {
        let (position, _digest) = revision.last;
        Self(position)
    }
}

impl BatchId {
    /// Joins a hash of the worker's token, which is new at every start, with the worker's batch
    /// counter.
    pub(super) fn new(token: ClaimToken, number: u64) -> Self {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&token.digest().as_bytes()[..8]);
        id[8..].copy_from_slice(&number.to_be_bytes());
        Self(id)
    }
}
