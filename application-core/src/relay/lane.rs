//! One lane in one relay worker: its state, its in-flight batches and its backoff.
//!
//! The lane's *revision* is its version at a fetch; a write that is based on the fetch applies only
//! while that is unchanged. To *settle* a batch is to record its result in the store.
//!
//! Invariant: outcomes are processed in batch order. After an incomplete batch, the lane fetches
//! nothing until every later batch has ended too.

mod state;

pub(super) use state::LaneEvent;

use super::id::{BatchId, Position};
use crate::relay::ports::{
    BatchOutcome, EventRef, FetchRequest, FetchedLane, OutboxEvent, PublishResult, Revision,
};
use domain_core::failure::{Failure, FailureClass};
use domain_core::instant::MonotonicInstant;
use domain_core::lane::{Ending, Lane, Limits, Next, Pace};
use state::LaneState;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Two batches let the lane send one while it fetches the next.
const MAX_IN_FLIGHT: usize = 2;

/// In a worker with more lanes, only a lane with a backlog sends a second batch. Many small batches
/// queue at the broker, and a queued batch cannot take the events that arrive meanwhile.
const FEW_LANES: usize = 16;

/// The minimum size of a fetch, however small the next batch is: thousands of events may need
/// to be parked (set aside) behind a failed one.
const MIN_FETCH: u32 = 100;

/// How many further batches a busy lane prefetches. Reaching the head of a lane scans the dead rows
/// that an old snapshot keeps from being vacuumed, and prefetching shares that cost between the
/// batches.
const PREFETCH_BATCHES: u32 = 16;

/// Events that are sent and recorded together.
pub(super) struct InFlightBatch {
    pub(super) id: BatchId,
    /// The lane's revision when the events were fetched.
    pub(super) revision: Revision,
    pub(super) events: Arc<Vec<OutboxEvent>>,
    /// When the batch was passed to the broker port.
    pub(super) sent_at: MonotonicInstant,
    /// The age of its oldest event at that time.
    pub(super) age: Duration,
}

/// A batch that has ended, and its lane's next step.
pub(super) struct Completed {
    pub(super) batch: InFlightBatch,
    pub(super) published: PublishResult,
    pub(super) next: Next,
}

/// The events that a fetch found beyond its batch. They stay valid while every batch completes.
pub(super) struct Prefetched {
    pub(super) revision: Revision,
    pub(super) events: Vec<EventRef>,
}

/// A lane that this worker holds, or has lost with work in flight.
pub(super) struct ActiveLane {
    pub(super) lane: Lane,
    state: LaneState,
    /// Adapts the batch size and the backoff to the outcomes of earlier batches.
    pace: Pace,
    /// The batches in sending order.
    /// One that has ended waits here with its outcome until the earlier ones end.
    in_flight: VecDeque<(InFlightBatch, Option<PublishResult>)>,
    /// Acknowledged events that the store still lists as pending.
    unrecorded: Vec<i64>,
    /// The revision of the fetch that found the highest in-flight position.
    latest_fetch: Option<Revision>,
    prefetched: Option<Prefetched>,
    /// The last fetch found at least a full batch.
    backlog: bool,
    backoff_until: Option<MonotonicInstant>,
    /// The last reported cause of a stall.
    reported_stall: Option<FailureClass>,
}

impl ActiveLane {
    pub(super) fn new(lane: Lane, limits: Limits) -> Self {
        Self {
            lane,
            state: LaneState::default(),
            pace: Pace::new(limits),
            in_flight: VecDeque::new(),
            unrecorded: Vec::new(),
            latest_fetch: None,
            prefetched: None,
            backlog: false,
            backoff_until: None,
            reported_stall: None,
        }
    }

    /// Advances the state machine.
    /// An illegal event panics in a debug build, and is ignored in a release build.
    pub(super) fn on(&mut self, event: LaneEvent) {
        let next = self.state.next(event);
        debug_assert!(next.is_ok(), "{event:?} in {:?}", self.state);
        self.state = next.unwrap_or(self.state);
    }

    pub(super) fn state(&self) -> LaneState {
        self.state
    }

    pub(super) fn is_busy(&self) -> bool {
        self.state.is_busy() || !self.in_flight.is_empty()
    }

    /// The envelope bytes of its batches in flight.
    pub(super) fn bytes_in_flight(&self) -> usize {
        let events = self.in_flight.iter().flat_map(|(batch, _)| batch.events.iter());
        events.map(|event| event.envelope.len()).sum()
    }

    /// Whether more events are pending than one batch holds, and the lane can send them.
    pub(super) fn has_backlog(&self) -> bool {
        self.backlog && self.reported_stall.is_none() && !self.state.is_lost()
    }

    /// Notes whether a fetch found a backlog. `None` means that it found no event.
    pub(super) fn fetched(&mut self, fetched: Option<&FetchedLane>) {
        let is_full = |fetched: &FetchedLane| {
            let has_prefetched = !fetched.rest.is_empty();
            fetched.events.len() >= self.batch_size() || has_prefetched
        };
        self.backlog = fetched.is_some_and(is_full);
    }

    /// Whether the lane sends through a producer that healthy lanes do not use, so that its
    /// failures affect no other.
    pub(super) fn is_isolated(&self) -> bool {
        self.pace.alone()
    }

    /// The maximum size of the next batch.
    pub(super) fn batch_size(&self) -> usize {
        self.pace.records() as usize
    }

