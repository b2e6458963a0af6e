//! Empties the Kafka client's partition queues into bounded buffers, and pauses the partitions that
//! have no room.
//!
//! librdkafka limits only each partition's queue, and one queued record keeps its whole fetch
//! response in memory. Paused partitions therefore take *turns*: each resumes with an allowance of
//! bytes, which `turns` assigns.
//!
//! Invariant: one thread reads all queues, and never waits for a handler. A paused partition
//! resumes with a seek to the first record that was dropped, and the client's own position means
//! nothing until then.

use super::Wakeup;
use super::buffer::Buffer;
use super::turns::{self, Usage};
use crate::record::copy;
use crate::shared::Shared;
use crate::sync::lock;
use domain_core::inbox::Grant;
use library_kafka::Position;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How often every queue is read, and idle partitions are checked for trailing transaction markers.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A buffer from which no record was taken for this long may be dropped.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// How long a resumed partition has to fill its turn, before the others may use the rest.
const RESERVATION: Duration = Duration::from_secs(1);
/// The most records that are copied from one partition before the next is served.
const CHUNK: usize = 1_000;

/// The context of a group member's client.
pub(crate) trait Context: ConsumerContext {
    fn shared(&self) -> &Shared;
}

pub(crate) struct Prefetcher<C: Context> {
    partitions: Mutex<Vec<Partition<C>>>,
    wakeup: Wakeup,
    stopped: AtomicBool,
}

struct Partition<C: Context> {
    grant: Grant,
    queue: PartitionQueue<C>,
    has_events: Arc<AtomicBool>,
    buffer: Arc<Mutex<Buffer>>,
    /// Wakes the partition's worker, which takes the records from `buffer`.
    ready: Arc<Notify>,
    /// When the partition's turn began.
    /// Its allowance stays reserved until it pauses or `RESERVATION` has passed.
    resumed_at: Option<Instant>,
    /// An error that arrived during a pause.
    deferred_error: Option<KafkaError>,
}

pub(crate) struct Stop<'a>(&'a AtomicBool, &'a Wakeup);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
        self.1.wake();
    }
}

impl<C: Context> Prefetcher<C> {
    pub(crate) fn new(wakeup: Wakeup) -> Self {
        Self { partitions: Mutex::default(), wakeup, stopped: AtomicBool::new(false) }
    }

    /// Starts to fill a buffer from the queue. `ready` is notified when its records may be used.
    pub(crate) fn add(
        &self,
        grant: Grant,
        mut queue: PartitionQueue<C>,
        ready: &Arc<Notify>,
    ) -> Arc<Mutex<Buffer>> {
        let has_events = Arc::new(AtomicBool::new(true));
        let buffer = Arc::default();
        let flag = Arc::clone(&has_events);
        let wakeup = self.wakeup.clone();
        queue.set_nonempty_callback(move || {
            flag.store(true, Ordering::Release);
            wakeup.wake();
        });

        lock(&self.partitions).push(Partition {
            grant,
            queue,
            has_events,
            buffer: Arc::clone(&buffer),
            ready: Arc::clone(ready),
            resumed_at: None,
            deferred_error: None,
        });
        buffer
    }

    pub(crate) fn remove(&self, client: &BaseConsumer<C>, number: i32) {
        let shared = client.context().shared();
        for partition in
            lock(&self.partitions).extract_if(.., |partition| partition.grant.partition == number)
        {
            // Resume the partition first, or it would still be paused when it is assigned again.
            if lock(&partition.buffer).is_paused()
                && !shared.session.is_ended()
                && client.resume(&partition.list(shared)).is_err()
            {
                shared.session.end();
            }
        }
    }

