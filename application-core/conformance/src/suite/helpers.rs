//! Helpers for the store cases. [`Worker`] performs the relay's steps one call at a time, so that a
//! case can act between any two of them.

use super::{Append, StoreSubject};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, DeliveryStatus, DispositionRequest, EventDetails, OperatorAction,
    Refusal,
};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, Revision, WriteOutcome,
};
use domain_core::delivery::{Disposition, State};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{
    ActReference, ClaimToken, CommandId, EventId, OperatorId, ReasonCode, ReasonText,
};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The duration of every lease in these cases.
pub(super) const LEASE: Duration = Duration::from_secs(60);

/// A fetch limit that no case reaches.
const FETCH_LIMIT: u32 = 1_000;
/// The revision of an empty fetch. No lane has it, so a write that is based on it is stale.
const NO_REVISION: Revision = Revision { acts: -1, last: (0, 0) };
/// The broker offset at which every batch is reported to start.
const FIRST_OFFSET: i64 = 100;
/// Enough ordering keys for one of them to hash to any given lane.
const CANDIDATE_KEYS: u32 = 400;

/// A relay worker on the store under test.
pub(super) struct Worker<'s> {
    pub(super) subject: &'s dyn StoreSubject,
    pub(super) token: ClaimToken,
}

impl<'s> Worker<'s> {
    /// A worker without a lease. Its token and name are derived from `number`.
    pub(super) fn new(subject: &'s dyn StoreSubject, number: u8) -> Self {
        let token = ClaimToken::from_random([number; 16]);
        Self { subject, token }
    }

    /// A worker that holds every lane.
    pub(super) async fn alone(subject: &'s dyn StoreSubject) -> Self {
        let worker = Self::new(subject, 1);
        assert!(!worker.lease(&[]).await.is_empty(), "a first worker gets lanes");
        worker
    }

    pub(super) fn name(&self) -> String {
        format!("worker-{}", self.token.as_bytes()[0])
    }

    /// Renews the lease and returns the lanes now held. `busy` lanes have a batch in flight.
    pub(super) async fn lease(&self, busy: &[i32]) -> BTreeSet<i32> {
        let leaving = false;
        self.request_lease(busy, leaving).await
    }

    /// Gives up every lane that is not `busy`, as at shutdown.
    pub(super) async fn leave(&self, busy: &[i32]) -> BTreeSet<i32> {
        let leaving = true;
        self.request_lease(busy, leaving).await
    }

    async fn request_lease(&self, busy: &[i32], leaving: bool) -> BTreeSet<i32> {
        let lease = LeaseRequest {
            worker: self.name(),
            workers: 1,
            token: self.token,
            duration: LEASE,
            busy: busy.to_vec(),
            leaving,
        };
        let held = self.subject.relay().lease(&lease, None).await.expect("store call").lanes;
        held.into_iter().map(|held| held.number).collect()
    }

    /// Fetches a lane's pending events. The result is empty if there are none.
    pub(super) async fn read(&self, lane: i32) -> FetchedLane {
        self.read_excluding(lane, &[], FETCH_LIMIT).await
    }

    /// Fetches at most `records` pending events, other than those at the `in_flight` positions.
    pub(super) async fn read_excluding(
        &self,
        lane: i32,
        in_flight: &[i64],
        records: u32,
    ) -> FetchedLane {
        let fetch = FetchRequest {
            lane,
            in_flight: in_flight.to_vec(),
            records,
            ..FetchRequest::default()
        };
        let reads =
            self.subject.relay().read(&[fetch], Activity::Active).await.expect("store call").lanes;
        assert!(reads.len() <= 1 && reads.iter().all(|read| !read.events.is_empty()));

        reads.into_iter().next().unwrap_or(FetchedLane {
            rest: Vec::new(),
            lane,
            revision: NO_REVISION,
            events: Vec::new(),
        })
    }

    pub(super) async fn write(&self, entries: &[LaneWrite]) -> Vec<WriteOutcome> {
        let written = self.subject.relay().write(self.token, entries).await;
        let written = written.expect("store call");
        assert_eq!(written.len(), entries.len(), "one outcome per entry");
        written
    }

    pub(super) async fn write_one(&self, entry: LaneWrite) -> WriteOutcome {
        self.write(&[entry]).await[0]
    }

    /// Opens a batch of these events and settles it as acknowledged.
    pub(super) async fn deliver(&self, batch: u8, read: &FetchedLane, positions: &[i64]) {
        let entries = [open(batch, read, positions), settle(batch, read.lane, positions)];
        assert_eq!(self.write(&entries).await, [WriteOutcome::Done; 2]);
    }

    /// Marks an event as EXHAUSTED, as the relay does.
    pub(super) async fn mark_exhausted(&self, lane: i32, position: i64) {
        let read = self.read(lane).await;
        let written = self.write_one(exhaust(&read, position)).await;
        assert_eq!(written, WriteOutcome::Done);
    }
}

/// A write that opens a batch of fetched events. Its id is derived from `batch`.
pub(super) fn open(batch: u8, read: &FetchedLane, positions: &[i64]) -> LaneWrite {
    LaneWrite::Open {
        batch_id: [batch; 16],
        lane: read.lane,
        revision: read.revision,
        positions: positions.to_vec(),
    }
}

