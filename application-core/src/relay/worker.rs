//! The relay's cycle: collect finished batches, fetch pending events, write both to the store, and
//! send.
//!
//! A lane's *revision* is its version at a fetch, which a write that is based on the fetch checks.
//!
//! Invariant: no outcome is collected between a fetch and the sending of its events. A batch
//! therefore knows its predecessor, and the broker port knows whether that one completed.

mod fetch;
mod write;

use super::cadence::Cadence;
use super::id::{BatchId, LaneId, Position};
use super::lane::{ActiveLane, Completed, LaneEvent};
use super::{Observation, Polling, Relay, Times};
use crate::relay::ports::Leased;
use crate::relay::ports::{
    BatchOutcome, LaneWrite, LeaseRequest, OutboxEvent, PublishResult, Revision, RouteProblem,
    Routes, TopicCheck,
};
use crate::signal::Signal;
use crate::stop::Stopped;
use crate::store::StoreError;
use crate::watchdog::Liveness;
use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::{Lane, Next};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use write::FollowUp;

/// The delay before a failed store call is retried.
const STORE_RETRY: Duration = Duration::from_millis(250);

/// The longest interval between lease renewals.
/// It bounds how long a lane that another worker released has no owner.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The lease is renewed at least this often within its duration.
const RENEWALS_PER_LEASE: u32 = 3;

/// The result of a call to the broker port.
enum Outcome {
    Published(LaneId, BatchId, PublishResult),
    TopicChecked(LaneId, FailedEvent, TopicCheck),
}

/// An event that failed validation, or that the broker rejected.
struct FailedEvent {
    event: OutboxEvent,
    /// The lane's revision when the event was fetched.
    revision: Revision,
    failure: Failure,
}

/// The in-memory state of one run. Losing it loses no event.
pub(super) struct Worker<'r> {
    relay: &'r Relay,
    liveness: &'r Liveness,
    /// Raised when a job of this process has appended events.
    appended: &'r Signal,
    polling: Polling,
    /// Times the cycles under adaptive polling.
    cadence: Cadence,
    lanes: BTreeMap<LaneId, ActiveLane>,
    /// These are not polled during a store call, so they must hold nothing that the store needs.
    in_flight: FuturesUnordered<BoxFuture<'r, Outcome>>,
    /// The writes for the next `flush` to the store, each with the action that follows its commit.
    queued: Vec<(LaneWrite, FollowUp)>,
    batches_opened: u64,
    renew_at: Option<MonotonicInstant>,
    /// Whether shutdown has begun.
    /// The worker then awaits its batches in flight, and fetches nothing.
    stopping: bool,
    /// No broker was reachable at the last lease renewal, or there has been no renewal yet.
    brokers_unavailable: bool,
    /// The last failure, until the store answers again.
    store_failure: Option<String>,
    /// The lanes last reported to the observer, kept so that only changes are reported.
    reported_lanes: Option<Vec<Lane>>,
    /// The broker's destinations and cluster at the last lease renewal, for which the lanes were
    /// granted.
    routes: Option<Arc<Routes>>,
    reported_problems: Vec<RouteProblem>,
}

impl<'r> Worker<'r> {
    pub(super) fn new(
        relay: &'r Relay,
        polling: Polling,
        liveness: &'r Liveness,
        appended: &'r Signal,
    ) -> Self {
        Self {
            relay,
            liveness,
            appended,
            polling,
            cadence: Cadence::default(),
            lanes: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            queued: Vec::new(),
            batches_opened: 0,
            renew_at: None,
            stopping: false,
            brokers_unavailable: true,
            store_failure: None,
            reported_lanes: None,
            routes: None,
            reported_problems: Vec::new(),
        }
    }

