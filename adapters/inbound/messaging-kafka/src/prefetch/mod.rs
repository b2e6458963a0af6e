//! Empties the Kafka client's queue into a bounded buffer for each partition, and pauses the
//! partitions that have no room.
//!
//! All partitions share that queue, so the client stops fetching whenever this thread falls behind.
//! Pausing keeps a blocked partition from filling it. Paused partitions take *turns*: each resumes
//! with an allowance of bytes, which `turns` assigns. A partition is also paused while its backlog
//! keeps others waiting, which `rotation` decides.
//!
//! Each partition has a *worker*, which takes the records from its buffer. A paused partition is
//! *starving* while its worker has nothing to do, and the one that has starved longest gets the
//! next turn. All buffers share one memory limit in bytes, `share.prefetched()`.
//!
//! Invariant: one thread reads the queue, and never waits for a handler. A paused partition resumes
//! with a seek to the first record that was dropped, and the client's own position means nothing
//! until then.

mod rotation;
mod turns;

use crate::message::{Origin, copy};
use domain_core::inbox::Grant;
use library_consumer::memory::{Buffer, Position};
use library_consumer::shared::Shared;
use library_consumer::sync::lock;
use library_kafka::{ClientWatch, FetchQueue, Fetched, MessageRef};
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};
use rotation::Rotation;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use turns::Usage;

/// How often idle partitions are checked for trailing transaction markers.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A buffer from which no record was taken for this long may be dropped.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// How long a resumed partition has to fill its turn, before the others may use the rest.
const RESERVATION_TIME: Duration = Duration::from_secs(1);
/// The most records that one round takes from the queue.
const RECORDS_PER_ROUND: usize = 1_000;

/// The context of a group member's client.
pub(crate) trait Context: ConsumerContext {
    fn shared(&self) -> &Shared;
    /// Detects that the client has reached another (*foreign*) cluster.
    fn watch(&self) -> &ClientWatch;
    fn origin(&self) -> &Origin;
}

pub(crate) struct Prefetcher<C: Context> {
    assignment: Mutex<Option<Assignment<C>>>,
    wakeup: Wakeup,
    stopped: AtomicBool,
}

/// Wakes the prefetcher's thread, once that runs.
#[derive(Clone, Default)]
struct Wakeup(Arc<OnceLock<Thread>>);

impl Wakeup {
    fn wake(&self) {
        if let Some(thread) = self.0.get() {
            thread.unpark();
        }
    }
}

/// Exists only while it has a partition, because its queue keeps the client alive.
struct Assignment<C: Context> {
    queue: FetchQueue<C>,
    partitions: Vec<Partition>,
    rotation: Rotation,
}

struct Partition {
    /// Identifies the partition, and this assignment of it.
    grant: Grant,
    buffer: Arc<Mutex<Buffer>>,
    /// Wakes the partition's worker, which takes the records from `buffer`.
    ready: Arc<Notify>,
    /// The client fetches no earlier offset. This stands in for its position, which is unknown from
    /// an assignment or a seek until the next record.
    first_offset: i64,
    /// The last record that was buffered since then.
    last_buffered: Option<Position>,
    /// When the partition's turn began.
    /// Its allowance stays reserved until it pauses or `RESERVATION_TIME` has passed.
    resumed_at: Option<Instant>,
    /// Fetch errors that are not reported yet, because they arrived during a pause.
    errors: Vec<Code>,
}

/// Stops the prefetcher when it is dropped.
pub(crate) struct Stop<'a, C: Context>(&'a Prefetcher<C>);

