//! A relay by hand: one call a step, so that a case can stand between any two of them.

use super::{Append, StoreSubject};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, DeliveryStatus, DispositionRequest, EventDetails, OperatorAction,
    Refusal,
};
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, Revision, WriteOutcome,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{
    ActReference, ClaimToken, CommandId, EventId, OperatorId, ReasonCode, ReasonText,
};
use domain_core::trouble::{Disposition, State};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long the leases here last.
pub(super) const LEASE: Duration = Duration::from_secs(60);

pub(super) struct Worker<'s> {
    pub(super) subject: &'s dyn StoreSubject,
    pub(super) token: ClaimToken,
}

impl<'s> Worker<'s> {
    pub(super) fn new(subject: &'s dyn StoreSubject, number: u8) -> Self {
        let token = ClaimToken::from_random([number; 16]);
        Self { subject, token }
    }

    /// A worker that holds every lane.
    pub(super) async fn alone(subject: &'s dyn StoreSubject) -> Self {
        let worker = Self::new(subject, 1);
        assert!(
            !worker.lease(&[]).await.is_empty(),
            "a first worker gets lanes"
        );
        worker
    }

    pub(super) fn name(&self) -> String {
        format!("worker-{}", self.token.as_bytes()[0])
    }

    /// Renews the lease; returns the lanes that are held then.
    pub(super) async fn lease(&self, busy: &[i32]) -> BTreeSet<i32> {
        self.ask_for_lanes(busy, false).await
    }

    pub(super) async fn leave(&self, busy: &[i32]) -> BTreeSet<i32> {
        self.ask_for_lanes(busy, true).await
    }

    async fn ask_for_lanes(&self, busy: &[i32], leaving: bool) -> BTreeSet<i32> {
        let lease = LeaseRequest {
            worker: self.name(),
            workers: 1,
            token: self.token,
            duration: LEASE,
            busy: busy.to_vec(),
            leaving,
        };
        let held = self
            .subject
            .relay()
            .lease(&lease)
            .await
            .expect("the store answers");
        held.into_iter().map(|held| held.number).collect()
    }

    /// What a lane has to send; nothing comes back as an empty reading.
    pub(super) async fn read(&self, lane: i32) -> FetchedLane {
        self.read_besides(lane, &[], 1_000).await
    }

    pub(super) async fn read_besides(
        &self,
        lane: i32,
        under_way: &[i64],
        records: u32,
    ) -> FetchedLane {
        let ask = FetchRequest {
            lane,
            under_way: under_way.to_vec(),
            records,
            ..FetchRequest::default()
        };
        let reads = self
            .subject
            .relay()
            .read(&[ask])
            .await
            .expect("the store answers");
        assert!(reads.len() <= 1 && reads.iter().all(|read| !read.events.is_empty()));
        reads.into_iter().next().unwrap_or(FetchedLane {
            rest: Vec::new(),
            lane,
            revision: Revision {
                acts: -1,
                last: (0, 0),
            },
            events: Vec::new(),
        })
    }

    pub(super) async fn write(&self, entries: &[LaneWrite]) -> Vec<WriteOutcome> {
        let written = self.subject.relay().write(self.token, entries).await;
        let written = written.expect("the store answers");
        assert_eq!(written.len(), entries.len(), "one answer an entry");
        written
    }

    pub(super) async fn write_one(&self, entry: LaneWrite) -> WriteOutcome {
        self.write(&[entry]).await[0]
    }

    /// Opens and settles a window of these events.
    pub(super) async fn deliver(&self, number: u8, read: &FetchedLane, positions: &[i64]) {
        let entries = [
            open(number, read, positions),
            settle(number, read.lane, positions),
        ];
        assert_eq!(self.write(&entries).await, [WriteOutcome::Done; 2]);
    }

    /// Puts an event in trouble, as the relay does.
    pub(super) async fn give_up(&self, lane: i32, position: i64) {
        let read = self.read(lane).await;
        let written = self.write_one(trouble(&read, position)).await;
        assert_eq!(written, WriteOutcome::Done);
    }
}

pub(super) fn open(number: u8, read: &FetchedLane, positions: &[i64]) -> LaneWrite {
    LaneWrite::Open {
        window: [number; 16],
        lane: read.lane,
        revision: read.revision,
        positions: positions.to_vec(),
    }
}

