//! A store in memory that is obviously right: what the tables hold and what each call does to them.
//!
//! Invariant: an event that is committed and not resolved stands in exactly one of `waiting`, `parked`
//! and, where its contract keeps no order, `deliveries` in trouble.

mod append;
mod bulk;
mod commands;
mod history;
mod operator;
mod relay;
mod view;

pub use append::FakeTransaction;

use self::bulk::Bulk;
use crate::fixture::{Contract, DESTINATIONS};
use crate::inbox::FakeInboxes;
use crate::time::{Time, micros};
use application_core::operator::ports::Fence;
use application_core::relay::ports::OutboxEvent;
use domain_core::audit::AuditRow;
use domain_core::authority::{Authority, Epoch};
use domain_core::command::{Session, Update};
use domain_core::failure::Failure;
use domain_core::identity::{
    ClaimToken, CommandId, LogicalDestinationId, SessionId, TenantMode, TenantScope,
};
use domain_core::instant::{DatabaseInstant, MonotonicInstant};
use domain_core::lane::Lane;
use domain_core::trouble::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The store. Clones of the `Arc` are connections to it.
pub struct FakeStore {
    time: Arc<dyn Time>,
    bug: Option<StoreBug>,
    tables: Mutex<Tables>,
    /// What the consumers of the same database have.
    pub inboxes: Arc<FakeInboxes>,
}

/// A mistake that is planted on purpose, to show that it is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreBug {
    /// Settles everything up to the last position instead of exactly what was acknowledged.
    SettlesRange,
    /// Reads on from the last position, and from the beginning only now and then.
    ReadsForward,
    /// Settles for whoever asks.
    SettlesWithoutLease,
    /// Parks what was read before an operator released it.
    ParksWithoutRevision,
    /// Resolving one event releases its whole scope, later trouble included.
    ReleasesEverything,
    /// Gives up the first event of a batch that was refused for another one.
    BlamesBatch,
}

/// What the tables hold.
#[derive(Default)]
struct Tables {
    /// The last position drawn; a rollback gives none back.
    position: i64,
    events: BTreeMap<i64, Event>,
    by_id: BTreeMap<String, i64>,
    /// What must be unique, of committed and open transactions.
    taken: BTreeSet<String>,
    /// By lane and position: since when.
    waiting: BTreeMap<(i32, i64), DatabaseInstant>,
    /// By key and position: the ordered events in trouble, and those that wait for them.
    parked: BTreeSet<(String, i64)>,
    lanes: BTreeMap<i32, LaneRow>,
    /// Every worker that was heard of, until when it counts as alive.
    workers: BTreeMap<[u8; 16], DatabaseInstant>,
    windows: BTreeMap<[u8; 16], Window>,
    /// Events that are or were in trouble.
    deliveries: BTreeMap<i64, Delivery>,
    /// Where the broker has an event, also when it said so too late to count.
    offsets: BTreeMap<i64, i64>,
    /// When an event was acknowledged or disposed of.
    resolved: BTreeMap<i64, DatabaseInstant>,
    fences: BTreeSet<Fence>,
    held: BTreeSet<i64>,
    epoch: Option<Epoch>,
    tenants: Option<TenantMode>,
    /// Open transactions that have appended.
    appending: usize,
    audit: Vec<AuditRow>,
    bulks: BTreeMap<String, Bulk>,
    sessions: BTreeMap<SessionId, History>,
    /// Where each command was admitted.
    admissions: BTreeMap<String, (SessionId, i64)>,
    pending: BTreeMap<(SessionId, i64), Pending>,
    /// For [`StoreBug::ReadsForward`] alone.
    read_to: BTreeMap<i32, (i64, u32)>,
}

#[derive(Clone)]
struct Event {
    sent: OutboxEvent,
    lane: i32,
    tenant: TenantScope,
    contract: &'static Contract,
    vouched: bool,
    created_at: DatabaseInstant,
}

/// A session with everything that was saved in it.
struct History {
    session: Session,
    taken: i64,
    updates: Vec<Update>,
}

/// A command without an outcome.
struct Pending {
    command: CommandId,
    owner: Option<(ClaimToken, DatabaseInstant)>,
}

struct LaneRow {
    lane: Lane,
    owner: Option<ClaimToken>,
    until: DatabaseInstant,
    revision: i64,
}

