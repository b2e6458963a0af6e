//! The relay's store port: leases lanes, fetches their pending events and records each delivery
//! attempt.
//!
//! A *worker* is one relay loop. Each of its cycles renews its lease, fetches, and then commits one
//! transaction that settles the finished batches and opens the next ones.
//!
//! Invariant: every write is fenced by the worker's lease. An event stays pending until a write
//! records its acknowledgement, marks it as failed or parks it behind a failed event or a pause of
//! its key, so a crash at any point causes at most a redelivery.

use super::routes::{RouteProblem, Routes};
use crate::store::StoreError;
use crate::wire::EventFormats;
use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use domain_core::lane::Lane;
use std::sync::Arc;
use std::time::Duration;

/// The outbox, as the relay uses it.
#[async_trait::async_trait]
pub trait RelayStore: Send + Sync {
    /// Renews the worker's lease, rebalances lanes evenly among the live workers, and returns the
    /// lanes to fetch from.
    ///
    /// Lanes beyond the worker's share are released. If such a lane is [busy](LeaseRequest::busy),
    /// the worker keeps it for now, but it is not returned, so that its batches drain. No lane is
    /// returned while an operator has paused its destination or the outbox, or while another
    /// publisher, such as Debezium, publishes the outbox instead.
    ///
    /// With `routes`, only the listed destinations are leased, and only while their active cluster
    /// is the one that `routes` names.
    ///
    /// # Errors
    /// [`StoreError`]. The worker MAY then hold lanes that it does not know about.
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError>;

    /// Fetches the first pending events of each lane, from one snapshot.
    /// Lanes without any are omitted.
    ///
    /// A fetch MUST start at the head of the lane and not at a cursor, because transactions commit
    /// out of position order. The one exception is [`FetchRequest::rest`]. It MUST limit the bytes
    /// per lane, but return at least one event. If large events exhaust a limit for all lanes, it
    /// MAY return the other lanes with only [`FetchedLane::rest`].
    ///
    /// # Errors
    /// [`StoreError`]; never `OutcomeUnknown`.
    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError>;

    /// Applies the writes in order, in one transaction, and returns one outcome for each. MUST be
    /// idempotent, because the relay repeats the call when the outcome of a commit is unknown.
    ///
    /// # Errors
    /// [`StoreError`]; MUST be `OutcomeUnknown` if a commit was sent and no response arrived.
    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError>;
}

/// The result of a lease's renewal.
#[derive(Debug, Default)]
pub struct Leased {
    /// The lanes to fetch from.
    pub lanes: Vec<Lane>,
    /// The destinations that the worker's routes cannot serve.
    pub problems: Vec<RouteProblem>,
}

/// Whether the relay has found events lately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Active,
    /// It expects to find none. A store MAY make an empty fetch cheaper, and any other slower.
    Idle,
}

/// The result of a fetch.
#[derive(Debug, Default)]
pub struct Fetched {
    /// The lanes that have pending events.
    pub lanes: Vec<FetchedLane>,
    /// The wire format of each event that is not sent as its stored envelope.
    pub formats: EventFormats,
}

/// A worker's request to take or renew its lease, which covers all of its lanes.
#[derive(Debug, Clone)]
pub struct LeaseRequest {
    /// The name of the worker's process, as operators see it.
    pub worker: String,
    /// The number of workers in that process. Their shares are reserved even before they start.
    pub workers: i16,
    /// The fencing token, which is random and new at every start.
    pub token: ClaimToken,
    /// How long the lease lasts without renewal, by the store's clock.
    pub duration: Duration,
    /// The lanes with a batch in flight, which are never released.
    pub busy: Vec<i32>,
    /// Whether the worker is shutting down or cannot reach a broker.
    /// It then keeps only its busy lanes, and gets no share.
    pub leaving: bool,
}

/// A request for the pending events of one lane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchRequest {
    /// The lane's number.
    pub lane: i32,
    /// The positions that are in flight. They are still pending in the store, and MUST be omitted.
    pub in_flight: Vec<i64>,
    /// The revision of the latest fetch that returned those positions. If its
    /// [last event](Revision::last) is gone, the positions may belong to other events by now, and
    /// the lane MUST be omitted.
    pub seen: Option<Revision>,
    /// The maximum number of events to return.
    pub records: u32,
    /// The maximum number of further events to prefetch into [`FetchedLane::rest`].
    pub ahead: u32,
    /// The events that the previous fetch prefetched, with its revision. If set, the store MUST
    /// return the first of these under that revision, instead of scanning the lane.
    pub rest: Option<(Revision, Vec<EventRef>)>,
}

