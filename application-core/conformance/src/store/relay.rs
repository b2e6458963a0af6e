//! The fake store's `RelayStore`: leases, fetches and writes.
//!
//! A lane's revision (`Revision::acts`) rises with an operator action or a new owner. A write is
//! `Stale` if its fetch saw an older revision, and `Fenced` if the worker has lost the lease.

use super::{BatchRow, Delivery, Event, FakeStore, StoreBug, Tables};
use application_core::relay::LogProducer;
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    EventRef, FetchRequest, FetchedLane, LaneWrite, LeaseRequest, PendingEvent, RelayStore,
    Revision, WriteOutcome,
};
use application_core::store::StoreError;
use domain_core::delivery::State;
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

/// The size limit of one lane's fetch, unless it has only one event.
const MAXIMUM_BYTES: usize = 1 << 20;

/// With [`StoreBug::ReadsForward`], only one in this many fetches starts at the head of the lane.
const FETCHES_PER_FULL_SCAN: u32 = 5;

/// The order in which a worker takes the lanes that are available to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    /// The worker has a batch of this lane in flight, so it keeps the lease even beyond its share.
    Busy,
    Owned,
    Free,
}

#[async_trait::async_trait]
impl RelayStore for FakeStore {
    async fn lease(&self, lease: &LeaseRequest, _: Option<&Routes>) -> Result<Leased, StoreError> {
        let (now, token) = (self.now(), lease.token);
        let until = now.plus(lease.duration);
        let mut tables = self.tables();
        tables.workers.retain(|_, until| *until > now);
        tables.workers.remove(token.as_bytes());
        if !lease.leaving {
            tables.workers.insert(*token.as_bytes(), until);
        }

        let sendable: Vec<i32> = tables
            .lanes
            .iter()
            .filter(|(_, row)| tables.may_send(&row.lane))
            .map(|(number, _)| *number)
            .collect();
        let share = if lease.leaving { 0 } else { sendable.len().div_ceil(tables.workers.len()) };

        let mut held = Vec::new();
        for (preference, number) in tables.available_lanes(lease, now) {
            let may_send = sendable.contains(&number);
            let keep = preference == Preference::Busy || (may_send && held.len() < share);
            let Some(row) = tables.lanes.get_mut(&number) else {
                continue;
            };

            if keep {
                if row.owner != Some(token) {
                    row.revision += 1;
                }
                (row.owner, row.until) = (Some(token), until);
            } else if row.owner == Some(token) {
                (row.owner, row.until) = (None, now);
            }

            // A busy lane beyond the share is not returned, so the worker stops fetching it.
            if may_send && held.len() < share {
                held.push(row.lane.clone());
            }
        }
        Ok(Leased { lanes: held, ..Leased::default() })
    }

    async fn read(&self, requests: &[FetchRequest], _: Activity) -> Result<Fetched, StoreError> {
        let now = self.now();
        let mut tables = self.tables();

        let mut reads = Vec::new();
        for request in requests {
            let after = if self.has(StoreBug::ReadsForward) {
                tables.forward_cursor(request.lane)
            } else {
                0
            };
            let Some(row) = tables.lanes.get(&request.lane) else {
                continue;
            };
            if !tables.may_send(&row.lane) {
                continue;
            }

            // Events that the previous fetch prefetched take the place of a scan.
            let prefetched = request.rest.clone();
            let (revision, mut rest) =
                prefetched.unwrap_or_else(|| tables.scan_lane(request, after, row.revision));
            let events = tables.load_events(&rest, request.records as usize, now);

            if let Some(last) = events.last() {
                let (last_position, _) = tables.read_to.entry(request.lane).or_default();
                *last_position = last.event.position;
                reads.push(FetchedLane {
                    lane: request.lane,
                    revision,
                    rest: rest.split_off(events.len()),
                    events,
                });
            }
        }
        Ok(Fetched { lanes: reads, ..Fetched::default() })
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        let now = self.now();
        let mut tables = self.tables();
        let answers = entries.iter().map(|entry| self.write_entry(&mut tables, token, entry, now));
        Ok(answers.collect())
    }
}