impl<C: Context> Drop for Stop<'_, C> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl<C: Context> Prefetcher<C> {
    pub(crate) fn new(shared: &Shared) -> Self {
        let wakeup = Wakeup::default();
        let for_workers = wakeup.clone();
        shared.prefetcher.set(move || for_workers.wake());

        Self { assignment: Mutex::default(), wakeup, stopped: AtomicBool::new(false) }
    }

    /// Starts to fill a buffer for a partition that is assigned at `first`.
    /// `ready` is notified when its records may be used.
    pub(crate) fn add(
        &self,
        client: &Arc<BaseConsumer<C>>,
        grant: Grant,
        first: Offset,
        ready: &Arc<Notify>,
    ) -> Arc<Mutex<Buffer>> {
        let mut assignment = lock(&self.assignment);
        let Assignment { queue, partitions, .. } = assignment.get_or_insert_with(|| {
            let wakeup = self.wakeup.clone();
            let queue = FetchQueue::new(Arc::clone(client), move || wakeup.wake());
            Assignment { queue, partitions: Vec::new(), rotation: Rotation::default() }
        });

        let shared = client.context().shared();
        if !queue.add(&shared.topic, grant.partition) {
            tracing::info!(
                partition = grant.partition,
                "cannot fetch from a partition; resuming from the saved offsets"
            );
            shared.session.end();
        }

        let buffer = Arc::default();
        partitions.push(Partition {
            grant,
            buffer: Arc::clone(&buffer),
            ready: Arc::clone(ready),
            first_offset: match first {
                Offset::Offset(offset) => offset,
                Offset::End => i64::MAX,
                _ => 0,
            },
            last_buffered: None,
            resumed_at: None,
            errors: Vec::new(),
        });
        buffer
    }

    pub(crate) fn remove(&self, client: &BaseConsumer<C>, number: i32) {
        let shared = client.context().shared();
        let mut assignment = lock(&self.assignment);
        let Some(Assignment { queue, partitions, .. }) = &mut *assignment else {
            return;
        };

        queue.remove(number);
        for partition in partitions.extract_if(.., |partition| partition.grant.partition == number)
        {
            // Resume the partition first, or it would still be paused when it is assigned again.
            if lock(&partition.buffer).is_paused()
                && !shared.session.is_ended()
                && client.resume(&partition.list(shared)).is_err()
            {
                shared.session.end();
            }
        }

        if partitions.is_empty() {
            *assignment = None;
        }
    }

    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        self.wakeup.wake();
    }

    pub(crate) fn stop_on_drop(&self) -> Stop<'_, C> {
        Stop(self)
    }

    /// Blocks until it is stopped, or ends the session.
    pub(crate) fn run(&self, client: &BaseConsumer<C>) {
        let shared = client.context().shared();
        let mut swept_at = Instant::now();
        self.wakeup.0.get_or_init(std::thread::current);

        while !self.stopped.load(Ordering::Acquire) {
            let is_sweep_due = swept_at.elapsed() >= SWEEP_INTERVAL;
            if is_sweep_due {
                swept_at = Instant::now();
            }

            if let Some(assignment) = &mut *lock(&self.assignment) {
                if is_sweep_due {
                    pass_markers(client, &assignment.partitions);
                }

                // A failed round may have dropped records, so no later record must be buffered.
                if let Err(error) = run_round(client, assignment, &self.wakeup) {
                    if !shared.session.is_ended() {
                        tracing::info!(%error, "cannot pause or rewind a partition; resuming from the saved offsets");
                    }
                    return shared.session.end();
                }
            }
            std::thread::park_timeout(SWEEP_INTERVAL.saturating_sub(swept_at.elapsed()));
        }
    }
}

