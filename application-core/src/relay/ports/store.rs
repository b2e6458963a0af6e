//! What the relay asks of the store: a lease on lanes, the events that wait, and one transaction that
//! writes down what it does.
//!
//! Invariant: every write is fenced by the lease. An event waits until a window that acknowledged it is
//! settled, whatever happens in between.

use crate::store::StoreError;
use crate::wire::EventFormats;
use domain_core::failure::Failure;
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use domain_core::lane::Lane;
use domain_core::trouble::State;
use std::sync::Arc;
use std::time::Duration;

/// Who asks for lanes.
#[derive(Debug, Clone)]
pub struct Lease {
    /// The process, by the name that operators see.
    pub worker: String,
    /// How many workers the process has. Those still to come count among those who share the lanes.
    pub workers: i16,
    /// The secret that fences its writes; a process draws it anew at every start.
    pub token: ClaimToken,
    /// How long the lease lasts without being renewed, by the store's clock.
    pub duration: Duration,
    /// Lanes with a window under way: they are renewed, never given away.
    pub busy: Vec<i32>,
    /// Whether the process stops or reaches no broker: lanes that are not busy are given back and none is taken,
    /// and it is not counted among those who share them.
    pub leaving: bool,
}

/// What a lane was when it was read. What follows from a reading holds for as long as this does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revision {
    /// Counts the acts of operators on the lane, and the changes of its owner. It MUST NOT be the same again after a
    /// fail-over or a restore.
    pub acts: i64,
    /// The last event that was found: its position, and a digest of it. A database that forgot it, in a fail-over or a
    /// restore, gives the same positions to other events.
    pub last: (i64, i64),
}

/// An event that was found waiting, without its document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// Its place in the outbox.
    pub position: i64,
    /// The size of its document.
    pub bytes: usize,
    /// Since when it waits, if not since its append.
    pub since: Option<DatabaseInstant>,
}

/// A request for the pending events of one lane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchRequest {
    /// The lane's number.
    pub lane: i32,
    /// Positions to omit because they are in flight.
    pub under_way: Vec<i64>,
    /// The latest fetch that returned them. If a failover or restore has undone it, the lane is not read.
    pub seen: Option<Revision>,
    /// The most events to return.
    pub records: u32,
    /// How many further events may be prefetched, as [`LaneRead::rest`].
    pub ahead: u32,
    /// The events that the last fetch prefetched, with its revision. If set, only the first of these are returned (L3).
    pub rest: Option<(Revision, Vec<Found>)>,
}

/// An event as it is sent: its exact document and what goes beside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxEvent {
    /// Its place in the outbox.
    pub position: i64,
    /// Its identity.
    pub event_id: String,
    /// The ordering key, which is also the default record key: 64 lower-case hexadecimal characters.
    pub key: String,
    /// The exact document.
    pub envelope: Vec<u8>,
    /// The document's hash as it was stored.
    pub envelope_sha256: [u8; 32],
    /// The trace context of the append.
    pub traceparent: Option<String>,
    /// The vendor's part of it.
    pub tracestate: Option<String>,
}

/// An event that waits, and what the relay has to know before it sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingEvent {
    /// The event.
    pub event: OutboxEvent,
    /// Whether its writer named the schema that the payload was validated against.
    pub vouched: bool,
    /// How long it has been waiting, by the store's clock. A requeue begins it anew.
    pub age: Duration,
    /// Whether an earlier event of its ordering scope is in trouble, or the scope is fenced.
    pub blocked: bool,
}

/// What one lane has to send, in the order of the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneRead {
    /// The lane's number.
    pub lane: i32,
    /// What the lane was.
    pub revision: Revision,
    /// The first events that wait.
    pub events: Vec<WaitingEvent>,
    /// Those that follow them in the same snapshot, without a gap. A store that finds a lane's beginning at no cost
    /// names none.
    pub rest: Vec<Found>,
}

