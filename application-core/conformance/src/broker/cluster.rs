//! The fake Kafka cluster: partitions that deduplicate by producer sequence number, and a network
//! with seeded faults. A partition is identified by the number of its lane.

use crate::suite::Arrived;
use crate::time::Time;
use application_core::relay::ports::OutboxEvent;
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The active faults. A test can change them at any time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Faults {
    /// The cluster is unreachable.
    pub away: bool,
    /// Lanes whose partition has no leader.
    pub leaderless: BTreeSet<i32>,
    /// Lanes whose topic was reconfigured to reject every record.
    pub changed: BTreeSet<i32>,
    /// One in this many requests is lost, and likewise responses. 0 disables it.
    pub lost_one_in: u64,
    /// One in this many requests arrives long after it timed out. 0 disables it.
    pub late_one_in: u64,
    /// One in this many batches finds the producer's queue full. 0 disables it.
    pub full_one_in: u64,
}

/// Why a partition rejected a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    /// A record is invalid, or the topic was reconfigured.
    Refused,
    /// The partition has no leader.
    NoLeader,
    /// An earlier batch is missing.
    Gap,
}

/// A batch on its way to a partition.
#[derive(Debug, Clone)]
pub(super) struct RecordBatch {
    pub(super) lane: i32,
    pub(super) producer: u64,
    /// The sequence of the first record within its producer and partition.
    pub(super) first: u64,
    pub(super) records: Vec<OutboxEvent>,
}

/// All partitions. Each process connects through its own [`super::FakeBroker`].
pub struct Cluster {
    pub(super) time: Arc<dyn Time>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    faults: Faults,
    /// The state of the random number generator. Request ids are taken from it too.
    random_state: u64,
    last_producer_id: u64,
    partitions: BTreeMap<i32, Partition>,
    /// The requests in transit, by (arrival time, request id).
    in_transit: BTreeMap<(MonotonicInstant, u64), RecordBatch>,
    /// By request id: the offset of the batch's first record, or its rejection.
    answers: BTreeMap<u64, Result<i64, Rejection>>,
}

#[derive(Default)]
struct Partition {
    log: Vec<Arrived>,
    /// By producer id.
    producers: BTreeMap<u64, ProducerHistory>,
}

/// What a partition remembers of a producer, in order to detect duplicates and gaps.
struct ProducerHistory {
    next_sequence: u64,
    /// The offset of each batch, by the sequence number of its first record.
    batch_offsets: BTreeMap<u64, i64>,
}

/// Acknowledges a duplicate whose original offset is not known.
const UNKNOWN_OFFSET: i64 = -1;

/// An event whose envelope contains this text is rejected, along with its batch.
pub const UNACCEPTABLE: &str = "unacceptable";

impl Cluster {
    /// Creates empty partitions. The seed determines losses and latencies.
    pub fn new(time: Arc<dyn Time>, seed: u64) -> Arc<Self> {
        let state = Mutex::new(State { random_state: seed, ..State::default() });
        Arc::new(Self { time, state })
    }

    /// Replaces the active faults.
    pub fn set_faults(&self, faults: Faults) {
        self.state().faults = faults;
    }

    /// The active faults.
    pub fn faults(&self) -> Faults {
        self.state().faults.clone()
    }

    /// The records in a lane's partition, by offset.
    pub fn log(&self, lane: i32) -> Vec<Arrived> {
        let mut state = self.state();
        state.partitions.entry(lane).or_default().log.clone()
    }

    /// Allocates a new producer id.
    pub(super) fn new_producer(&self) -> u64 {
        let mut state = self.state();
        state.last_producer_id += 1;
        state.last_producer_id
    }

    /// A number below `bound`, from the seed.
    pub(super) fn draw(&self, bound: u64) -> u64 {
        self.state().draw(bound)
    }

    /// Returns `true` with a probability of one in `one_in`.
    pub(super) fn happens(&self, one_in: u64) -> bool {
        one_in > 0 && self.draw(one_in) == 0
    }

    /// Sends a batch, which arrives even if its sender dies. Returns the request's id.
    pub(super) fn send(&self, batch: RecordBatch, after: Duration) -> u64 {
        let at = self.time.now().plus(after);
        let mut state = self.state();
        state.random_state += 1;
        let request = state.random_state;
        state.in_transit.insert((at, request), batch);
        request
    }

    /// Takes a request's result. Returns `None` if the request has not arrived, or its result was
    /// taken before.
    pub(super) fn answer(&self, request: u64) -> Option<Result<i64, Rejection>> {
        self.state().answers.remove(&request)
    }

    /// Processes all requests that have arrived, and returns the state.
    fn state(&self) -> MutexGuard<'_, State> {
        let now = self.time.now();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(first) = state.in_transit.first_entry().filter(|first| first.key().0 <= now)
        {
            let ((_, request), batch) = first.remove_entry();
            let answer = state.append(batch);
            state.answers.insert(request, answer);
        }
        state
    }
}

impl State {
    /// A pseudo-random number below `bound`.
    /// SplitMix64 gives a seed the same sequence on every platform.
    fn draw(&mut self, bound: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }

    /// Appends a batch atomically and returns the offset of its first record.
    fn append(&mut self, batch: RecordBatch) -> Result<i64, Rejection> {
        if self.faults.away || self.faults.leaderless.contains(&batch.lane) {
            return Err(Rejection::NoLeader);
        }

        let unacceptable = |event: &OutboxEvent| {
            let marker = UNACCEPTABLE.as_bytes();
            event.envelope.windows(marker.len()).any(|part| part == marker)
        };
        if self.faults.changed.contains(&batch.lane) || batch.records.iter().any(unacceptable) {
            return Err(Rejection::Refused);
        }

        let partition = self.partitions.entry(batch.lane).or_default();
        // The broker accepts any first sequence number from an unknown producer.
        let producer = partition.producers.entry(batch.producer);
        let history = producer.or_insert(ProducerHistory {
            next_sequence: batch.first,
            batch_offsets: BTreeMap::new(),
        });
        let is_duplicate = batch.first < history.next_sequence;
        if is_duplicate {
            return Ok(history.batch_offsets.get(&batch.first).copied().unwrap_or(UNKNOWN_OFFSET));
        }
        if batch.first > history.next_sequence {
            return Err(Rejection::Gap);
        }

        let offset = i64::try_from(partition.log.len()).unwrap_or(i64::MAX);
        history.batch_offsets.insert(batch.first, offset);
        history.next_sequence += u64::try_from(batch.records.len()).unwrap_or(0);
        partition.log.extend(batch.records.into_iter().map(|event| Arrived {
            event_id: event.event_id,
            key: event.key,
            sha256: event.envelope_sha256,
        }));
        Ok(offset)
    }
}