/// Runs one round: trims the buffers if memory is short, empties stuck ones, resumes the partitions
/// whose turn has come, and copies queued records into the buffers.
fn run_round<C: Context>(
    client: &BaseConsumer<C>,
    assignment: &mut Assignment<C>,
    wakeup: &Wakeup,
) -> KafkaResult<()> {
    let Assignment { partitions, rotation, .. } = assignment;
    let memory_limit = client.context().shared().share.prefetched();
    let backlogs = partitions.iter().filter(|partition| partition.has_backlog()).count();
    // This is each partition's allowance in bytes for this round.
    let turn = turns::size(memory_limit, backlogs);

    // If an idle worker has no room for its turn, cut each buffer back to one turn.
    let mut usage: Vec<_> =
        partitions.iter_mut().map(|partition| partition.usage(turn, rotation)).collect();
    if turns::is_short(memory_limit, turn, &usage) {
        for (partition, usage) in partitions.iter_mut().zip(&mut usage) {
            let dropped = lock(&partition.buffer).truncate(turn);
            if let Some(first) = dropped {
                partition.pause(client, first)?;
                *usage = partition.usage(turn, rotation);
            }
        }
    }

    let changes = turns::plan(memory_limit, turn, &usage);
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
        rotation.resumed(partitions[index].grant.partition, Instant::now());
    }

    let is_emptied = distribute(client, assignment, turn, changes.free)? < RECORDS_PER_ROUND;
    if is_emptied {
        rotate(client, assignment)?;
    }

    // Run another round at once if a yielding partition may resume, or if records remain.
    let may_resume = assignment.rotation.end_wait(Instant::now());
    if may_resume || !is_emptied {
        wakeup.wake();
    }
    Ok(())
}

/// Pauses the partitions that keep others out of the responses. The queue must have been emptied,
/// so that each partition's position is that of its next fetch.
fn rotate<C: Context>(client: &BaseConsumer<C>, assignment: &mut Assignment<C>) -> KafkaResult<()> {
    let shared = client.context().shared();
    let Assignment { queue, partitions, rotation } = assignment;
    if !rotation.is_check_due(shared.share.fetch_bytes()) {
        return Ok(());
    }
    let Ok(positions) = client.position() else {
        return Ok(());
    };

    // The running partitions that have records left to fetch, by their leader broker.
    let mut behind = BTreeMap::<_, Vec<_>>::new();
    for partition in partitions.iter().filter(|partition| !lock(&partition.buffer).is_paused()) {
        let number = partition.grant.partition;
        let Some(log) = queue.watermarks(&shared.topic, number) else {
            continue;
        };

        let next = position_in(&positions, shared, number)
            .unwrap_or(partition.first_offset.max(log.start));
        let is_blocked = shared.status.open_transaction(number).is_some_and(|first| first <= next);
        if next < log.end && !is_blocked {
            behind
                .entry(client.context().watch().leader(&shared.topic, number))
                .or_default()
                .push(number);
        }
    }

    let yielding = rotation.check(behind.values(), Instant::now());
    for partition in partitions {
        if yielding.contains(&partition.grant.partition)
            && let Some(last) = partition.last_buffered
        {
            partition.pause(client, Position { offset: last.offset + 1, ..last })?;
        }
    }
    Ok(())
}

/// The offset after the last record or transaction marker that was taken from the queue.
fn position_in(positions: &TopicPartitionList, shared: &Shared, partition: i32) -> Option<i64> {
    match positions.find_partition(&shared.topic, partition)?.offset() {
        Offset::Offset(next) => Some(next),
        _ => None,
    }
}

