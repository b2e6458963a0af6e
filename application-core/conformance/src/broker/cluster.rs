//! The partitions, and the wire to them.

use crate::suite::Arrived;
use crate::time::Time;
use application_core::relay::ports::OutboxEvent;
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// What is wrong now. A test changes it at any time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Faults {
    /// Nothing arrives anywhere.
    pub away: bool,
    /// Lanes whose partition has no leader.
    pub leaderless: BTreeSet<i32>,
    /// Lanes whose topic was changed so that it refuses everything.
    pub changed: BTreeSet<i32>,
    /// One request in so many is lost, and as many answers are; 0 for none.
    pub lost_one_in: u64,
    /// One request in so many arrives long after everybody gave it up; 0 for none.
    pub late_one_in: u64,
    /// One shipment in so many finds no room; 0 for none.
    pub full_one_in: u64,
}

/// Why a batch was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NotTaken {
    /// For what one of its records is, or for what the topic became.
    Refused,
    /// The partition cannot take anything now.
    NoLeader,
    /// A batch before it is missing.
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

/// All partitions. Every process has a [`super::FakeBroker`] of its own to it.
pub struct Cluster {
    pub(super) time: Arc<dyn Time>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    faults: Faults,
    draws: u64,
    producers: u64,
    partitions: BTreeMap<i32, Partition>,
    wire: BTreeMap<(MonotonicInstant, u64), RecordBatch>,
    answers: BTreeMap<u64, Result<i64, NotTaken>>,
}

#[derive(Default)]
struct Partition {
    log: Vec<Arrived>,
    /// By producer: the sequence that comes next, and where each batch stands.
    producers: BTreeMap<u64, (u64, BTreeMap<u64, i64>)>,
}

/// An event with this in its document is refused, together with its batch.
pub const UNACCEPTABLE: &str = "unacceptable";

impl Cluster {
    /// Empty partitions; the seed decides what is lost and when things arrive.
    pub fn new(time: Arc<dyn Time>, seed: u64) -> Arc<Self> {
        let state = Mutex::new(State {
            draws: seed,
            ..State::default()
        });
        Arc::new(Self { time, state })
    }

    /// Sets what is wrong from now on.
    pub fn set_faults(&self, faults: Faults) {
        self.state().faults = faults;
    }

    /// What is wrong now.
    pub fn faults(&self) -> Faults {
        self.state().faults.clone()
    }

    /// What a lane's partition holds, by offset.
    pub fn log(&self, lane: i32) -> Vec<Arrived> {
        let mut state = self.state();
        state.partitions.entry(lane).or_default().log.clone()
    }

    /// An identity that no producer had before.
    pub(super) fn new_producer(&self) -> u64 {
        let mut state = self.state();
        state.producers += 1;
        state.producers
    }

    /// A number below `bound`, from the seed.
    pub(super) fn draw(&self, bound: u64) -> u64 {
        self.state().draw(bound)
    }

    /// Whether something that happens one time in `one_in` happens now.
    pub(super) fn happens(&self, one_in: u64) -> bool {
        one_in > 0 && self.draw(one_in) == 0
    }

    /// Puts a batch on the wire; it arrives whatever becomes of the sender.
    pub(super) fn send(&self, batch: RecordBatch, after: Duration) -> u64 {
        let at = self.time.now().plus(after);
        let mut state = self.state();
        state.draws += 1;
        let request = state.draws;
        state.wire.insert((at, request), batch);
        request
    }

    /// What became of a request: nothing when it has not arrived.
    pub(super) fn answer(&self, request: u64) -> Option<Result<i64, NotTaken>> {
        self.state().answers.remove(&request)
    }

    /// The state, after everything that has arrived by now.
    fn state(&self) -> MutexGuard<'_, State> {
        let now = self.time.now();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(first) = state
            .wire
            .first_entry()
            .filter(|first| first.key().0 <= now)
        {
            let ((_, request), batch) = first.remove_entry();
            let answer = state.append(batch);
            state.answers.insert(request, answer);
        }
        state
    }
}

impl State {
    /// SplitMix64: small, and the same everywhere.
    fn draw(&mut self, bound: u64) -> u64 {
        self.draws = self.draws.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.draws;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }

    /// Takes a batch whole, or not at all; returns the offset of its first record.
    fn append(&mut self, batch: RecordBatch) -> Result<i64, NotTaken> {
        if self.faults.away || self.faults.leaderless.contains(&batch.lane) {
            return Err(NotTaken::NoLeader);
        }
        let unacceptable = |event: &OutboxEvent| {
            let marker = UNACCEPTABLE.as_bytes();
            event
                .envelope
                .windows(marker.len())
                .any(|part| part == marker)
        };
        if self.faults.changed.contains(&batch.lane) || batch.records.iter().any(unacceptable) {
            return Err(NotTaken::Refused);
        }
        let partition = self.partitions.entry(batch.lane).or_default();
        // A broker that knows nothing of a producer takes whatever number comes first.
        let producer = partition.producers.entry(batch.producer);
        let (next, batches) = producer.or_insert((batch.first, BTreeMap::new()));
        if batch.first < *next {
            return Ok(batches.get(&batch.first).copied().unwrap_or(-1));
        }
        if batch.first > *next {
            return Err(NotTaken::Gap);
        }
        let offset = i64::try_from(partition.log.len()).unwrap_or(i64::MAX);
        batches.insert(batch.first, offset);
        *next += u64::try_from(batch.records.len()).unwrap_or(0);
        partition
            .log
            .extend(batch.records.into_iter().map(|event| Arrived {
                event_id: event.event_id,
                key: event.key,
                sha256: event.envelope_sha256,
            }));
        Ok(offset)
    }
}
