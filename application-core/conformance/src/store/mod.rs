//! An in-memory reference implementation of the outbox store. An event is *resolved* once delivered
//! or abandoned.
//!
//! Invariant: every committed, unresolved event is in exactly one of `waiting`, `parked` or, for a
//! failed event of an unordered contract, `deliveries`.

mod append;
mod bulk;
mod failover;
mod history;
mod log;
mod operator;
mod relay;
mod view;

pub use append::FakeTransaction;
pub use failover::Standby;

use self::bulk::Bulk;
use crate::fixture::{Contract, DESTINATIONS};
use crate::inbox::FakeInboxes;
use crate::time::{Time, micros};
use application_core::operator::ports::PauseTarget;
use application_core::relay::ports::OutboxEvent;
use domain_core::audit::AuditRow;
use domain_core::authority::{Authority, Epoch};
use domain_core::command::Command;
use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::identity::{ClaimToken, CommandId, LogicalDestinationId, TenantMode, TenantScope};
use domain_core::instant::{DatabaseInstant, MonotonicInstant};
use domain_core::lane::Lane;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The store. Clones of the `Arc` are connections to it.
pub struct FakeStore {
    time: Arc<dyn Time>,
    bug: Option<StoreBug>,
    tables: Mutex<Tables>,
    /// The inboxes in the same database.
    pub inboxes: Arc<FakeInboxes>,
}

/// An injected bug, which the simulation must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreBug {
    /// Settles every event up to the last position, instead of only the acknowledged ones.
    SettlesRange,
    /// Usually fetches from the last position, and only occasionally from the start, so it can
    /// miss an event that commits late.
    ReadsForward,
    /// Settles without checking the lease.
    SettlesWithoutLease,
    /// Parks events from a fetch that predates an operator's release.
    ParksWithoutRevision,
    /// Resolving one event releases its whole ordering key, even past later failed events.
    ReleasesEverything,
    /// Fails the first event of a batch that was rejected because of another event.
    BlamesBatch,
}

#[derive(Default)]
struct Tables {
    /// The last position allocated. A rollback does not free positions.
    position: i64,
    /// The committed events, by position.
    events: BTreeMap<i64, Event>,
    /// Each event's position, by event id.
    by_id: BTreeMap<String, i64>,
    /// The unique keys of committed and open transactions.
    unique_keys: BTreeSet<String>,
    /// The pending events by lane and position, with the time since which each is pending.
    waiting: BTreeMap<(i32, i64), DatabaseInstant>,
    /// By key and position: failed ordered events, and the events that they block.
    parked: BTreeSet<(String, i64)>,
    lanes: BTreeMap<i32, LaneRow>,
    /// Each known worker's token, and the time until which it counts as alive.
    workers: BTreeMap<[u8; 16], DatabaseInstant>,
    /// Every opened batch, by its id.
    batches: BTreeMap<[u8; 16], BatchRow>,
    /// Events that have failed, now or earlier.
    deliveries: BTreeMap<i64, Delivery>,
    /// Each event's broker offset, even if the acknowledgement came after the lease expired.
    offsets: BTreeMap<i64, i64>,
    /// By destination: the positions in its log, each with its time. The index is the offset.
    logs: BTreeMap<String, Vec<(i64, DatabaseInstant)>>,
    /// By group: the reader of a log, and the end of its lease.
    log_leases: BTreeMap<String, (ClaimToken, DatabaseInstant)>,
    /// When an event was acknowledged or disposed of.
    resolved: BTreeMap<i64, DatabaseInstant>,
    pauses: BTreeSet<PauseTarget>,
    /// The positions of the events that retention must keep.
    legal_holds: BTreeSet<i64>,
    /// Which system publishes, and whether appends are frozen. `None` until an operator changes it.
    epoch: Option<Epoch>,
    tenants: Option<TenantMode>,
    /// The number of failovers so far.
    failovers: i64,
    /// Open transactions that have appended.
    appending: usize,
    audit: Vec<AuditRow>,
    /// The operator actions on a selection of events, by id.
    bulks: BTreeMap<String, Bulk>,
    /// The finished operator actions, each with its outcome.
    actions: BTreeMap<CommandId, (Command, String)>,
    /// By lane: the last fetched position and the number of fetches. Only
    /// [`StoreBug::ReadsForward`] reads it.
    read_to: BTreeMap<i32, (i64, u32)>,
}

#[derive(Clone)]
struct Event {
    stored: OutboxEvent,
    lane: i32,
    tenant: TenantScope,
    contract: &'static Contract,
    /// Whether the writer declared that it has validated the payload.
    prevalidated: bool,
    created_at: DatabaseInstant,
}

#[derive(Clone)]
struct LaneRow {
    lane: Lane,
    owner: Option<ClaimToken>,
    /// The end of the owner's lease.
    until: DatabaseInstant,
    /// Rises with each operator action and new owner, which makes earlier fetches stale.
    revision: i64,
}