    pub(crate) fn stop_on_drop(&self) -> Stop<'_> {
        Stop(&self.stopped, &self.wakeup)
    }

    /// Blocks until it is stopped.
    pub(crate) fn run(&self, client: &BaseConsumer<C>) {
        let shared = client.context().shared();
        let mut swept_at = Instant::now();
        self.wakeup.0.get_or_init(std::thread::current);

        while !self.stopped.load(Ordering::Acquire) {
            let mut partitions = lock(&self.partitions);
            if swept_at.elapsed() >= SWEEP_INTERVAL {
                swept_at = Instant::now();
                pass_markers(client, &partitions);
                for partition in &*partitions {
                    partition.has_events.store(true, Ordering::Release);
                }
            }

            if let Err(error) = serve(client, &mut partitions)
                && !shared.session.is_ended()
            {
                tracing::info!(%error, "cannot pause or rewind a partition; resuming from the saved offsets");
                shared.session.end();
            }
            drop(partitions);
            std::thread::park_timeout(SWEEP_INTERVAL.saturating_sub(swept_at.elapsed()));
        }
    }
}

/// Runs one round: trims the buffers if memory is short, empties stuck ones, resumes the partitions
/// whose turn has come, and copies queued records into the buffers. `turn` is one partition's
/// allowance in bytes.
fn serve<C: Context>(client: &BaseConsumer<C>, partitions: &mut [Partition<C>]) -> KafkaResult<()> {
    let limit = client.context().shared().share.prefetched();
    let backlogs = partitions.iter().filter(|partition| partition.has_backlog()).count();
    let turn = turns::size(limit, backlogs);

    let mut usage: Vec<_> = partitions.iter_mut().map(|partition| partition.usage(turn)).collect();
    if turns::is_short(limit, turn, &usage) {
        for (partition, usage) in partitions.iter_mut().zip(&mut usage) {
            let dropped = lock(&partition.buffer).truncate(turn);
            if let Some(first) = dropped {
                partition.pause(client, first)?;
                *usage = partition.usage(turn);
            }
        }
    }

    let mut changes = turns::plan(limit, turn, &usage);
    for index in changes.rewind {
        let partition = &mut partitions[index];
        let first = lock(&partition.buffer).clear();
        if let Some(first) = first {
            tracing::debug!(
                partition = partition.grant.partition,
                "rewinding a stuck partition to free its buffer"
            );
            partition.pause(client, first)?;
        }
    }

    for index in changes.resume {
        partitions[index].resume(client)?;
    }

    for partition in partitions {
        if !partition.has_events.swap(false, Ordering::AcqRel) {
            continue;
        }

        if lock(&partition.buffer).is_paused() {
            partition.discard();
        } else {
            let rest_of_turn = turn.saturating_sub(lock(&partition.buffer).bytes);
            let reserved = partition.resumed_at.map_or(0, |_| rest_of_turn);
            let room =
                (reserved + turns::spare(limit, changes.free)).max(rest_of_turn.min(changes.free));
            let added = partition.fill(client, room)?;
            changes.free = changes.free.saturating_sub(added.saturating_sub(reserved));
        }
    }
    Ok(())
}

/// Commits past transaction markers and aborted records at the end of the log, which would count as
/// lag forever.
fn pass_markers<C: Context>(client: &BaseConsumer<C>, partitions: &[Partition<C>]) {
    let shared = client.context().shared();
    let Ok(positions) = client.position() else {
        return;
    };
    if shared.session.is_ended() || shared.watch.is_foreign(client.client()) {
        return;
    }

    for Partition { grant, buffer, .. } in partitions {
        let buffer = lock(buffer);
        if buffer.is_empty()
            && !buffer.is_paused()
            && !shared.status.is_truncated(grant.partition)
            && shared.ownership().next(grant.partition) >= buffer.taken_to
            && let Some(found) = positions.find_partition(&shared.topic, grant.partition)
            && let Offset::Offset(next) = found.offset()
        {
            shared.ownership().pass(*grant, next);
        }
    }
}

impl<C: Context> Partition<C> {
    fn has_backlog(&self) -> bool {
        let buffer = lock(&self.buffer);
        self.resumed_at.is_some() || buffer.is_paused() || !buffer.is_empty()
    }

