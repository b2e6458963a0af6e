//! A partition of the subscription simulation's topic. It checks that the consumer stays within its
//! buffer, and commits no offset past an event that is neither finished nor stored. The memory
//! budget is divided as the Kafka adapter's is.
//!
//! An event is named by its index in the plan, which is also its offset. A *stored* record waits in
//! the database for a retry. To *read ahead* is to fetch past a full buffer to find other keys.
//!
//! A partition's `fetched` and `loaded` count its records in the consumer's memory that came from
//! the topic and from the database. `state.require` records a violation unless its condition holds,
//! and `plan.has` says whether a bug is planted, which the checks must then notice.

use super::plan::Bug;
use super::{BUFFER_RECORDS, Simulation};
use application_core::clock::Timer as _;
use application_core::inbox::consume::Feed;
use application_core::inbox::ports::Record;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;

pub(super) struct PartitionFeed {
    pub(super) simulation: Arc<Simulation>,
    pub(super) number: usize,
}

impl PartitionFeed {
    /// The records that this partition may fetch without reading ahead: an equal share of half the
    /// budget.
    fn fetch_share(&self) -> usize {
        let plan = &self.simulation.plan;
        plan.memory / 2 / plan.partitions
    }

    /// Moves up to `limit` events that have arrived into the consumer's memory.
    fn take(&self, limit: usize) -> Vec<Record> {
        let (plan, now, mut state) = self.simulation.parts();
        let partition = &mut state.partitions[self.number];
        let arrived = partition.unread.partition_point(|event| plan.events[*event].at <= now);
        let events = partition.unread.drain(..arrived.min(limit));
        let records = Vec::from_iter(events.map(|event| self.simulation.record(event)));
        partition.fetched += records.len();
        let process = partition.process;
        // The liveness rules excuse a process that is out of memory, so they must learn of it.
        state.note_limits(plan, process, now);
        records
    }
}

#[async_trait::async_trait]
impl Feed for PartitionFeed {
    async fn fetch(&self, limit: usize) -> Vec<Record> {
        let simulation = &*self.simulation;
        let next = simulation.state().partitions[self.number].unread.front().copied();
        let Some(next) = next else {
            return pending().await;
        };

        let wait = simulation.plan.events[next].at.saturating_sub(simulation.now());
        simulation.env.sleep(wait).await;
        // Only the partition's own task frees its share, so no waker is needed.
        poll_fn(|_| {
            let buffered = simulation.state().partitions[self.number].fetched;
            simulation.state().require(buffered + limit <= BUFFER_RECORDS, || {
                "memory: fetched beyond the buffer".to_owned()
            });
            match self.fetch_share().saturating_sub(buffered) {
                0 => Poll::Pending,
                room => Poll::Ready(self.take(room.min(limit))),
            }
        })
        .await
    }

    fn read_ahead(&self, limit: usize) -> Vec<Record> {
        let (plan, _, mut state) = self.simulation.parts();
        let process = state.partitions[self.number].process;
        let is_breaker_closed = state.processes[process].streak.open_since.is_none();
        state.require(is_breaker_closed, || "memory: read ahead during an outage".to_owned());
        let room = if plan.has(Bug::NeverReadsAhead) { 0 } else { state.room_ahead(plan, process) };
        drop(state);
        let records = self.take(room.min(limit));
        self.simulation.state().note_coverage("reading ahead", !records.is_empty());
        records
    }

    /// Commits `offset`, and checks that each event that it passes is finished or stored.
    fn finished(&self, offset: i64) {
        let (plan, _, mut state) = self.simulation.parts();
        let previous_commit =
            std::mem::replace(&mut state.partitions[self.number].committed, offset as usize);
        for event in (previous_commit..offset as usize)
            .filter(|event| plan.partition_of(*event) == self.number)
        {
            let key = plan.events[event].key;
            let is_safe =
                !state.unfinished[&key].contains(&event) || state.store.contains(key, event);
            state.require(is_safe, || format!("offset: committed past event {event}"));
        }
    }

    /// How many more stored records the consumer may load into its memory.
    fn stored_room(&self) -> usize {
        let loaded = self.simulation.state().partitions[self.number].loaded;
        self.simulation.stored_memory().saturating_sub(loaded)
    }

    /// Records how much memory the consumer's fetched and stored records use. Returns whether the
    /// budget keeps further records waiting, which is assumed once half of the share is used.
    fn holds(&self, fetched_bytes: usize, stored_bytes: usize) -> bool {
        let (plan, now, mut state) = self.simulation.parts();
        let (partition, size) = (&mut state.partitions[self.number], self.simulation.record_size);
        (partition.fetched, partition.loaded) = (fetched_bytes / size, stored_bytes / size);
        let has_more = partition.unread.front().is_some_and(|event| plan.events[*event].at <= now);
        has_more && partition.fetched * 2 >= self.fetch_share()
    }
}