struct Window {
    lane: i32,
    owner: ClaimToken,
    events: Vec<i64>,
    opened_at: DatabaseInstant,
    ended: bool,
    /// What it ended with: who was acknowledged, whether too late, and why it ended early.
    acknowledged: Vec<i64>,
    late: bool,
    failure: Option<Failure>,
}

struct Delivery {
    generation: i64,
    row_version: i64,
    state: State,
    since: DatabaseInstant,
    failure: Option<Failure>,
}

impl FakeStore {
    /// An empty store with the fixture's contracts.
    pub fn new(time: Arc<dyn Time>, bug: Option<StoreBug>) -> Arc<Self> {
        let mut tables = Tables::default();
        tables.open_operators();
        for (destination, partitions) in DESTINATIONS {
            let destination = LogicalDestinationId::parse(destination).expect("the fixture's own");
            for partition in 0..partitions {
                let number = i32::try_from(tables.lanes.len()).expect("few");
                let row = LaneRow {
                    lane: Lane {
                        number,
                        destination: destination.clone(),
                        partition,
                    },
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

    /// Publishes everything again, for events with or without tenants.
    pub fn publish(&self, tenants: TenantMode) {
        self.tables().tenants = Some(tenants);
    }

    /// How many acts of operators were audited.
    pub fn acts(&self) -> u64 {
        self.tables().audit.len() as u64
    }

    /// Every event that waits or is parked.
    pub fn waiting(&self) -> BTreeSet<i64> {
        let tables = self.tables();
        let waiting = tables.waiting.keys().map(|(_, position)| *position);
        let parked = tables.parked.iter().map(|(_, position)| *position);
        waiting.chain(parked).collect()
    }

    /// Whether a worker's lease on a lane stands.
    pub fn owns(&self, lane: i32, token: ClaimToken) -> bool {
        let now = self.now();
        self.tables().owned(lane, token, now).is_some()
    }

    /// Whether an event is in trouble, or an earlier one of its scope is.
    pub fn kept_back(&self, position: i64) -> bool {
        let tables = self.tables();
        let behind = |event| tables.is_behind_parked(event);
        tables.in_trouble(position) || tables.events.get(&position).is_some_and(behind)
    }

    /// The events of a window that was opened.
    pub fn window(&self, window: &[u8; 16]) -> Option<Vec<i64>> {
        let tables = self.tables();
        tables
            .windows
            .get(window)
            .map(|window| window.events.clone())
    }

    /// Windows that a living worker opened and did not settle.
    pub fn under_way(&self) -> usize {
        let now = self.now();
        let tables = self.tables();
        let open = tables.windows.values().filter(|window| !window.ended);
        open.filter(|window| tables.owned(window.lane, window.owner, now).is_some())
            .count()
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
        self.epoch.unwrap_or(Epoch {
            number: 1,
            authority: Authority::PollingV2,
            frozen: false,
        })
    }

    /// Whether the lane may be sent at all.
    fn open(&self, lane: &Lane) -> bool {
        let fenced = self.fences.contains(&Fence::Everything)
            || self
                .fences
                .contains(&Fence::Destination(lane.destination.clone()));
        !fenced && self.epoch().authority == Authority::PollingV2
    }

    /// The lane, when this worker's lease on it stands.
    fn owned(&self, lane: i32, token: ClaimToken, now: DatabaseInstant) -> Option<&LaneRow> {
        let row = self.lanes.get(&lane)?;
        (row.owner == Some(token) && row.until > now).then_some(row)
    }

    /// Whether an event that an operator has to decide about keeps later ones of its scope back.
    fn in_trouble(&self, position: i64) -> bool {
        let delivery = self.deliveries.get(&position);
        delivery.is_some_and(|delivery| delivery.state.is_trouble())
    }

    /// Takes an event out of its lane. One in trouble whose contract keeps no order blocks nobody, so it
    /// does not stand in `parked`.
    fn park(&mut self, position: i64, blocks: bool) {
        let Some(event) = self.events.get(&position) else {
            return;
        };
        if self.waiting.remove(&(event.lane, position)).is_some() && blocks {
            self.parked.insert((event.sent.key.clone(), position));
        }
    }
}