/// Copies queued records into their partitions' buffers, and drops those of paused partitions.
/// `turn` is a partition's allowance in bytes, and `free` is the part of the memory limit that is
/// neither used nor reserved. Returns the number of records and errors that it took from the queue.
fn distribute<C: Context>(
    client: &BaseConsumer<C>,
    assignment: &mut Assignment<C>,
    turn: usize,
    mut free: usize,
) -> KafkaResult<usize> {
    let shared = client.context().shared();
    let Assignment { queue, partitions, rotation } = assignment;
    let memory_limit = shared.share.prefetched();

    let fetched: Vec<_> = std::iter::from_fn(|| queue.poll()).take(RECORDS_PER_ROUND).collect();
    for run in fetched.chunk_by(are_records_of_one_partition) {
        let number = run[0].partition();
        let Some(partition) =
            partitions.iter_mut().find(|partition| partition.grant.partition == number)
        else {
            // The partition has been revoked.
            continue;
        };

        if let Err(code) = run[0].message() {
            partition.errors.push(code);
            partition.report_errors(client);
        } else if !lock(&partition.buffer).is_paused() {
            let rest_of_turn = turn.saturating_sub(lock(&partition.buffer).bytes);
            let reserved = if partition.resumed_at.is_some() { rest_of_turn } else { 0 };
            // The spare memory is `free` minus room for the largest possible turn, which is kept
            // for other partitions. A partition may take its reservation and the spare memory. To
            // complete its own turn, it may use all of `free`.
            let room = (reserved + turns::spare(memory_limit, free)).max(rest_of_turn.min(free));
            let added = partition.fill(client, run.iter().flat_map(Fetched::message), room)?;
            free = free.saturating_sub(added.saturating_sub(reserved));
            rotation.fetched(number, added, Instant::now());
        }
    }
    Ok(fetched.len())
}

fn position_of(message: MessageRef<'_>) -> Position {
    let position = message.position();
    Position { offset: position.offset(), leader_epoch: position.leader_epoch() }
}

fn are_records_of_one_partition(first: &Fetched<'_>, second: &Fetched<'_>) -> bool {
    first.partition() == second.partition() && first.message().is_ok() && second.message().is_ok()
}

/// Commits past transaction markers and aborted records at the end of the log, which would count as
/// lag forever.
fn pass_markers<C: Context>(client: &BaseConsumer<C>, partitions: &[Partition]) {
    let shared = client.context().shared();
    let Ok(positions) = client.position() else {
        return;
    };
    if shared.session.is_ended() || client.context().watch().is_foreign(client.client()) {
        return;
    }

    for Partition { grant, buffer, .. } in partitions {
        // The client's position is past the markers. `pass` marks all offsets before it as
        // finished, for the next commit. That skips no record only if all of these hold:
        // - The buffer is empty, so the worker has taken every buffered record.
        // - The partition is not paused, because a pause drops records to fetch them again.
        // - The partition is not truncated, which means that the log no longer contains its next
        //   offset. Only an operator may accept that loss.
        // - The worker has finished all that it took. `ownership().next` is the offset after the
        //   last finished record, and `taken_to` the offset after the last taken one. Each is
        //   `None`, which sorts lowest, until there is such a record.
        let buffer = lock(buffer);
        if buffer.is_empty()
            && !buffer.is_paused()
            && !shared.status.is_truncated(grant.partition)
            && shared.ownership().next(grant.partition) >= buffer.taken_to
            && let Some(next) = position_in(&positions, shared, grant.partition)
        {
            shared.ownership().pass(*grant, next);
        }
    }
}

impl Partition {
    fn has_backlog(&self) -> bool {
        let buffer = lock(&self.buffer);
        self.resumed_at.is_some() || buffer.is_paused() || !buffer.is_empty()
    }

    /// Ends an expired reservation, and returns the partition's use of memory. A partition that
    /// yields to others asks for no turn.
    fn usage(&mut self, turn: usize, rotation: &Rotation) -> Usage {
        let may_resume = !rotation.is_yielding(self.grant.partition);
        self.resumed_at.take_if(|at| at.elapsed() > RESERVATION_TIME);
        let buffer = lock(&self.buffer);
        let is_unused = buffer.used_at.is_some_and(|at| at.elapsed() > STUCK_AFTER);
        let reserved = if self.resumed_at.is_some() { turn } else { 0 };
        Usage {
            bytes: buffer.bytes.max(reserved),
            is_paused: buffer.is_paused() && may_resume,
            is_stuck: is_unused && buffer.bytes > 0 && buffer.out_of_range.is_none(),
            // The worker sets this time when it runs out of records during a pause.
            starving_since: buffer.starving_since.filter(|_| may_resume),
        }
    }