    /// Runs cycles until `stop`, then finishes the batches in flight and releases the lanes.
    pub(super) async fn run(mut self, stop: Stopped) {
        loop {
            let started = self.now();
            let opened_before = self.batches_opened;
            self.renew().await;
            self.collect_ready();

            // Read the count before the fetch, so that a later append shortens the pause.
            let wake_ups = self.appended.count();
            if !self.stopping {
                self.fetch().await;
            }
            if self.relay.broker.publishes_on_settle() {
                self.collect_all().await;
            }
            let progressed = self.flush().await;
            if self.stopping && self.in_flight.is_empty() {
                break;
            }

            if self.batches_opened > opened_before {
                self.cadence.record(started.until(self.now()));
            }

            if let Some(due) = self.next_tick(started, progressed) {
                // A renewal during the pause does not delay the next cycle's events.
                if self.renew_at.take_if(|at| *at <= due).is_some() {
                    self.renew().await;
                }
                self.collect_until(self.pause(started, due, wake_ups)).await;
                self.cadence.was_woken = self.appended.count() != wake_ups;
            } else if !progressed {
                self.idle().await;
            }

            if !self.stopping && stop.is_requested() {
                self.stopping = true;
                // Renew at once, which releases the idle lanes.
                self.renew_at = None;
            }
        }

        // The last renewal of a stopping worker releases its lanes.
        self.renew_at = None;
        self.renew().await;
    }

    /// Collects the outcomes that have already arrived, without waiting.
    fn collect_ready(&mut self) {
        while let Some(Some(outcome)) = self.in_flight.next().now_or_never() {
            self.collect(outcome);
        }
    }

    /// Awaits the batches in flight, so that the write that opens them settles them too.
    async fn collect_all(&mut self) {
        while let Some(outcome) = self.in_flight.next().await {
            self.collect(outcome);
        }
    }

    /// When the next cycle is due, if the cadence decides that.
    /// A backlog is sent as fast as the broker allows.
    fn next_tick(
        &mut self,
        started: MonotonicInstant,
        progressed: bool,
    ) -> Option<MonotonicInstant> {
        if self.polling == Polling::Fixed {
            return None;
        }

        let worked = progressed || !self.in_flight.is_empty();
        let due = self.cadence.next(started, worked);
        let backlog = self.lanes.values().any(ActiveLane::has_backlog);
        (!backlog && !self.stopping && self.store_failure.is_none()).then_some(due)
    }

    /// Completes at `due`, or earlier once there have been more than `wake_ups` wake-ups.
    fn pause(
        &self,
        started: MonotonicInstant,
        due: MonotonicInstant,
        wake_ups: u64,
    ) -> impl Future<Output = ()> + use<'r> {
        let Relay { clock, timer, .. } = self.relay;
        let earliest = self.cadence.earliest(started);
        let woken = self.appended.changed(wake_ups);