#[derive(Clone)]
struct BatchRow {
    lane: i32,
    owner: ClaimToken,
    events: Vec<i64>,
    opened_at: DatabaseInstant,
    /// Whether its result is recorded.
    ended: bool,
    /// The result: the acknowledged positions, whether the lease had expired, and any failure.
    acknowledged: Vec<i64>,
    late: bool,
    failure: Option<Failure>,
}

/// The state of an event that has failed, now or earlier.
#[derive(Clone)]
struct Delivery {
    /// Starts at 1, and rises with each requeue.
    generation: i64,
    /// Rises with each change, so that an operator cannot act on an outdated view.
    row_version: i64,
    state: State,
    since: DatabaseInstant,
    failure: Option<Failure>,
}

impl FakeStore {
    /// An empty store with the fixture's contracts.
    pub fn new(time: Arc<dyn Time>, bug: Option<StoreBug>) -> Arc<Self> {
        let mut tables = Tables::default();
        for (destination, partitions) in DESTINATIONS {
            let destination = LogicalDestinationId::parse(destination).expect("the fixture's own");
            for partition in 0..partitions {
                let number = i32::try_from(tables.lanes.len()).expect("few");
                let row = LaneRow {
                    lane: Lane { number, destination: destination.clone(), partition },
                    owner: None,
                    until: DatabaseInstant::from_epoch_micros(0),
                    revision: 0,
                };
                tables.lanes.insert(number, row);
            }
        }

        Arc::new(Self {
            inboxes: FakeInboxes::new(Arc::clone(&time)),
            time,
            bug,
            tables: Mutex::new(tables),
        })
    }

    /// Sets whether appends must, may or must not name a tenant, as publishing the destinations
    /// does in a real store.
    pub fn publish(&self, tenants: TenantMode) {
        self.tables().tenants = Some(tenants);
    }

    /// The number of audited operator actions.
    pub fn acts(&self) -> u64 {
        self.tables().audit.len() as u64
    }

    /// The positions of all pending and parked events.
    pub fn waiting(&self) -> BTreeSet<i64> {
        let tables = self.tables();
        let waiting = tables.waiting.keys().map(|(_, position)| *position);
        let parked = tables.parked.iter().map(|(_, position)| *position);
        waiting.chain(parked).collect()
    }

    /// Whether the worker holds an unexpired lease on the lane.
    pub fn owns(&self, lane: i32, token: ClaimToken) -> bool {
        let now = self.now();
        self.tables().owned(lane, token, now).is_some()
    }

    /// Whether this event, or an earlier one with its ordering key, has failed.
    pub fn paused_by(&self, position: i64) -> bool {
        let tables = self.tables();
        let behind = |event| tables.is_behind_parked(event);
        tables.has_failed(position) || tables.events.get(&position).is_some_and(behind)
    }

    /// The positions of the events in the batch with this id, if it was opened.
    pub fn batch_id(&self, batch_id: &[u8; 16]) -> Option<Vec<i64>> {
        let tables = self.tables();
        tables.batches.get(batch_id).map(|batch| batch.events.clone())
    }

    /// The number of batches that a live worker has opened and not settled.
    pub fn in_flight(&self) -> usize {
        let now = self.now();
        let tables = self.tables();
        let open = tables.batches.values().filter(|batch| !batch.ended);
        open.filter(|batch| tables.owned(batch.lane, batch.owner, now).is_some()).count()
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> DatabaseInstant {
        let origin = MonotonicInstant::since_origin(Duration::ZERO);
        let since = micros(origin.until(self.time.now()));
        DatabaseInstant::from_epoch_micros(i64::try_from(since).unwrap_or(i64::MAX))
    }

    fn has(&self, bug: StoreBug) -> bool {
        self.bug == Some(bug)
    }
}

impl Tables {
    fn epoch(&self) -> Epoch {
        self.epoch.unwrap_or(Epoch { number: 1, authority: Authority::PollingV2, frozen: false })
    }

    /// Whether the relay may send the lane: it is not paused, and the relay is the publication
    /// authority.
    fn may_send(&self, lane: &Lane) -> bool {
        let is_paused = self.pauses.contains(&PauseTarget::Everything)
            || self.pauses.contains(&PauseTarget::Destination(lane.destination.clone()));
        !is_paused && self.epoch().authority == Authority::PollingV2
    }

    /// The lane, if this worker holds an unexpired lease on it.
    fn owned(&self, lane: i32, token: ClaimToken, now: DatabaseInstant) -> Option<&LaneRow> {
        let row = self.lanes.get(&lane)?;
        (row.owner == Some(token) && row.until > now).then_some(row)
    }

    /// Whether the event has failed and needs an operator's decision.
    fn has_failed(&self, position: i64) -> bool {
        let delivery = self.deliveries.get(&position);
        delivery.is_some_and(|delivery| delivery.state.needs_operator())
    }

    /// Removes an event from its lane.
    /// An unordered event blocks no other, so it is not added to `parked`.
    fn park(&mut self, position: i64, is_ordered: bool) {
        let Some(event) = self.events.get(&position) else {
            return;
        };
        if self.waiting.remove(&(event.lane, position)).is_some() && is_ordered {
            self.parked.insert((event.stored.key.clone(), position));
        }
    }
}