    /// Copies records until `room` is used up, and returns their bytes. The last one may exceed it.
    fn fill<'m, C: Context>(
        &mut self,
        client: &BaseConsumer<C>,
        mut messages: impl Iterator<Item = MessageRef<'m>>,
        room: usize,
    ) -> KafkaResult<usize> {
        let shared = client.context().shared();

        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < room
            && let Some(message) = messages.next()
        {
            let record = copy(message, client.context().origin());
            bytes += record.memory();
            records.push((record, position_of(message)));
        }

        if let Some(dropped) = messages.next() {
            self.pause(client, position_of(dropped))?;
        }

        // The records of another cluster do not count. The client is about to be replaced.
        if client.context().watch().is_foreign(client.client()) {
            return Ok(0);
        }

        shared.status.fetched(self.grant.partition);
        if !records.is_empty() {
            // A record may be filtered out if its header names no contract (event type) that this
            // group member accepts. Another member might accept it, so the check below must then
            // also read the other members' contracts.
            let may_filter = records
                .iter()
                .filter_map(|(record, _)| record.decoded())
                .any(|record| shared.may_filter(record));
            let mut buffer = lock(&self.buffer);
            // The worker may use these records only after the topic's identity has been checked
            // again. The ticket names that check.
            let ticket = shared.session.request_check(&self.ready, may_filter);
            for (record, position) in records {
                buffer.push(record, position, ticket, may_filter);
                self.last_buffered = Some(position);
            }
        }
        Ok(bytes)
    }

    /// Reports the fetch errors, unless the partition is paused.
    fn report_errors<C: Context>(&mut self, client: &BaseConsumer<C>) {
        let shared = client.context().shared();
        let number = self.grant.partition;
        if lock(&self.buffer).is_paused() {
            return;
        }

        for code in std::mem::take(&mut self.errors) {
            let is_out_of_range = code == Code::AutoOffsetReset;
            if is_out_of_range {
                client.context().watch().confirm_leaders(
                    client.client(),
                    &shared.topic,
                    &[number],
                    Instant::now(),
                );
            }

            // The errors of another cluster do not count.
            if client.context().watch().is_foreign(client.client()) {
                return;
            }

            if is_out_of_range {
                let mut buffer = lock(&self.buffer);
                // An error has no record to filter out, so only the topic's identity is checked.
                let may_filter = false;
                let ticket = shared.session.request_check(&self.ready, may_filter);
                buffer.out_of_range.get_or_insert(ticket);
            } else {
                shared
                    .status
                    .fetch_failed(number, KafkaError::MessageConsumption(code).to_string());
            }
        }
    }

    /// Pauses the partition until it is resumed at `next`. librdkafka discards its queued records.
    fn pause<C: Context>(&mut self, client: &BaseConsumer<C>, next: Position) -> KafkaResult<()> {
        lock(&self.buffer).pause(next);
        self.resumed_at = None;
        // An idle worker then asks for a turn.
        self.ready.notify_one();
        client.pause(&self.list(client.context().shared()))
    }

    fn resume<C: Context>(&mut self, client: &BaseConsumer<C>) -> KafkaResult<()> {
        let shared = client.context().shared();
        let next = lock(&self.buffer).paused_at;
        let Some(next) = next.filter(|_| !shared.session.is_ended()) else {
            return Ok(());
        };

        client.resume(&self.list(shared))?;
        let position = library_kafka::Position::new(next.offset, next.leader_epoch);
        position.seek(client, &shared.topic, self.grant.partition)?;
        self.first_offset = next.offset;
        self.last_buffered = None;

        let mut buffer = lock(&self.buffer);
        buffer.paused_at = None;
        buffer.starving_since = None;
        self.resumed_at = Some(Instant::now());
        drop(buffer);

        self.report_errors(client);
        Ok(())
    }

    fn list(&self, shared: &Shared) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        list.add_partition(&shared.topic, self.grant.partition);
        list
    }
}