impl FakeStore {
    fn write_entry(
        &self,
        tables: &mut Tables,
        token: ClaimToken,
        entry: &LaneWrite,
        now: DatabaseInstant,
    ) -> WriteOutcome {
        let owned = tables.owned(entry.lane(), token, now);
        // `None` if the worker has lost the lease.
        let current_revision = owned.map(|row| row.revision);
        // A late settlement is still recorded.
        if current_revision.is_none() && !matches!(entry, LaneWrite::Settle { .. }) {
            return WriteOutcome::Fenced;
        }

        match entry {
            LaneWrite::Open { batch_id, lane, revision, positions } => {
                // A repeated write changes nothing.
                if !tables.batches.contains_key(batch_id) {
                    if current_revision != Some(revision.acts) {
                        return WriteOutcome::Stale;
                    }

                    let opened = BatchRow {
                        lane: *lane,
                        owner: token,
                        events: positions.clone(),
                        opened_at: now,
                        ended: false,
                        acknowledged: Vec::new(),
                        late: false,
                        failure: None,
                    };
                    tables.batches.insert(*batch_id, opened);
                }
            }
            LaneWrite::Settle { batch_id, lane, positions, offsets, failure, producer } => {
                let fenced = current_revision.is_none() && !self.has(StoreBug::SettlesWithoutLease);
                // A failover has undone the batch, so its events stay pending.
                let Some(row) = tables.batches.get_mut(batch_id) else {
                    return if fenced { WriteOutcome::Fenced } else { WriteOutcome::Done };
                };

                let is_repeated = row.ended;
                if !is_repeated {
                    row.ended = true;
                    row.acknowledged.clone_from(positions);
                    row.late = fenced;
                    row.failure.clone_from(failure);

                    // The acknowledged events are a prefix of the batch.
                    // An offset that the broker did not report is negative.
                    let first_unacknowledged = row.events.get(positions.len()).copied();
                    let known_offsets =
                        positions.iter().zip(offsets).filter(|(_, offset)| **offset >= 0);
                    tables.offsets.extend(known_offsets);

                    if !fenced {
                        let settles_range = self.has(StoreBug::SettlesRange);
                        tables.acknowledge(*lane, positions, now, settles_range);
                    }
                    if !fenced && &**producer == LogProducer::NAME {
                        tables.log_batch(*lane, positions, now);
                    }
                    if let (Some(failure), Some(blamed)) = (failure, first_unacknowledged)
                        && self.has(StoreBug::BlamesBatch)
                        && failure.class == FailureClass::RecordRefused
                    {
                        tables.mark_failed(*lane, blamed, State::Exhausted, failure, now);
                    }
                }

                if fenced {
                    return WriteOutcome::Fenced;
                }
            }
            // The relay has given up on an event.
            LaneWrite::Trouble { lane, revision, position, state, failure } => {
                if current_revision != Some(revision.acts) {
                    return WriteOutcome::Stale;
                }
                tables.mark_failed(*lane, *position, *state, failure, now);
            }
            LaneWrite::Park { revision, positions, .. } => {
                if current_revision != Some(revision.acts)
                    && !self.has(StoreBug::ParksWithoutRevision)
                {
                    return WriteOutcome::Stale;
                }
                let is_ordered = true;
                for position in positions {
                    tables.park(*position, is_ordered);
                }
            }
        }
        WriteOutcome::Done
    }
}

impl Tables {
    /// The numbers of the lanes that no other worker holds, the most preferred first.
    fn available_lanes(
        &self,
        lease: &LeaseRequest,
        now: DatabaseInstant,
    ) -> Vec<(Preference, i32)> {
        let mut available = Vec::new();
        for (number, row) in &self.lanes {
            let is_owner = row.owner == Some(lease.token);
            if is_owner && lease.busy.contains(number) {
                available.push((Preference::Busy, *number));
            } else if is_owner {
                available.push((Preference::Owned, *number));
            } else if row.until <= now {
                available.push((Preference::Free, *number));
            }
        }
        available.sort_unstable();
        available
    }