/// One thing to write down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A window is about to be sent. Committed before the first record leaves.
    Open {
        /// The window's identity, drawn by the relay: 16 bytes.
        window: [u8; 16],
        /// The lane.
        lane: i32,
        /// The lane's revision when the events were read.
        revision: Revision,
        /// The events, in order.
        positions: Vec<i64>,
    },
    /// A window has ended. Its acknowledged events do not wait any more.
    Settle {
        /// The window's identity.
        window: [u8; 16],
        /// The lane.
        lane: i32,
        /// The acknowledged events, in order; none when nothing is known to be at the broker.
        positions: Vec<i64>,
        /// The broker's offset of each; −1 where it did not say.
        offsets: Vec<i64>,
        /// Which producer sent it.
        producer: Arc<str>,
        /// Why the window ended early.
        failure: Option<Failure>,
    },
    /// An event cannot be sent: it leaves the lane with a delivery row in trouble.
    Trouble {
        /// The lane.
        lane: i32,
        /// The lane's revision when the event was read: a repeated write must not undo a requeue.
        revision: Revision,
        /// The event.
        position: i64,
        /// [`State::Exhausted`] or [`State::Hold`].
        state: State,
        /// Why.
        failure: Failure,
    },
    /// Events whose scope is blocked leave the lane until the trouble before them is resolved.
    Park {
        /// The lane.
        lane: i32,
        /// The lane's revision when they were read.
        revision: Revision,
        /// The events.
        positions: Vec<i64>,
    },
}

impl Entry {
    /// The lane it belongs to.
    pub fn lane(&self) -> i32 {
        match self {
            Self::Open { lane, .. }
            | Self::Settle { lane, .. }
            | Self::Trouble { lane, .. }
            | Self::Park { lane, .. } => *lane,
        }
    }
}

/// What became of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// It stands; also when an earlier call had written it already.
    Done,
    /// An operator acted on the lane since it was read, or the database forgot what was read: read again.
    Stale,
    /// The lease has lapsed or another worker has it. An acknowledgement that comes this late is kept as
    /// a `LATE` window and changes no state.
    Fenced,
}

/// The relay's side of the store.
#[async_trait::async_trait]
pub trait RelayStore: Send + Sync {
    /// Renews what the worker holds and takes its share of free lanes: all lanes divided by the workers
    /// that are alive, as evenly as it goes. Gives surplus lanes back that are not busy; busy ones stay with the worker until they
    /// are not, but are left out of the answer, so that nothing new is read of them. Lanes whose destination or whole
    /// outbox is fenced, or whose epoch is not `POLLING_V2`, are not among them.
    ///
    /// # Errors
    /// [`StoreError`]; after one the worker MAY hold more than it knows of.
    async fn lease(&self, lease: &Lease) -> Result<Vec<Lane>, StoreError>;

    /// The first events that wait in each lane, as one snapshot has them, always from the beginning: who
    /// committed late is simply still there. The answer to a [`FetchRequest::rest`] goes on with that snapshot, and MUST have its
    /// revision. Lanes with nothing to send are left out. An implementation
    /// MUST bound the bytes of one lane's answer, to one event at least.
    ///
    /// # Errors
    /// [`StoreError`]; never `OutcomeUnknown`.
    async fn read(&self, requests: &[FetchRequest]) -> Result<Vec<LaneRead>, StoreError>;

    /// Like [`Self::read`], with the events' wire formats. A store that supports formats MUST override this, and its
    /// `read` MUST fail rather than return a formatted event.
    ///
    /// # Errors
    /// Those of [`Self::read`].
    async fn read_formatted(
        &self,
        requests: &[FetchRequest],
    ) -> Result<(Vec<LaneRead>, EventFormats), StoreError> {
        Ok((self.read(requests).await?, EventFormats::new()))
    }

    /// One transaction for all entries, in their order; one answer each. Writing the same entries again
    /// MUST change nothing and answer `Done`: an unanswered commit is settled that way.
    ///
    /// # Errors
    /// [`StoreError`]; MUST be `OutcomeUnknown` when a commit was sent and not answered.
    async fn write(&self, token: ClaimToken, entries: &[Entry])
    -> Result<Vec<Written>, StoreError>;
}