/// The result of a fetch for one lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedLane {
    /// The lane's number.
    pub lane: i32,
    /// The lane's version at the time of the fetch.
    pub revision: Revision,
    /// The first pending events, by position.
    pub events: Vec<PendingEvent>,
    /// The prefetched events, which follow `events` in the same snapshot without a gap. Prefetching
    /// is optional; it helps a store for which finding the head of a lane is expensive.
    pub rest: Vec<EventRef>,
}

/// A lane's version, for optimistic concurrency: a write that is based on a fetch applies only if
/// this is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revision {
    /// Changes with every operator action on the lane and every change of owner. A value MUST NOT
    /// recur after a failover or restore.
    pub acts: i64,
    /// The position of the last event that the fetch found, and a digest of that event. The digest
    /// detects a failover or restore that lost the event and reused its position.
    pub last: (i64, i64),
}

/// A fetched event, with the facts that decide whether it may be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingEvent {
    /// The event.
    pub event: OutboxEvent,
    /// Whether the client validated the payload against the published schema, so that the relay
    /// need not.
    pub prevalidated: bool,
    /// The time since its append or last requeue, by the store's clock.
    pub age: Duration,
    /// Whether its ordering key is paused or has an earlier failed event.
    pub blocked: bool,
}

/// An event as the outbox stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxEvent {
    /// Its sequence number in the outbox, assigned at append.
    pub position: i64,
    /// The event id.
    pub event_id: String,
    /// The ordering key, which is also the default record key: 64 lower-case hexadecimal
    /// characters.
    pub key: String,
    /// The JSON envelope, byte for byte as it was appended.
    pub envelope: Vec<u8>,
    /// The envelope's hash, computed at append.
    pub envelope_sha256: [u8; 32],
    /// The W3C `traceparent` of the appending request.
    pub traceparent: Option<String>,
    /// The W3C `tracestate` of the appending request.
    pub tracestate: Option<String>,
}

/// A pending event whose envelope has not been loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventRef {
    /// Its position.
    pub position: i64,
    /// The size of its envelope.
    pub bytes: usize,
    /// The time from which its [age](PendingEvent::age) counts after a requeue; `None` to count
    /// from its append.
    pub since: Option<DatabaseInstant>,
}

/// One change to a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LaneWrite {
    /// Records the intent to send a batch. Commits before the first record is sent.
    Open {
        /// The batch id, chosen by the relay.
        batch_id: [u8; 16],
        /// The lane's number.
        lane: i32,
        /// The revision of the fetch.
        revision: Revision,
        /// The batch's events, in order.
        positions: Vec<i64>,
    },
    /// Records the result of a batch. Its acknowledged events are no longer pending.
    Settle {
        /// The batch id.
        batch_id: [u8; 16],
        /// The lane's number.
        lane: i32,
        /// The acknowledged events, in order. May be empty.
        positions: Vec<i64>,
        /// The offset of each, or -1 if the broker reported none.
        offsets: Vec<i64>,
        /// The producer's name.
        producer: Arc<str>,
        /// The reason why the other events were not acknowledged.
        failure: Option<Failure>,
    },
    /// Marks an event as failed, which removes it from the lane until an operator requeues it.
    Trouble {
        /// The lane's number.
        lane: i32,
        /// The revision of the fetch, so that a repeated write cannot undo a requeue.
        revision: Revision,
        /// The event.
        position: i64,
        /// [`State::Exhausted`] if the relay gave up on it, or [`State::Hold`] if it is invalid.
        state: State,
        /// The cause.
        failure: Failure,
    },
    /// Sets [blocked](PendingEvent::blocked) events aside, so that other ordering keys continue.
    /// They return to the lane when their key is unblocked.
    Park {
        /// The lane's number.
        lane: i32,
        /// The revision of the fetch.
        revision: Revision,
        /// The events.
        positions: Vec<i64>,
    },
}

impl LaneWrite {
    /// The lane's number.
    pub fn lane(&self) -> i32 {
        match self {
            Self::Open { lane, .. }
            | Self::Settle { lane, .. }
            | Self::Trouble { lane, .. }
            | Self::Park { lane, .. } => *lane,
        }
    }
}

/// The result of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Applied, by this call or an earlier one.
    Done,
    /// Not applied, because the lane's [`Revision`] has changed. The relay fetches again.
    Stale,
    /// Not applied, because the lease has expired or another worker owns the lane. An
    /// acknowledgement is still added to the delivery history, as `LATE`, but its events stay
    /// pending.
    Fenced,
}