    /// Finds the events to return and to prefetch, after the position `after`.
    fn scan_lane(
        &self,
        request: &FetchRequest,
        after: i64,
        lane_revision: i64,
    ) -> (Revision, Vec<EventRef>) {
        let found: Vec<_> = self
            .waiting
            .range((request.lane, after + 1)..(request.lane + 1, 0))
            .map(|((_, position), since)| EventRef {
                position: *position,
                bytes: self.events[position].stored.envelope.len(),
                since: Some(*since),
            })
            .filter(|event| !request.in_flight.contains(&event.position))
            .take((request.records + request.ahead) as usize)
            .collect();

        let last_position = found.last().map_or(0, |last| last.position);
        // The digest detects a reused position, and the fake never reuses one.
        let last_digest = 0;
        (Revision { acts: lane_revision, last: (last_position, last_digest) }, found)
    }

    /// Loads the first of the found events, up to `limit` and `MAXIMUM_BYTES`.
    fn load_events(
        &self,
        found: &[EventRef],
        limit: usize,
        now: DatabaseInstant,
    ) -> Vec<PendingEvent> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        for reference in found.iter().take(limit) {
            let Some(event) = self.events.get(&reference.position) else {
                break;
            };

            bytes += reference.bytes;
            if bytes > MAXIMUM_BYTES && !events.is_empty() {
                break;
            }

            events.push(PendingEvent {
                event: event.stored.clone(),
                prevalidated: event.prevalidated,
                age: elapsed(reference.since.unwrap_or(now), now),
                blocked: self.blocked(event),
            });
        }
        events
    }

    /// Whether an event is blocked by an earlier failed event or by a pause of its key.
    fn blocked(&self, event: &Event) -> bool {
        self.is_behind_parked(event) || self.is_key_paused(&event.stored.key)
    }

    /// Whether an earlier event with the same ordering key has failed or is parked.
    pub(super) fn is_behind_parked(&self, event: &Event) -> bool {
        let key = &event.stored.key;
        let earlier = (key.clone(), 0)..(key.clone(), event.stored.position);
        event.contract.ordered && self.parked.range(earlier).next().is_some()
    }

    /// Records the events as delivered. `settles_range` injects [`StoreBug::SettlesRange`].
    fn acknowledge(
        &mut self,
        lane: i32,
        positions: &[i64],
        now: DatabaseInstant,
        settles_range: bool,
    ) {
        let mut settled = positions.to_vec();
        if settles_range && let Some(last) = positions.last() {
            let before = self.waiting.range((lane, 0)..=(lane, *last));
            settled = before.map(|((_, position), _)| *position).collect();
        }
        for position in settled {
            if self.waiting.remove(&(lane, position)).is_some() {
                self.resolved.insert(position, now);
            }
        }
    }

    /// Moves a pending event out of its lane and records its failure.
    fn mark_failed(
        &mut self,
        lane: i32,
        position: i64,
        state: State,
        failure: &Failure,
        now: DatabaseInstant,
    ) {
        if !self.waiting.contains_key(&(lane, position)) {
            return;
        }
        let ordered = self.events[&position].contract.ordered;
        self.park(position, ordered);
        let delivery = self.delivery(position);
        delivery.row_version += 1;
        delivery.state = state;
        delivery.since = now;
        delivery.failure = Some(failure.clone());
    }

    /// A failed event's delivery row, created at generation 1 if it is missing.
    pub(super) fn delivery(&mut self, position: i64) -> &mut Delivery {
        self.deliveries.entry(position).or_insert(Delivery {
            generation: 1,
            row_version: 0,
            state: State::Ready,
            since: DatabaseInstant::from_epoch_micros(0),
            failure: None,
        })
    }

    /// The position after which a fetch starts under [`StoreBug::ReadsForward`].
    fn forward_cursor(&mut self, lane: i32) -> i64 {
        let (last, fetches) = self.read_to.entry(lane).or_default();
        *fetches += 1;
        if fetches.is_multiple_of(FETCHES_PER_FULL_SCAN) { 0 } else { *last }
    }
}

fn elapsed(since: DatabaseInstant, now: DatabaseInstant) -> Duration {
    let passed = now.epoch_micros().saturating_sub(since.epoch_micros());
    Duration::from_micros(u64::try_from(passed).unwrap_or(0))
}