/// A write that ends the batch, with the events at `positions` acknowledged by the broker.
pub(super) fn settle(batch: u8, lane: i32, positions: &[i64]) -> LaneWrite {
    LaneWrite::Settle {
        batch_id: [batch; 16],
        lane,
        positions: positions.to_vec(),
        offsets: (FIRST_OFFSET..).take(positions.len()).collect(),
        producer: "producer-1".into(),
        failure: None,
    }
}

/// A write that fails an event, because the broker has rejected it.
pub(super) fn exhaust(read: &FetchedLane, position: i64) -> LaneWrite {
    LaneWrite::Trouble {
        lane: read.lane,
        revision: read.revision,
        position,
        state: State::Exhausted,
        failure: refused(),
    }
}

/// A write that sets events aside, because a failed event or a pause blocks their ordering key.
pub(super) fn park(read: &FetchedLane, positions: &[i64]) -> LaneWrite {
    LaneWrite::Park { lane: read.lane, revision: read.revision, positions: positions.to_vec() }
}

pub(super) fn refused() -> Failure {
    let (certainty, class) = (Certainty::NotAccepted, FailureClass::RecordRefused);
    Failure::new(certainty, class, "the broker rejected the record")
}

pub(super) fn positions(read: &FetchedLane) -> Vec<i64> {
    read.events.iter().map(|pending| pending.event.position).collect()
}

/// An event that a case has committed.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) id: EventId,
    pub(super) position: i64,
    pub(super) lane: i32,
}

/// Appends events in one transaction and commits it.
pub(super) async fn commit(subject: &dyn StoreSubject, appends: &[Append]) -> Vec<Stored> {
    let mut transaction = subject.begin().await;
    let mut ids = Vec::new();
    for append in appends {
        ids.push(transaction.append(append).await.expect("it is a valid event"));
    }

    transaction.commit().await.expect("commit");
    let mut stored = Vec::new();
    for id in ids {
        stored.push(find(subject, &id).await);
    }
    stored
}

pub(super) async fn commit_one(subject: &dyn StoreSubject, append: Append) -> Stored {
    commit(subject, &[append]).await.remove(0)
}

/// Commits an event with another ordering key in the same lane.
pub(super) async fn other_key_in_lane(subject: &dyn StoreSubject, event: &Stored) -> Stored {
    for number in 0..CANDIDATE_KEYS {
        let other = commit_one(subject, Append::order(&format!("neighbour-{number}"))).await;
        if other.lane == event.lane {
            return other;
        }
    }
    panic!("no ordering key maps to the same lane");
}

/// Looks up a committed event's position and lane.
pub(super) async fn find(subject: &dyn StoreSubject, id: &str) -> Stored {
    let id = EventId::parse(id).expect("an event's identity");
    let details = event_details(subject, &id).await;
    Stored { id, position: details.position, lane: details.lane }
}

pub(super) async fn event_details(subject: &dyn StoreSubject, id: &EventId) -> EventDetails {
    let details = subject.view().event_details(id).await.expect("store call");
    details.expect("the event is committed")
}

/// The operator `ada`, with a reason and an approval.
pub(super) fn action_context() -> ActionContext {
    ActionContext {
        operator: OperatorId::parse("ada").expect("valid"),
        permission: "outbox:disposition",
        reason_code: ReasonCode::parse("test").expect("valid"),
        reason: ReasonText::parse("it is a test").expect("valid"),
        reference: ActReference::parse("change-1").expect("valid"),
        approval: Some(ActReference::parse("approval-1").expect("valid")),
    }
}

/// A disposition request with the event's current generation and row version.
pub(super) async fn request(
    subject: &dyn StoreSubject,
    event: &Stored,
    disposition: Disposition,
) -> DispositionRequest {
    let status = event_details(subject, &event.id).await.delivery;
    DispositionRequest {
        event_id: event.id.clone(),
        generation: status.generation,
        row_version: status.row_version,
        disposition,
        compensating_event: None,
    }
}

/// Applies a disposition, and returns the event's new status.
pub(super) async fn dispose(
    subject: &dyn StoreSubject,
    event: &Stored,
    disposition: Disposition,
) -> Result<DeliveryStatus, Refusal> {
    let request = request(subject, event, disposition).await;
    perform(subject, &OperatorAction::Dispose(request)).await?;
    Ok(event_details(subject, &event.id).await.delivery)
}

/// A new, unique command id.
pub(super) fn command() -> CommandId {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    CommandId::parse(format!("command-{number}")).expect("valid")
}

/// Performs an operator action under a new command id.
pub(super) async fn perform(
    subject: &dyn StoreSubject,
    action: &OperatorAction,
) -> Result<ActionOutcome, Refusal> {
    let done = subject.operator().perform(&command(), &action_context(), action).await;
    let done = done.expect("store call");
    if let Ok(outcome) = &done {
        assert!(!outcome.again, "a new command id must not be taken for a repetition");
    }
    done
}