    /// Notes a queued write. Until the store answers, fetches omit the positions that it settles.
    pub(super) fn write_queued(&mut self, acknowledged: &[i64]) {
        self.on(LaneEvent::WriteQueued);
        self.unrecorded.extend(acknowledged);
    }

    pub(super) fn writes_answered(&mut self) {
        self.on(LaneEvent::WritesAnswered);
        self.unrecorded.clear();
    }

    /// The lane's next fetch, if one is due. It prefetches at most `budget` events.
    /// Its worker has `lanes` lanes.
    pub(super) fn fetch_request(
        &mut self,
        now: MonotonicInstant,
        budget: u32,
        lanes: usize,
    ) -> Option<FetchRequest> {
        let overlaps = !self.is_isolated() && (self.backlog || lanes <= FEW_LANES);
        let max_in_flight = if overlaps { MAX_IN_FLIGHT } else { 1 };
        let backing_off = self.backoff_until.is_some_and(|until| now < until);
        if backing_off || !self.state.may_fetch() || self.in_flight.len() >= max_in_flight {
            return None;
        }

        let excluded: Vec<_> = self.sent_positions().collect();
        let prefetched = self.prefetched.take();
        Some(FetchRequest {
            lane: self.lane.number,
            // The revision lets the store check that the excluded positions are still these events.
            seen: self.latest_fetch.filter(|_| !excluded.is_empty()),
            records: self.pace.records().max(MIN_FETCH),
            // `ahead` is how many events to prefetch, and `rest` returns those of the last fetch.
            // Only a lane that is already sending prefetches.
            ahead: if excluded.is_empty() {
                0
            } else {
                budget.min(self.pace.records().saturating_mul(PREFETCH_BATCHES))
            },
            rest: prefetched.map(|prefetched| (prefetched.revision, prefetched.events)),
            in_flight: excluded,
        })
    }

    /// Registers a batch as in flight and returns its in-flight predecessor.
    pub(super) fn start(
        &mut self,
        batch: InFlightBatch,
        prefetched: Option<Prefetched>,
    ) -> Option<BatchId> {
        self.prefetched = prefetched;
        // An earlier fetch matters only while some of the sent events are not recorded yet.
        let earlier = self.latest_fetch.filter(|_| self.sent_positions().next().is_some());
        let fetches = earlier.into_iter().chain([batch.revision]);
        self.latest_fetch = fetches.max_by_key(Position::last_fetched);

        let predecessor = self.in_flight.back().map(|(batch, _)| batch.id);
        self.in_flight.push_back((batch, None));
        predecessor
    }

    /// Stores a batch's outcome and returns every batch that can now be settled, in order.
    pub(super) fn complete(&mut self, id: BatchId, published: PublishResult) -> Vec<Completed> {
        if let Some((_, outcome)) = self.in_flight.iter_mut().find(|(batch, _)| batch.id == id) {
            *outcome = Some(published);
        }

        let mut completed = Vec::new();
        while let Some((_, Some(_))) = self.in_flight.front()
            && let Some((batch, Some(published))) = self.in_flight.pop_front()
        {
            // A batch behind an incomplete one cannot succeed, so it must not change the batch size
            // or the backoff.
            let next = if self.state.is_draining() {
                Next::Go
            } else {
                self.pace.ended(
                    saturating_u32(batch.events.len()),
                    saturating_u32(published.offsets.len()),
                    ending(&published.end),
                )
            };

            if published.end != BatchOutcome::Complete {
                self.on(LaneEvent::BatchIncomplete);
            }
            completed.push(Completed { batch, published, next });
        }

        if self.state.is_draining() {
            self.prefetched = None;
        }
        if self.in_flight.is_empty() {
            self.on(LaneEvent::Drained);
        }
        completed
    }

    /// Counts a failure that involved no batch, and returns the backoff that it calls for.
    pub(super) fn fail(&mut self) -> Next {
        self.pace.wait()
    }

    pub(super) fn back_off(&mut self, until: MonotonicInstant) {
        self.backoff_until = Some(until);
    }

    /// Marks the lane as stalled, with a backoff if `until` is set. Returns whether the cause has
    /// not been reported yet.
    pub(super) fn stall(&mut self, until: Option<MonotonicInstant>, failure: &Failure) -> bool {
        self.backoff_until = until;
        self.reported_stall.replace(failure.class) != Some(failure.class)
    }

    /// Ends the backoff. Returns whether a stall had been reported.
    pub(super) fn resume(&mut self) -> bool {
        self.backoff_until = None;
        self.reported_stall.take().is_some()
    }

    /// The positions that are in flight, or acknowledged but not yet recorded.
    fn sent_positions(&self) -> impl Iterator<Item = i64> {
        let events = self.in_flight.iter().flat_map(|(batch, _)| batch.events.iter());
        let positions = events.map(|event| event.position);
        positions.chain(self.unrecorded.iter().copied())
    }
}

fn saturating_u32(events: usize) -> u32 {
    u32::try_from(events).unwrap_or(u32::MAX)
}

/// The outcome as `Pace` needs it. `Short` leaves events unsent without an error, and `Refused`
/// is the broker's rejection of a record. A failure that is `alone` affects only this lane.
fn ending(end: &BatchOutcome) -> Ending {
    match end {
        BatchOutcome::Complete => Ending::Complete,
        BatchOutcome::Short => Ending::Short,
        BatchOutcome::Refused(_) => Ending::Refused,
        BatchOutcome::Failed(fault) => Ending::Failed { alone: fault.lane_only },
    }
}
