//! The fake store's `RelayStore`: leases, fetches and writes. A lane's revision rises with an
//! operator action or a new owner. A write is `Stale` if its fetch saw an older revision, and
//! `Fenced` if the worker has lost the lease.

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

        let open: Vec<i32> = tables
            .lanes
            .iter()
            .filter(|(_, row)| tables.may_send(&row.lane))
            .map(|(number, _)| *number)
            .collect();
        let share = if lease.leaving { 0 } else { open.len().div_ceil(tables.workers.len()) };

        // Prefer busy lanes, then the worker's current lanes, then free ones.
        let mut wanted: Vec<(u8, i32)> = tables
            .lanes
            .iter()
            .filter_map(|(number, row)| {
                let mine = row.owner == Some(token);
                let rank = match (mine, row.until > now) {
                    (true, _) if lease.busy.contains(number) => 0,
                    (true, _) => 1,
                    (false, false) => 2,
                    (false, true) => return None,
                };
                Some((rank, *number))
            })
            .collect();
        wanted.sort_unstable();

        let mut held = Vec::new();
        for (rank, number) in wanted {
            let may_send = open.contains(&number);
            let keep = rank == 0 || (may_send && held.len() < share);
            let Some(row) = tables.lanes.get_mut(&number) else {
                continue;
            };

            if keep {
                row.revision += i64::from(row.owner != Some(token));
                (row.owner, row.until) = (Some(token), until);
            } else if row.owner == Some(token) {
                (row.owner, row.until) = (None, now);
            }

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

            let scan = || {
                let waiting =
                    tables.waiting.range((request.lane, after + 1)..(request.lane + 1, 0));
                let found = waiting.map(|((_, position), since)| EventRef {
                    position: *position,
                    bytes: tables.events[position].stored.envelope.len(),
                    since: Some(*since),
                });
                let found = found.filter(|found| !request.in_flight.contains(&found.position));
                let found: Vec<_> =
                    found.take((request.records + request.ahead) as usize).collect();
                let last = (found.last().map_or(0, |last| last.position), 0);
                (Revision { acts: row.revision, last }, found)
            };
            let (revision, mut rest) = request.rest.clone().unwrap_or_else(scan);

            let (mut events, mut bytes) = (Vec::new(), 0);
            for found in rest.iter().take(request.records as usize) {
                let Some(event) = tables.events.get(&found.position) else {
                    break;
                };

                bytes += found.bytes;
                if bytes > MAXIMUM_BYTES && !events.is_empty() {
                    break;
                }

                events.push(PendingEvent {
                    event: event.stored.clone(),
                    prevalidated: event.prevalidated,
                    age: between(found.since.unwrap_or(now), now),
                    blocked: tables.blocked(event),
                });
            }

            if let Some(last) = events.last() {
                let last = last.event.position;
                tables.read_to.entry(request.lane).or_default().0 = last;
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
        let current = owned.map(|row| row.revision);
        // A late settlement is still recorded.
        if current.is_none() && !matches!(entry, LaneWrite::Settle { .. }) {
            return WriteOutcome::Fenced;
        }

        match entry {
            LaneWrite::Open { batch_id, lane, revision, positions } => {
                if !tables.batches.contains_key(batch_id) {
                    if current != Some(revision.acts) {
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
                let fenced = current.is_none() && !self.has(StoreBug::SettlesWithoutLease);
                // A failover has undone the batch, so its events stay pending.
                let Some(row) = tables.batches.get_mut(batch_id) else {
                    return if fenced { WriteOutcome::Fenced } else { WriteOutcome::Done };
                };

                if !std::mem::replace(&mut row.ended, true) {
                    row.acknowledged.clone_from(positions);
                    row.late = fenced;
                    row.failure.clone_from(failure);

                    let rest = row.events.get(positions.len()).copied();
                    let known_offsets =
                        positions.iter().zip(offsets).filter(|(_, offset)| **offset >= 0);
                    tables.offsets.extend(known_offsets);

                    if !fenced {
                        tables.acknowledge(*lane, positions, now, self.has(StoreBug::SettlesRange));
                    }
                    if !fenced && &**producer == LogProducer::NAME {
                        tables.log_batch(*lane, positions, now);
                    }
                    if let (Some(failure), Some(rest)) = (failure, rest)
                        && self.has(StoreBug::BlamesBatch)
                        && failure.class == FailureClass::RecordRefused
                    {
                        tables.mark_failed(*lane, rest, State::Exhausted, failure, now);
                    }
                }

                if fenced {
                    return WriteOutcome::Fenced;
                }
            }
            LaneWrite::Trouble { lane, revision, position, state, failure } => {
                if current != Some(revision.acts) {
                    return WriteOutcome::Stale;
                }
                tables.mark_failed(*lane, *position, *state, failure, now);
            }
            LaneWrite::Park { revision, positions, .. } => {
                if current != Some(revision.acts) && !self.has(StoreBug::ParksWithoutRevision) {
                    return WriteOutcome::Stale;
                }
                for position in positions {
                    tables.park(*position, true);
                }
            }
        }
        WriteOutcome::Done
    }
}

impl Tables {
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

    fn acknowledge(&mut self, lane: i32, positions: &[i64], now: DatabaseInstant, range: bool) {
        let mut settled = positions.to_vec();
        if range && let Some(last) = positions.last() {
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

    /// The injected bug: only every fifth fetch starts from the beginning.
    fn forward_cursor(&mut self, lane: i32) -> i64 {
        let (last, turns) = self.read_to.entry(lane).or_default();
        *turns += 1;
        if *turns % 5 == 0 { 0 } else { *last }
    }
}

fn between(since: DatabaseInstant, now: DatabaseInstant) -> Duration {
    let passed = now.epoch_micros().saturating_sub(since.epoch_micros());
    Duration::from_micros(u64::try_from(passed).unwrap_or(0))
}