pub(super) fn settle(number: u8, lane: i32, positions: &[i64]) -> LaneWrite {
    LaneWrite::Settle {
        window: [number; 16],
        lane,
        positions: positions.to_vec(),
        offsets: (100..).take(positions.len()).collect(),
        producer: "producer-1".into(),
        failure: None,
    }
}

pub(super) fn trouble(read: &FetchedLane, position: i64) -> LaneWrite {
    LaneWrite::Trouble {
        lane: read.lane,
        revision: read.revision,
        position,
        state: State::Exhausted,
        failure: refused(),
    }
}

pub(super) fn park(read: &FetchedLane, positions: &[i64]) -> LaneWrite {
    LaneWrite::Park {
        lane: read.lane,
        revision: read.revision,
        positions: positions.to_vec(),
    }
}

pub(super) fn refused() -> Failure {
    let (certainty, class) = (Certainty::NotAccepted, FailureClass::RecordRefused);
    Failure::new(certainty, class, "the broker said no")
}

pub(super) fn positions(read: &FetchedLane) -> Vec<i64> {
    read.events
        .iter()
        .map(|waiting| waiting.event.position)
        .collect()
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
        ids.push(
            transaction
                .append(append)
                .await
                .expect("it is a valid event"),
        );
    }
    transaction.commit().await.expect("nothing was refused");
    let mut stored = Vec::new();
    for id in ids {
        stored.push(find(subject, &id).await);
    }
    stored
}

pub(super) async fn commit_one(subject: &dyn StoreSubject, append: Append) -> Stored {
    commit(subject, &[append]).await.remove(0)
}

/// An event of another scope in the same lane.
pub(super) async fn neighbour(subject: &dyn StoreSubject, event: &Stored) -> Stored {
    for number in 0..400 {
        let other = commit_one(subject, Append::order(&format!("neighbour-{number}"))).await;
        if other.lane == event.lane {
            return other;
        }
    }
    panic!("none of so many scopes shares a lane");
}

/// The place of a committed event.
pub(super) async fn find(subject: &dyn StoreSubject, id: &str) -> Stored {
    let id = EventId::parse(id).expect("an event's identity");
    let story = story(subject, &id).await;
    Stored {
        id,
        position: story.position,
        lane: story.lane,
    }
}

pub(super) async fn story(subject: &dyn StoreSubject, id: &EventId) -> EventDetails {
    let story = subject.view().story(id).await.expect("the store answers");
    story.expect("the event is committed")
}

pub(super) fn act() -> ActionContext {
    ActionContext {
        operator: OperatorId::parse("ada").expect("valid"),
        permission: "outbox:disposition",
        reason_code: ReasonCode::parse("test").expect("valid"),
        reason: ReasonText::parse("it is a test").expect("valid"),
        reference: ActReference::parse("change-1").expect("valid"),
        approval: Some(ActReference::parse("approval-1").expect("valid")),
    }
}

/// A request by somebody who has just looked at the event.
pub(super) async fn request(
    subject: &dyn StoreSubject,
    event: &Stored,
    disposition: Disposition,
) -> DispositionRequest {
    let standing = story(subject, &event.id).await.standing;
    DispositionRequest {
        event_id: event.id.clone(),
        generation: standing.generation,
        row_version: standing.row_version,
        disposition,
        compensating_event: None,
    }
}

pub(super) async fn dispose(
    subject: &dyn StoreSubject,
    event: &Stored,
    disposition: Disposition,
) -> Result<DeliveryStatus, Refusal> {
    let request = request(subject, event, disposition).await;
    perform(subject, &OperatorAction::Dispose(request)).await?;
    Ok(story(subject, &event.id).await.standing)
}

/// A command that nobody has given before.
pub(super) fn command() -> CommandId {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    CommandId::parse(format!("command-{number}")).expect("valid")
}

/// Does something for the first time.
pub(super) async fn perform(
    subject: &dyn StoreSubject,
    deed: &OperatorAction,
) -> Result<ActionOutcome, Refusal> {
    let done = subject.operator().perform(&command(), &act(), deed).await;
    let done = done.expect("the store answers");
    assert!(done.as_ref().is_ok_and(|done| !done.again) || done.is_err());
    done
}
