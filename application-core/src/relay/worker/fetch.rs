//! Fetches pending events and decides whether each is sent, parked or failed.
//!
//! An event is *blocked* if its ordering key is paused or has an earlier failed event.
//!
//! A *cycle* is one round of the worker's loop. Its *routes* are the destinations and the cluster
//! that it can send to. A fetch may *prefetch* references to further events, which are its `rest`.
//! `liveness.call` awaits a call, and shows the watchdog that the worker is not hung.
//!
//! Invariant: each decision is queued, and stored before it takes effect. Only a log's batch is
//! passed to the broker port here, because that publishes nothing until it is settled.

use super::write::{Commit, FollowUp, Prepared};
use super::{FailedEvent, Observation, RENEWALS_PER_LEASE, Worker};
use crate::relay::check::{unknown_contract, validate};
use crate::relay::id::{BatchId, LaneId};
use crate::relay::lane::{ActiveLane, Prefetched};
use crate::relay::ports::Activity;
use crate::relay::ports::Fetched;
use crate::relay::ports::{FetchRequest, FetchedLane, LaneWrite, Routes};
use crate::wire::{EventFormats, WireRecords};
use domain_core::instant::MonotonicInstant;
use futures_util::future::{Either, select};
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The most events that one cycle marks as failed, since each costs a statement in the cycle's
/// transaction.
const MAX_FAILURES: usize = 500;

/// The most events that all busy lanes prefetch together. It bounds memory use.
const PREFETCH_BUDGET: usize = 1 << 16;

/// The envelope bytes in flight from which the workers of a process fetch nothing more.
const MAX_BYTES_IN_FLIGHT: usize = 48 << 20;

/// The longest time for which a cycle validates whole batches, unless a sixth of the lease is
/// shorter.
const VALIDATION_TIME: Duration = Duration::from_secs(1);

/// State that the lanes of one fetch share.
struct Cycle {
    fetched_at: MonotonicInstant,
    /// The routes for which the fetched lanes were granted.
    routes: Option<Arc<Routes>>,
    failures: usize,
    /// Whether refreshing the contracts succeeded, once that has been tried.
    contracts_refreshed: Option<bool>,
}

