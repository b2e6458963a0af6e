//! The fake broker's client: producers that send each lane's batches in order, and retry until
//! acknowledged or timed out.
//!
//! A producer splits each of the relay's batches into chunks of random size, one per request.
//! Every random choice comes from `Cluster::draw`, which returns a seeded number below its bound.

use super::cluster::{Cluster, RecordBatch, Rejection};
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, BatchOutcome, OutboxEvent, PublishResult, RelayBroker, SendFailure, TopicCheck,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::instant::MonotonicInstant;
use domain_core::lane::Lane;
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The delivery timeout of a batch.
const DEADLINE: Duration = Duration::from_millis(1_000);
/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// The wait before a batch is sent again.
const BACKOFF: Duration = Duration::from_millis(50);
/// The maximum network latency of a request, in microseconds.
const MAX_LATENCY_MICROS: u64 = 10_000;
/// A late request arrives after `DEADLINE` plus this many times its normal latency.
const LATE_LATENCY_FACTOR: u32 = 100;
const MAX_RECORDS_PER_REQUEST: u64 = 40;
/// The offset of a record that was acknowledged without one.
const UNKNOWN_OFFSET: i64 = -1;

/// One process's client of the fake cluster.
pub struct FakeBroker {
    cluster: Arc<Cluster>,
    bug: Option<BrokerBug>,
    producers: Arc<Mutex<Producers>>,
}

/// An injected bug, which the simulation must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerBug {
    /// Sends a batch although its predecessor was incomplete.
    IgnoresFollows,
}

/// The producers, and each lane's last batch.
#[derive(Default)]
struct Producers {
    /// The producer that lanes share.
    shared: Option<Arc<Producer>>,
    /// By lane: the producer for batches that the relay isolates from other lanes (`Batch::alone`).
    dedicated: BTreeMap<i32, Arc<Producer>>,
    /// By lane.
    last_batches: BTreeMap<i32, LastBatch>,
}

struct LastBatch {
    id: [u8; 16],
    result: SharedResult,
}

type SharedResult = Shared<BoxFuture<'static, PublishResult>>;

/// An idempotent producer. After one failed send it is closed for all lanes, and a new one
/// (generation) replaces it.
struct Producer {
    number: u64,
    name: Arc<str>,
    state: Mutex<Generation>,
}

#[derive(Default)]
struct Generation {
    ended: bool,
    /// By lane: the sequence of the next record.
    next_sequence: BTreeMap<i32, u64>,
    /// Lanes with an acknowledged record.
    acknowledged_lanes: BTreeSet<i32>,
}

impl FakeBroker {
    /// A client without a producer yet.
    pub fn new(cluster: Arc<Cluster>, bug: Option<BrokerBug>) -> Self {
        Self { cluster, bug, producers: Arc::default() }
    }
}

#[async_trait::async_trait]
impl RelayBroker for FakeBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let mut producers = lock(&self.producers);
        let last_batch = producers.last_batches.remove(&batch.lane.number);

        // A batch that follows another is sent only after that one is acknowledged completely.
        let follows = match self.bug {
            Some(BrokerBug::IgnoresFollows) => None,
            None => batch.follows,
        };
        let previous = match (follows, last_batch) {
            (None, _) => None,
            (Some(follows), Some(last)) if last.id == follows => Some(last.result),
            (Some(_), _) => return futures_util::future::ready(not_sent()).boxed(),
        };

        let (lane, batch_id) = (batch.lane.number, batch.batch_id);
        let cluster = Arc::clone(&self.cluster);

        // The producers own this future, so a strong reference would be a cycle.
        let weak_producers = Arc::downgrade(&self.producers);

        let sent = async move {
            if let Some(previous) = previous
                && previous.await.end != BatchOutcome::Complete
            {
                let latency = Duration::from_micros(cluster.draw(MAX_LATENCY_MICROS));
                cluster.time.sleep(latency).await;
                return not_sent();
            }

            let is_queue_full = cluster.happens(cluster.faults().full_one_in);
            if is_queue_full {
                return not_sent();
            }

            let producer = match weak_producers.upgrade() {
                Some(producers) => lock(&producers).producer(&cluster, &batch),
                None => return not_sent(),
            };
            producer.send(&cluster, batch).await
        };
        let sent = sent.boxed().shared();

        producers.last_batches.insert(lane, LastBatch { id: batch_id, result: sent.clone() });
        sent.boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        let faults = self.cluster.faults();
        // A real client detects an outage (`away`) only after a delay, so half of the calls miss
        // it.
        if faults.away && self.cluster.draw(2) == 0 {
            return Err(unavailable());
        }
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        self.reachable()
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        let latency = Duration::from_micros(self.cluster.draw(MAX_LATENCY_MICROS));
        self.cluster.time.sleep(latency).await;
        let faults = self.cluster.faults();

        if faults.away {
            TopicCheck::Changed(unavailable())
        } else if faults.changed.contains(&lane.number) {
            let reason = "the topic's limit is below its binding's";
            let class = FailureClass::DestinationChanged;
            TopicCheck::Changed(Failure::new(Certainty::NotAccepted, class, reason))
        } else {
            TopicCheck::AsBound
        }
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