    fn usage(&mut self, turn: usize) -> Usage {
        self.resumed_at.take_if(|at| at.elapsed() > RESERVATION);
        let buffer = lock(&self.buffer);
        let is_unused = buffer.used_at.is_some_and(|at| at.elapsed() > STUCK_AFTER);
        Usage {
            bytes: buffer.bytes.max(self.resumed_at.map_or(0, |_| turn)),
            is_paused: buffer.is_paused(),
            is_stuck: is_unused && buffer.bytes > 0 && buffer.out_of_range.is_none(),
            starving_since: buffer.starving_since,
        }
    }

    /// Copies records until `room` is used up, and returns their bytes. The last one may exceed it.
    fn fill(&mut self, client: &BaseConsumer<C>, room: usize) -> KafkaResult<usize> {
        let shared = client.context().shared();
        let number = self.grant.partition;

        let mut records = Vec::new();
        let mut bytes = 0;
        let mut dropped = None;
        let mut error = self.deferred_error.take();
        while records.len() < CHUNK && dropped.is_none() && error.is_none() {
            match self.queue.poll(Duration::ZERO) {
                Some(Ok(message)) if bytes >= room => dropped = Some(Position::of(&message)),
                Some(Ok(message)) => {
                    let record = copy(&message, &shared.origin);
                    bytes += record.memory();
                    records.push((record, Position::of(&message)));
                }
                Some(Err(found)) => error = Some(found),
                None => break,
            }
        }

        if let Some(position) = dropped {
            self.pause(client, position)?;
        } else if records.len() == CHUNK || error.is_some() {
            self.has_events.store(true, Ordering::Release);
            shared.prefetcher.wake();
        }

        let is_out_of_range = error
            .take_if(|error| error.rdkafka_error_code() == Some(Code::AutoOffsetReset))
            .is_some();
        if is_out_of_range {
            shared.watch.confirm_leaders(client.client(), &shared.topic, &[number], Instant::now());
        }

        // Neither the records nor the offset errors of another cluster count.
        // The client is about to be replaced.
        if shared.watch.is_foreign(client.client()) {
            return Ok(0);
        }

        if let Some(error) = error {
            shared.status.fetch_failed(number, error.to_string());
        } else if !records.is_empty() || dropped.is_some() {
            shared.status.fetched(number);
        }

        if is_out_of_range || !records.is_empty() {
            let may_filter = records
                .iter()
                .filter_map(|(record, _)| record.decoded())
                .any(|record| shared.may_filter(record));
            let mut buffer = lock(&self.buffer);
            let ticket = shared.session.request_check(&self.ready, may_filter);
            buffer.out_of_range = buffer.out_of_range.or(is_out_of_range.then_some(ticket));
            for (record, position) in records {
                buffer.push(record, position, ticket, may_filter);
            }
        }
        Ok(bytes)
    }

    /// Pauses the partition until it is resumed at `next`. librdkafka discards its queued records.
    fn pause(&mut self, client: &BaseConsumer<C>, next: Position) -> KafkaResult<()> {
        lock(&self.buffer).pause(next);
        self.resumed_at = None;
        // An idle worker then asks for a turn.
        self.ready.notify_one();
        client.pause(&self.list(client.context().shared()))
    }

    /// Frees the response to a fetch that was in flight at the pause.
    /// The client keeps it until the queue is polled.
    fn discard(&mut self) {
        while self.deferred_error.is_none()
            && let Some(result) = self.queue.poll(Duration::ZERO)
        {
            self.deferred_error = result.err();
        }
    }

    fn resume(&mut self, client: &BaseConsumer<C>) -> KafkaResult<()> {
        let shared = client.context().shared();
        let next = lock(&self.buffer).paused_at;
        let Some(next) = next.filter(|_| !shared.session.is_ended()) else {
            return Ok(());
        };

        client.resume(&self.list(shared))?;
        next.seek(client, &shared.topic, self.grant.partition)?;
        let mut buffer = lock(&self.buffer);
        (buffer.paused_at, buffer.starving_since, self.resumed_at) =
            (None, None, Some(Instant::now()));

        // An error may be left in the queue, and the callback fires only when an empty one fills.
        self.has_events.store(true, Ordering::Release);
        Ok(())
    }

    fn list(&self, shared: &Shared) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        list.add_partition(&shared.topic, self.grant.partition);
        list
    }
}