        async move {
            select(timer.sleep(clock.now().until(due)), woken).await;

            let remaining = clock.now().until(earliest);
            if !remaining.is_zero() {
                timer.sleep(remaining).await;
            }
        }
    }

    /// Collects outcomes without recording them, so that one transaction settles them and opens the
    /// next batches.
    async fn collect_until(&mut self, pause: impl Future<Output = ()>) {
        let mut pause = std::pin::pin!(pause);
        while !self.in_flight.is_empty() {
            match select(&mut pause, self.in_flight.next()).await {
                Either::Right((Some(outcome), _)) => self.collect(outcome),
                _ => return,
            }
        }
        pause.await;
    }

    /// Waits for the next poll or the next outcome, whichever comes first.
    async fn idle(&mut self) {
        let delay = if self.store_failure.is_some() {
            STORE_RETRY
        } else {
            self.relay.settings.poll_interval
        };
        let sleep = self.relay.timer.sleep(delay);
        if self.in_flight.is_empty() {
            sleep.await;
        } else if let Either::Right((Some(outcome), _)) = select(sleep, self.in_flight.next()).await
        {
            self.collect(outcome);
        }
    }

    fn now(&self) -> MonotonicInstant {
        self.relay.clock.now()
    }

    fn report(&self, observation: Observation) {
        self.relay.observer.observe(observation);
    }

    /// Renews the lease if that is due, and tells the watchdog that the worker is alive.
    async fn renew(&mut self) {
        self.renew_if_due().await;
        self.liveness.stamp();
    }

    /// Renews the lease at least three times per lease period, and at once when the brokers
    /// recover, their routes change or a lane can be handed over.
    async fn renew_if_due(&mut self) {
        let now = self.now();
        let unavailable = self.relay.broker.reachable().is_err();
        let can_hand_over = |lane: &ActiveLane| lane.state().is_lost() && !lane.is_busy();
        let routes = self.relay.broker.routes();
        let urgent = !unavailable
            && (self.brokers_unavailable
                || routes != self.routes
                || self.lanes.values().any(can_hand_over));
        if !urgent && self.renew_at.is_some_and(|due| now < due) {
            return;
        }

        // One failed probe is not an outage: lanes are released after the second in a row.
        let leaving = self.stopping || (unavailable && self.brokers_unavailable);
        self.brokers_unavailable = unavailable;

        let duration = self.relay.settings.lease;
        let busy = self.lanes.iter().filter(|(_, lane)| lane.is_busy());
        let lease = LeaseRequest {
            worker: self.relay.worker.clone(),
            workers: self.relay.workers,
            token: self.relay.token,
            duration,
            busy: busy.map(|(id, _)| id.0).collect(),
            leaving,
        };

        match self.relay.store.lease(&lease, routes.as_deref()).await {
            Ok(Leased { lanes: held, problems }) => {
                self.renew_at =
                    Some(now.plus(MAX_RENEWAL_INTERVAL.min(duration / RENEWALS_PER_LEASE)));
                self.store_succeeded();
                self.routes = routes;
                self.assign(held);
                if problems != self.reported_problems {
                    self.relay.observer.observe_routes(&problems);
                    self.reported_problems = problems;
                }
            }
            Err(error) => {
                self.renew_at = Some(now.plus(STORE_RETRY));
                self.store_failed(&error);
            }
        }
    }

    /// Takes on the lanes that the store has granted. A lost lane stays until its work has ended.
    fn assign(&mut self, held: Vec<Lane>) {
        let held: BTreeMap<_, _> =
            held.into_iter().map(|lane| (LaneId(lane.number), lane)).collect();
        self.lanes.retain(|id, lane| {
            lane.on(if held.contains_key(id) {
                LaneEvent::LeaseRenewed
            } else {
                LaneEvent::LeaseLost
            });
            !lane.state().is_lost() || lane.is_busy()
        });

        for (id, lane) in held {
            let new = || ActiveLane::new(lane, self.relay.settings.limits);
            self.lanes.entry(id).or_insert_with(new);
        }

        let lanes: Vec<_> = self.lanes.values().map(|leased| leased.lane.clone()).collect();
        // An empty assignment is reported too: a worker without lanes is healthy.
        if self.reported_lanes.as_ref() != Some(&lanes) {
            self.reported_lanes = Some(lanes.clone());
            self.report(Observation::Lanes(lanes));
        }
    }

    fn queue(&mut self, entry: LaneWrite, follow_up: FollowUp) {
        if let Some(lane) = self.lanes.get_mut(&LaneId(entry.lane())) {
            lane.write_queued(match &entry {
                LaneWrite::Settle { positions, .. } => positions,
                _ => &[],
            });
        }
        self.queued.push((entry, follow_up));
    }

    fn queue_failure(&mut self, id: LaneId, failed: FailedEvent, state: State) {
        let entry = LaneWrite::Trouble {
            lane: id.0,
            revision: failed.revision,
            position: failed.event.position,
            state,
            failure: failed.failure,
        };
        self.queue(entry, FollowUp::ReportFailure(failed.event.event_id));
    }

    /// Applies the result of a broker call to its lane, and queues the writes that follow from it.
    fn collect(&mut self, outcome: Outcome) {
        let (Outcome::Published(id, ..) | Outcome::TopicChecked(id, ..)) = outcome;
        // A lane with a call in flight is busy, and busy lanes are never removed.
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };

        match outcome {
            Outcome::Published(_, batch, published) => {
                for completed in lane.complete(batch, published) {
                    self.settle(id, completed);
                }
            }
            Outcome::TopicChecked(_, rejected, TopicCheck::AsBound) => {
                lane.on(LaneEvent::TopicMatches(Position::of(&rejected.event)));
                // The event fails only after its second rejection by a correct topic.
                if lane.state().has_poison() {
                    self.queue_failure(id, rejected, State::Exhausted);
                }
            }
            Outcome::TopicChecked(_, _, TopicCheck::Changed(failure)) => {
                lane.on(LaneEvent::TopicChanged);
                self.fail(id, failure);
            }
        }
    }

    /// Queues the record of a finished batch and takes its lane's next step.
    fn settle(&mut self, id: LaneId, completed: Completed) {
        let Completed { batch, published, next } = completed;
        let failure = match published.end {
            BatchOutcome::Complete | BatchOutcome::Short => None,
            BatchOutcome::Refused(failure) => Some(failure),
            BatchOutcome::Failed(fault) => Some(fault.failure),
        };

        let acknowledged = published.offsets.len();
        if let Some(failure) = failure.clone() {
            self.report(Observation::Unacknowledged {
                lane: id.0,
                events: batch.events.len() - acknowledged,
                failure,
            });
        }

        let times = Times {
            wait: batch.age,
            send: published.send,
            acknowledge: published.took.saturating_sub(published.send),
            record: Duration::ZERO,
        };
        let answered_at = batch.sent_at.plus(published.took);

        let events = batch.events.iter().take(acknowledged);
        let entry = LaneWrite::Settle {
            batch_id: batch.id.0,
            lane: id.0,
            positions: events.map(|event| event.position).collect(),
            offsets: published.offsets,
            producer: published.producer,
            failure: failure.clone(),
        };
        self.queue(entry, FollowUp::ReportRecorded { times, answered_at });

        if acknowledged > 0 {
            self.cadence.fast_polls.record_event(answered_at);
            self.resume(id);
        }

        let first_unacknowledged = batch.events.get(acknowledged);
        match (next, failure, first_unacknowledged) {
            (Next::Wait(delay), failure, _) => self.back_off(id, delay, failure),
            (Next::GiveUp, Some(failure), Some(event)) => {
                let rejected =
                    FailedEvent { event: event.clone(), revision: batch.revision, failure };
                self.check_topic(id, rejected);
            }
            _ => {}
        }
    }

    /// Backs a lane off after a failure that involved no batch.
    fn fail(&mut self, id: LaneId, failure: Failure) {
        if let Some(Next::Wait(delay)) = self.lanes.get_mut(&id).map(ActiveLane::fail) {
            self.back_off(id, delay, Some(failure));
        }
    }

    /// Delays the lane's next fetch, and reports the failure if its cause is new.
    fn back_off(&mut self, id: LaneId, delay: Duration, failure: Option<Failure>) {
        let until = self.now().plus(delay);
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };
        let Some(failure) = failure else {
            return lane.back_off(until);
        };

        if lane.stall(Some(until), &failure) {
            let lane = lane.lane.clone();
            self.report(Observation::LaneWaits { lane, failure });
        }
    }

    /// Rules out the topic as the cause of a rejection, before the event is blamed.
    fn check_topic(&mut self, id: LaneId, rejected: FailedEvent) {
        let Some(lane) = self.lanes.get_mut(&id) else {
            return;
        };

        lane.on(LaneEvent::RejectedAlone);
        let relay = self.relay;
        let lane = lane.lane.clone();
        self.in_flight.push(Box::pin(async move {
            Outcome::TopicChecked(id, rejected, relay.broker.check_topic(&lane).await)
        }));
    }

    fn resume(&mut self, id: LaneId) {
        if let Some(lane) = self.lanes.get_mut(&id)
            && lane.resume()
        {
            let lane = lane.lane.clone();
            self.report(Observation::LaneGoes(lane));
        }
    }

    fn store_failed(&mut self, error: &StoreError) {
        self.cadence.fast_polls.record_failure();
        let cause = std::error::Error::source(error).map(|cause| format!(": {cause}"));
        let reason = format!("{error}{}", cause.unwrap_or_default());
        // An outage often starts with a closed connection, and only later shows its real cause.
        if self.store_failure.as_ref() != Some(&reason) {
            self.store_failure = Some(reason.clone());
            self.report(Observation::StoreAway(reason));
        }
    }

    fn store_succeeded(&mut self) {
        if self.store_failure.take().is_some() {
            self.report(Observation::StoreBack);
        }
    }
}
