//! The fake broker's client: producers that send each lane's batches in order, and retry until
//! acknowledged or timed out.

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
    dedicated: BTreeMap<i32, Arc<Producer>>,
    last: BTreeMap<i32, ([u8; 16], SharedResult)>,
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
    next: BTreeMap<i32, u64>,
    /// Lanes with an acknowledged record.
    known: BTreeSet<i32>,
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
        let previous = producers.last.remove(&batch.lane.number);
        let previous = match batch.follows.filter(|_| self.bug.is_none()) {
            None => None,
            Some(follows) => match previous {
                Some((batch_id, ended)) if batch_id == follows => Some(ended),
                _ => {
                    return futures_util::future::ready(PublishResult::nothing(
                        BatchOutcome::Short,
                    ))
                    .boxed();
                }
            },
        };

        let (lane, batch_id) = (batch.lane.number, batch.batch_id);
        let cluster = Arc::clone(&self.cluster);

        // The producers own this future, so a strong reference would be a cycle.
        let all = Arc::downgrade(&self.producers);

        let sent = async move {
            if let Some(previous) = previous
                && previous.await.end != BatchOutcome::Complete
            {
                let latency = Duration::from_micros(cluster.draw(MAX_LATENCY_MICROS));
                cluster.time.sleep(latency).await;
                return PublishResult::nothing(BatchOutcome::Short);
            }

            if cluster.happens(cluster.faults().full_one_in) {
                return PublishResult::nothing(BatchOutcome::Short);
            }

            let producer = match all.upgrade() {
                Some(all) => lock(&all).producer(&cluster, &batch),
                None => return PublishResult::nothing(BatchOutcome::Short),
            };
            producer.send(&cluster, batch).await
        };
        let sent = sent.boxed().shared();

        producers.last.insert(lane, (batch_id, sent.clone()));
        sent.boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        let faults = self.cluster.faults();
        // A client detects an outage only after a delay.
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
        let first = !lock(&self.state).known.contains(&lane);
        if first {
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

            let size = 1 + usize::try_from(cluster.draw(40)).unwrap_or(0);
            let (chunk, rest) = remaining.split_at(size.min(remaining.len()));
            match self.send_batch(cluster, lane, chunk, deadline).await {
                Ok(offset) => {
                    let known = |index| if offset < 0 { -1 } else { offset + index };
                    offsets.extend((0..).take(chunk.len()).map(known));
                    lock(&self.state).known.insert(lane);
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

    /// Sends one batch until it is answered, its deadline passes or the generation ends.
    async fn send_batch(
        &self,
        cluster: &Cluster,
        lane: i32,
        records: &[OutboxEvent],
        deadline: MonotonicInstant,
    ) -> Result<i64, BatchOutcome> {
        let first = lock(&self.state).next.get(&lane).copied().unwrap_or(0);
        let chunk = RecordBatch { lane, producer: self.number, first, records: records.to_vec() };

        loop {
            if lock(&self.state).ended {
                return Err(failed(FailureClass::ClientClosed, "the producer ended", false));
            }
            if cluster.time.now() >= deadline {
                let lane_only = !cluster.faults().away;
                return Err(failed(FailureClass::DeadlineExceeded, "no answer in time", lane_only));
            }

            match request(cluster, &chunk).await {
                Some(Ok(offset)) => {
                    let next = first + u64::try_from(records.len()).unwrap_or(0);
                    lock(&self.state).next.insert(lane, next);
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
async fn request(cluster: &Cluster, chunk: &RecordBatch) -> Option<Result<i64, Rejection>> {
    let faults = cluster.faults();
    let latency = Duration::from_micros(cluster.draw(MAX_LATENCY_MICROS));
    if faults.away || cluster.happens(faults.lost_one_in) {
        cluster.time.sleep(REQUEST_TIMEOUT).await;
        return None;
    }

    let latency =
        if cluster.happens(faults.late_one_in) { DEADLINE + latency * 100 } else { latency };
    let request = cluster.send(chunk.clone(), latency);
    cluster.time.sleep((latency * 2).min(REQUEST_TIMEOUT)).await;

    let answer = cluster.answer(request);
    if cluster.happens(faults.lost_one_in) {
        cluster.time.sleep(REQUEST_TIMEOUT).await;
        return None;
    }
    answer
}

fn unavailable() -> Failure {
    let class = FailureClass::BrokerUnavailable;
    Failure::new(Certainty::NotAccepted, class, "no broker answers")
}

fn failed(class: FailureClass, reason: &str, lane_only: bool) -> BatchOutcome {
    BatchOutcome::Failed(SendFailure {
        failure: Failure::new(Certainty::Indeterminate, class, reason),
        lane_only,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