impl Producers {
    /// The producer of a batch; a new generation when the last one has ended.
    fn producer(&mut self, cluster: &Cluster, batch: &Batch) -> Arc<Producer> {
        let lane = batch.lane.number;
        let current = if batch.alone { self.dedicated.get(&lane) } else { self.shared.as_ref() };
        if let Some(producer) = current.filter(|producer| !lock(&producer.state).ended) {
            return Arc::clone(producer);
        }

        let number = cluster.new_producer();
        let producer = Arc::new(Producer {
            number,
            name: format!("producer-{number}").into(),
            state: Mutex::default(),
        });

        if batch.alone {
            drop(self.dedicated.insert(lane, Arc::clone(&producer)));
        } else {
            self.shared = Some(Arc::clone(&producer));
        }
        producer
    }
}

impl Producer {
    async fn send(&self, cluster: &Cluster, batch: Batch) -> PublishResult {
        let lane = batch.lane.number;
        let since = cluster.time.now();
        let deadline = since.plus(DEADLINE);
        let mut offsets = Vec::with_capacity(batch.events.len());
        let mut remaining = batch.events.as_slice();

        // Send a producer's first record alone, because the broker learns its sequence numbers from
        // it.
        let is_first_send = !lock(&self.state).acknowledged_lanes.contains(&lane);
        if is_first_send {
            remaining = &remaining[..1.min(remaining.len())];
        }

        let end = loop {
            if remaining.is_empty() {
                break if offsets.len() < batch.events.len() {
                    BatchOutcome::Short
                } else {
                    BatchOutcome::Complete
                };
            }

            let size = 1 + usize::try_from(cluster.draw(MAX_RECORDS_PER_REQUEST)).unwrap_or(0);
            let (chunk, rest) = remaining.split_at(size.min(remaining.len()));
            match self.send_chunk(cluster, lane, chunk, deadline).await {
                Ok(base_offset) => {
                    let offset_of =
                        |index| if base_offset < 0 { UNKNOWN_OFFSET } else { base_offset + index };
                    offsets.extend((0..).take(chunk.len()).map(offset_of));
                    lock(&self.state).acknowledged_lanes.insert(lane);
                    remaining = rest;
                }
                Err(end) => {
                    lock(&self.state).ended = true;
                    break end;
                }
            }
        };

        PublishResult {
            offsets,
            end,
            producer: Arc::clone(&self.name),
            send: Duration::ZERO,
            took: since.until(cluster.time.now()),
        }
    }

    /// Sends one chunk until it is answered, its deadline passes or the generation ends.
    /// Returns the offset of its first record.
    async fn send_chunk(
        &self,
        cluster: &Cluster,
        lane: i32,
        records: &[OutboxEvent],
        deadline: MonotonicInstant,
    ) -> Result<i64, BatchOutcome> {
        let first = lock(&self.state).next_sequence.get(&lane).copied().unwrap_or(0);
        let chunk = RecordBatch { lane, producer: self.number, first, records: records.to_vec() };

        loop {
            if lock(&self.state).ended {
                let lane_only = false;
                return Err(failed(FailureClass::ClientClosed, "the producer ended", lane_only));
            }
            if cluster.time.now() >= deadline {
                let lane_only = !cluster.faults().away;
                return Err(failed(FailureClass::DeadlineExceeded, "no answer in time", lane_only));
            }

            match request(cluster, &chunk).await {
                Some(Ok(offset)) => {
                    let next = first + u64::try_from(records.len()).unwrap_or(0);
                    lock(&self.state).next_sequence.insert(lane, next);
                    return Ok(offset);
                }
                Some(Err(Rejection::Refused)) => {
                    let (certainty, class) = (Certainty::NotAccepted, FailureClass::RecordRefused);
                    let failure = Failure::new(certainty, class, "the broker refuses the batch");
                    return Err(BatchOutcome::Refused(failure));
                }
                Some(Err(Rejection::NoLeader | Rejection::Gap)) | None => {
                    cluster.time.sleep(BACKOFF).await;
                }
            }
        }
    }
}

/// Sends one request. The request or its response can be lost, and the request can be delayed.
/// Returns `None` if no response arrives in time.
async fn request(cluster: &Cluster, chunk: &RecordBatch) -> Option<Result<i64, Rejection>> {
    let faults = cluster.faults();
    let latency = Duration::from_micros(cluster.draw(MAX_LATENCY_MICROS));
    if faults.away || cluster.happens(faults.lost_one_in) {
        cluster.time.sleep(REQUEST_TIMEOUT).await;
        return None;
    }

    let latency = if cluster.happens(faults.late_one_in) {
        DEADLINE + latency * LATE_LATENCY_FACTOR
    } else {
        latency
    };
    let request = cluster.send(chunk.clone(), latency);
    let round_trip = latency * 2;
    cluster.time.sleep(round_trip.min(REQUEST_TIMEOUT)).await;

    let answer = cluster.answer(request);
    if cluster.happens(faults.lost_one_in) {
        cluster.time.sleep(REQUEST_TIMEOUT).await;
        return None;
    }
    answer
}

/// No record was sent, and there was no error. The relay sends a `Short` batch's rest again.
fn not_sent() -> PublishResult {
    PublishResult::nothing(BatchOutcome::Short)
}

fn unavailable() -> Failure {
    let class = FailureClass::BrokerUnavailable;
    Failure::new(Certainty::NotAccepted, class, "no broker answers")
}

/// A send whose records may have been written. `lane_only` means that other lanes are unaffected.
fn failed(class: FailureClass, reason: &str, lane_only: bool) -> BatchOutcome {
    BatchOutcome::Failed(SendFailure {
        failure: Failure::new(Certainty::Indeterminate, class, reason),
        lane_only,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
