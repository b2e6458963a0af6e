//! A failover of the fake store to a standby that lacks the relay's latest writes.

use super::{BatchRow, Delivery, FakeStore, LaneRow};
use domain_core::instant::DatabaseInstant;
use std::collections::{BTreeMap, BTreeSet};

/// The number of revisions reserved for each server, which is more than any lane uses.
/// A lane is the part of the outbox that goes to one partition, and its revision is the version
/// that a worker's writes must match.
const REVISIONS_PER_SERVER: i64 = 1 << 32;

/// A snapshot of the tables that the relay writes. Each copy has the name of its original in
/// `Tables`. Events are identified by their position, which is their number in the outbox.
pub struct Standby {
    /// The number of events when the snapshot was taken.
    event_count: usize,
    /// The number of operator actions when the snapshot was taken.
    action_count: usize,
    /// The pending events, by lane and position.
    waiting: BTreeMap<(i32, i64), DatabaseInstant>,
    /// The failed events and those that they block, by ordering key and position.
    parked: BTreeSet<(String, i64)>,
    lanes: BTreeMap<i32, LaneRow>,
    batches: BTreeMap<[u8; 16], BatchRow>,
    /// The state of each event that has ever failed.
    deliveries: BTreeMap<i64, Delivery>,
    /// By destination: the positions that were published to its log in the database.
    logs: BTreeMap<String, Vec<(i64, DatabaseInstant)>>,
    /// When each event was acknowledged or abandoned.
    resolved: BTreeMap<i64, DatabaseInstant>,
}

impl FakeStore {
    /// A standby that receives nothing from now on.
    pub fn standby(&self) -> Standby {
        let tables = self.tables();
        Standby {
            event_count: tables.events.len(),
            action_count: tables.audit.len(),
            waiting: tables.waiting.clone(),
            parked: tables.parked.clone(),
            lanes: tables.lanes.clone(),
            batches: tables.batches.clone(),
            deliveries: tables.deliveries.clone(),
            logs: tables.logs.clone(),
            resolved: tables.resolved.clone(),
        }
    }

    /// Promotes the standby, and returns whether that undid a batch or a log entry.
    /// Nothing happens if an append or an operator action would be lost.
    pub fn fail_over(&self, standby: Standby) -> bool {
        let mut tables = self.tables();
        if standby.event_count != tables.events.len() || standby.action_count != tables.audit.len()
        {
            return false;
        }

        let undoes_writes =
            standby.batches.len() < tables.batches.len() || standby.logs != tables.logs;
        tables.waiting = standby.waiting;
        tables.parked = standby.parked;
        tables.lanes = standby.lanes;
        tables.batches = standby.batches;
        tables.deliveries = standby.deliveries;
        tables.logs = standby.logs;
        tables.resolved = standby.resolved;

        // A revision never recurs on another server.
        tables.failovers += 1;
        let first_revision = tables.failovers * REVISIONS_PER_SERVER;
        for row in tables.lanes.values_mut() {
            row.revision = first_revision;
        }
        undoes_writes
    }
}