impl Worker<'_> {
    /// Fetches from every lane that can send, and queues its next batch.
    pub(super) async fn fetch(&mut self) {
        let now = self.now();
        let relay = self.relay;
        // The process's workers share the memory limit equally.
        let in_flight: usize = self.lanes.values().map(ActiveLane::bytes_in_flight).sum();
        if in_flight * usize::from(relay.workers.unsigned_abs()) >= MAX_BYTES_IN_FLIGHT {
            return;
        }

        let requests = self.due_fetches(now);
        if requests.is_empty() {
            return;
        }

        let routes = self.routes.clone();
        // The store can make an empty fetch cheaper if it is told to expect one.
        let is_idle = self.in_flight.is_empty() && self.cadence.fast_polls.prefers_probe(now);
        let activity = if is_idle { Activity::Idle } else { Activity::Active };
        let fetch = self.liveness.call(relay.store.read(&requests, activity));
        let Fetched { lanes: fetched, formats } = match self.renew_during(fetch).await {
            Ok(fetched) => fetched,
            Err(error) => return self.store_failed(&error),
        };

        let mut cycle =
            Cycle { fetched_at: self.now(), routes, failures: 0, contracts_refreshed: None };
        self.store_succeeded();
        if fetched.is_empty() {
            self.cadence.fast_polls.record_empty_poll(now.until(cycle.fetched_at));
        }
        self.report(Observation::Polled);
        self.note_backlogs(&requests, &fetched);

        // Validation must not outlast the lease.
        // Once `validation_time` is spent, each remaining lane gets only `share`.
        let validation_time = VALIDATION_TIME.min(relay.settings.lease / 6);
        let spent_at = cycle.fetched_at.plus(validation_time);
        let share = validation_time / u32::try_from(fetched.len().max(1)).unwrap_or(u32::MAX);

        for read in fetched {
            let deadline = spent_at.max(self.now().plus(share));
            self.prepare(read, &formats, deadline, &mut cycle).await;
            if self.now() > spent_at {
                self.renew().await;
            }
        }
    }

    /// The requests of the lanes that are due to fetch. A lane whose partition is not ready is
    /// reported as stalled instead.
    fn due_fetches(&mut self, now: MonotonicInstant) -> Vec<FetchRequest> {
        let relay = self.relay;
        let busy = self.lanes.values().filter(|lane| lane.is_busy()).count();
        let budget = u32::try_from(PREFETCH_BUDGET / busy.max(1)).unwrap_or_default();
        let lane_count = self.lanes.len();

        let mut requests = Vec::new();
        for lane in self.lanes.values_mut() {
            let Some(request) = lane.fetch_request(now, budget, lane_count) else {
                continue;
            };

            match relay.broker.ready(&lane.lane) {
                Ok(()) => requests.push(request),
                Err(failure) => {
                    if lane.stall(None, &failure) {
                        let lane = lane.lane.clone();
                        let stalled = Observation::LaneWaits { lane, failure };
                        relay.observer.observe(stalled);
                    }
                }
            }
        }
        requests
    }

    /// Tells each requested lane whether it has a backlog, and ends the stall of an empty one.
    fn note_backlogs(&mut self, requests: &[FetchRequest], fetched: &[FetchedLane]) {
        let found: HashMap<_, _> = fetched.iter().map(|read| (read.lane, read)).collect();
        for request in requests {
            let read = found.get(&request.lane).copied();
            if let Some(lane) = self.lanes.get_mut(&LaneId(request.lane)) {
                lane.fetched(read);
            }
            // An empty lane is not stalled.
            // A fetch omits in-flight events, though, and those may be stuck.
            if request.in_flight.is_empty() && read.is_none() {
                self.resume(LaneId(request.lane));
            }
        }
    }

    /// Keeps the lease during a fetch, which can outlast it when it scans many dead rows.
    ///
    /// The fetch is also polled during a renewal, which may need a lock or a connection that the
    /// fetch holds. The watchdog is not told of these renewals, which would hide a hung fetch.
    async fn renew_during<T>(&mut self, fetch: impl Future<Output = T>) -> T {
        let relay = self.relay;
        let mut fetch = pin!(fetch);
        loop {
            let pause = relay.timer.sleep(relay.settings.lease / RENEWALS_PER_LEASE);
            if let Either::Left((fetched, _)) = select(&mut fetch, pause).await {
                return fetched;
            }

            let renewal = pin!(self.renew_if_due());
            if let Either::Left((fetched, renewal)) = select(&mut fetch, renewal).await {
                renewal.await;
                return fetched;
            }
        }
    }

    /// Queues the writes for one lane's fetched events: the first, and as many more as it can
    /// validate by `deadline`.
    async fn prepare(
        &mut self,
        read: FetchedLane,
        formats: &EventFormats,
        deadline: MonotonicInstant,
        cycle: &mut Cycle,
    ) {
        let id = LaneId(read.lane);
        let revision = read.revision;
        let fetched = read.events.len();
        let batch_size = self.lanes.get(&id).map_or(0, ActiveLane::batch_size);

        let mut batch = Vec::new();
        let mut parked = Vec::new();
        let mut age = Duration::ZERO;
        let mut records = WireRecords::new();
        // Keys with an event that is not sent now.
        // A later fetch finds their other events again, and may park them.
        let mut deferred_keys = HashSet::new();

        for (index, pending) in read.events.into_iter().enumerate() {
            if index > 0 && self.now() > deadline {
                break;
            }
            // A blocked event is parked even when the batch is full.
            if !pending.blocked
                && (batch.len() >= batch_size || deferred_keys.contains(&pending.event.key))
            {
                continue;
            }

            // There is no verdict while the event's contract is not known here.
            let contracts = self.relay.contracts.as_ref();
            let format = formats.get(&pending.event.position);
            let mut verdict = validate(&pending, format, contracts);
            if verdict.is_none() && self.refresh_contracts(cycle).await {
                let again = validate(&pending, format, contracts);
                verdict = Some(again.unwrap_or_else(|| Err(unknown_contract())));
            }

            // Fail an invalid event even if it is blocked, so that an operator can resolve all the
            // invalid events of a key at once.
            let unsendable = matches!(&verdict, Some(Err((_, why))) if why.class.is_permanent());
            if pending.blocked && !unsendable {
                parked.push(pending.event.position);
                continue;
            }

            let event = pending.event;
            match verdict {
                Some(Ok(record)) => {
                    records.extend(record.map(|record| (event.position, record)));
                    age = age.max(pending.age);
                    batch.push(event);
                }
                Some(Err((state, failure))) if cycle.failures < MAX_FAILURES => {
                    cycle.failures += 1;
                    deferred_keys.insert(event.key.clone());
                    let failed = FailedEvent { event, revision, failure };
                    self.queue_failure(id, failed, state);
                }
                // The cycle has failed enough events, or the contracts could not be refreshed.
                Some(Err(_)) | None => {
                    deferred_keys.insert(event.key);
                }
            }
        }

        // Prefetched events would overtake any event that was left out here.
        let keep_prefetched = batch.len() + parked.len() == fetched && !read.rest.is_empty();
        if !parked.is_empty() {
            let entry = LaneWrite::Park { lane: id.0, revision, positions: parked };
            self.queue(entry, FollowUp::None);
        }

        if !batch.is_empty() {
            self.batches_opened += 1;
            let prepared = Prepared {
                id: BatchId::new(self.relay.token, self.batches_opened),
                revision,
                events: Arc::new(batch),
                records,
                prefetched: keep_prefetched.then_some(Prefetched { revision, events: read.rest }),
                age,
                fetched_at: cycle.fetched_at,
                routes: cycle.routes.clone(),
            };
            self.queue_open(id, prepared);
        }
    }

    /// Queues the write that opens a batch. The batch is sent once that has committed, unless
    /// only its settlement publishes it.
    fn queue_open(&mut self, id: LaneId, prepared: Prepared) {
        let entry = LaneWrite::Open {
            batch_id: prepared.id.0,
            lane: id.0,
            revision: prepared.revision,
            positions: prepared.events.iter().map(|event| event.position).collect(),
        };
        if self.relay.broker.publishes_on_settle() {
            self.queue(entry, FollowUp::None);
            self.send(id, prepared, Commit::Confirmed, self.now());
        } else {
            self.queue(entry, FollowUp::Send(prepared));
        }
    }

    /// Refreshes the contracts at most once per cycle.
    /// A contract counts as unknown only after that has succeeded.
    async fn refresh_contracts(&mut self, cycle: &mut Cycle) -> bool {
        if let Some(succeeded) = cycle.contracts_refreshed {
            return succeeded;
        }
        let result = self.liveness.call(self.relay.contracts.refresh()).await;
        if let Err(error) = &result {
            self.store_failed(error);
        }
        *cycle.contracts_refreshed.insert(result.is_ok())
    }
}
