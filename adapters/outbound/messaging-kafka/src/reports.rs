//! Collects librdkafka's per-record delivery reports into one outcome per send.
//!
//! A send is a group of records that are enqueued together. The producer registers it with
//! [`Reports::begin`], enqueues the records and calls [`Reports::enqueued`]. The send completes
//! when every enqueued record has a report, or through [`Reports::abandon`] at its deadline.
//!
//! Invariant: an outcome counts only the acknowledged prefix of the records, in whatever order the
//! reports arrive. Callbacks run on the polling thread and only update memory. Reports for an
//! abandoned send are ignored.

use crate::cluster::ClusterStatus;
use crate::usage::ProducerStatistics;
use application_core::wire::WireRecord;
use domain_core::failure::{Certainty, Failure, FailureClass};
use library_kafka::{ClientWatch, Phase, failure, message_status};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka::message::DeliveryResult;
use rdkafka::producer::ProducerContext;
use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka::{Message as _, Statistics};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The result of a send.
#[derive(Debug)]
pub(crate) struct SendOutcome {
    /// The offsets of the acknowledged prefix; -1 where the broker reported none.
    pub(crate) offsets: Vec<i64>,
    /// The error of the earliest failed record, if any.
    pub(crate) record_error: Option<RecordError>,
}

/// Why a record was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordError {
    pub(crate) code: Code,
    pub(crate) failure: Failure,
}

impl RecordError {
    /// Treats a rejected timestamp as an invalid record if one of the unacknowledged `records` set
    /// its own. Any other timestamp is this host's time, and a wrong clock must stall the lane
    /// instead of failing every event.
    pub(crate) fn blame_timestamp<'r>(
        self,
        records: impl IntoIterator<Item = &'r WireRecord>,
    ) -> Self {
        // librdkafka replaces 0 with the current time.
        let has_own = |record: &WireRecord| record.timestamp.is_some_and(|millis| millis != 0);
        if self.code != Code::InvalidTimestamp || !records.into_iter().any(has_own) {
            return self;
        }

        let reason = "InvalidTimestamp: the timestamp in the event's payload is outside the topic's \
                      message.timestamp.before.max.ms or message.timestamp.after.max.ms";
        Self {
            code: Code::InvalidRecord,
            failure: Failure::new(self.failure.certainty, FailureClass::RecordRefused, reason),
        }
    }
}

/// Matches a delivery report to its record: the send's number in the high bits, the record's index
/// in the low bits.
pub(crate) type Tag = usize;

const INDEX_BITS: u32 = 32;

struct SendState {
    lane: Option<i32>,
    /// The number of enqueued records.
    /// `None` until enqueueing ends, although reports can arrive before that.
    enqueued: Option<usize>,
    reported: usize,
    offsets: Vec<Option<i64>>,
    record_error: Option<(usize, RecordError)>,
    outcome: oneshot::Sender<SendOutcome>,
}

/// A lane's state on this producer.
#[derive(Default)]
struct LaneState {
    last_batch: [u8; 16],
    /// Whether the last batch was enqueued in full, and no record of the lane has failed since it
    /// began.
    complete: bool,
    acknowledged: Option<Instant>,
}

#[derive(Default)]
struct Tracker {
    next: u32,
    sends: HashMap<u32, SendState>,
    lanes: HashMap<i32, LaneState>,
    /// The latest authentication, TLS or authorization failure.
    refusal: Option<(Instant, Failure)>,
    statistics: Option<ProducerStatistics>,
}

/// A producer's client context, which receives librdkafka's callbacks.
pub(crate) struct Reports {
    tracker: Mutex<Tracker>,
    cluster: Arc<ClusterStatus>,
    pub(crate) watch: Arc<ClientWatch>,
}

impl Reports {
    /// After this long without a record, a broker may have expired the producer's sequence numbers
    /// for a partition.
    const PRODUCER_STATE_TTL: Duration = Duration::from_hours(1);

    pub(crate) fn new(cluster: Arc<ClusterStatus>, watch: Arc<ClientWatch>) -> Self {
        Self { tracker: Mutex::default(), cluster, watch }
    }

    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many records of a lane's next batch may be sent without risking a gap.
    ///
    /// A broker with no state for this producer accepts any sequence number, so it would store a
    /// second Kafka batch even if the first was lost. The limit is therefore one record until the
    /// lane has a recent acknowledgement. A batch that `follows` another sends nothing unless there
    /// is such an acknowledgement and this producer enqueued that batch in full, without a failure.
    pub(crate) fn send_limit(&self, lane: i32, follows: Option<[u8; 16]>) -> usize {
        let tracker = self.tracker();
        let before = tracker.lanes.get(&lane);
        let has_recent_ack = before
            .and_then(|lane| lane.acknowledged)
            .is_some_and(|at| at.elapsed() < Self::PRODUCER_STATE_TTL);
        let complete = |batch| before.is_some_and(|lane| lane.complete && lane.last_batch == batch);
        match follows {
            Some(batch) if !has_recent_ack || !complete(batch) => 0,
            _ if has_recent_ack => usize::MAX,
            _ => 1,
        }
    }

    /// Registers a send of up to `records` records. `batch` is the lane number and batch id, if the
    /// lane is tracked. Returns the first record's tag, from which the others count up, and a
    /// receiver for the outcome.
    pub(crate) fn begin(
        &self,
        batch: Option<(i32, [u8; 16])>,
        records: usize,
    ) -> (Tag, oneshot::Receiver<SendOutcome>) {
        let (outcome, receiver) = oneshot::channel();
        let mut tracker = self.tracker();
        let lane = batch.map(|(lane, batch)| {
            let state = tracker.lanes.entry(lane).or_default();
            (state.last_batch, state.complete) = (batch, true);
            lane
        });

        let number = tracker.next;
        tracker.next = number.wrapping_add(1);
        let pending = SendState {
            lane,
            enqueued: None,
            reported: 0,
            offsets: vec![None; records],
            record_error: None,
            outcome,
        };
        tracker.sends.insert(number, pending);
        (usize::try_from(number).unwrap_or(0) << INDEX_BITS, receiver)
    }

    /// Marks the end of enqueueing. The client accepted `records` records, which are the whole
    /// batch if `complete`. `refused` is the error of the next record, if that was rejected.
    pub(crate) fn enqueued(
        &self,
        tag: Tag,
        records: usize,
        complete: bool,
        refused: Option<RecordError>,
    ) {
        let mut tracker = self.tracker();
        let (number, _) = split_tag(tag);
        let mut lane = None;
        if let Some(pending) = tracker.sends.get_mut(&number) {
            pending.enqueued = Some(records);
            lane = pending.lane;
            if let Some(record_error) = refused {
                pending.keep_first_error(records, record_error);
            }
        }

        if !complete {
            tracker.fail(lane);
        }
        tracker.finish_if_reported(number);
    }

    /// Ends a send that missed its deadline, and returns the prefix acknowledged so far.
    pub(crate) fn abandon(&self, tag: Tag, since: Instant) -> SendOutcome {
        let code = Code::MessageTimedOut;
        // An authentication, TLS or authorization failure explains the timeout, so report that
        // instead.
        let failure = self.refusal(since).unwrap_or_else(|| {
            let reason = format!(
                "Kafka did not acknowledge the batch within {} seconds; it will be sent again",
                since.elapsed().as_secs()
            );
            Failure::new(Certainty::Indeterminate, FailureClass::DeadlineExceeded, reason)
        });
        let failure = self.cluster.explain(failure);
        let record_error = RecordError { code, failure };

        let mut tracker = self.tracker();
        match tracker.sends.remove(&split_tag(tag).0) {
            Some(mut pending) => {
                let first = pending.offsets.iter().take_while(|offset| offset.is_some());
                pending.keep_first_error(first.count(), record_error);
                tracker.fail(pending.lane);
                pending.outcome()
            }
            None => SendOutcome { offsets: Vec::new(), record_error: Some(record_error) },
        }
    }

    /// Whether any other lane had a record acknowledged after `since`.
    pub(crate) fn other_lane_acknowledged(&self, lane: i32, since: Instant) -> bool {
        let tracker = self.tracker();
        let mut others = tracker.lanes.iter().filter(|(other, _)| **other != lane);
        others.any(|(_, other)| other.acknowledged.is_some_and(|at| at > since))
    }

    /// The latest authentication, TLS or authorization failure at or after `since`.
    pub(crate) fn refusal(&self, since: Instant) -> Option<Failure> {
        let tracker = self.tracker();
        let refusal = tracker.refusal.as_ref().filter(|(at, _)| *at >= since);
        refusal.map(|(_, failure)| failure.clone())
    }

    pub(crate) fn statistics(&self) -> Option<ProducerStatistics> {
        self.tracker().statistics
    }

    fn report(&self, tag: Tag, result: Result<i64, RecordError>) {
        let mut tracker = self.tracker();
        let (number, index) = split_tag(tag);
        let Some(pending) = tracker.sends.get_mut(&number) else {
            return;
        };

        pending.reported += 1;
        match result {
            Ok(offset) => {
                if let Some(slot) = pending.offsets.get_mut(index) {
                    *slot = Some(offset);
                }
            }
            Err(record_error) => {
                let lane = pending.lane;
                pending.keep_first_error(index, record_error);
                tracker.fail(lane);
            }
        }
        tracker.finish_if_reported(number);
    }
}

fn split_tag(tag: Tag) -> (u32, usize) {
    let number = u32::try_from(tag >> INDEX_BITS).unwrap_or(0);
    (number, tag & ((1 << INDEX_BITS) - 1))
}

impl SendState {
    /// Keeps the error with the lowest record index, since later records fail as a consequence of
    /// it.
    fn keep_first_error(&mut self, index: usize, record_error: RecordError) {
        if self.record_error.as_ref().is_none_or(|(first, _)| index < *first) {
            self.record_error = Some((index, record_error));
        }
    }

    fn outcome(&mut self) -> SendOutcome {
        let offsets = std::mem::take(&mut self.offsets);
        SendOutcome {
            offsets: offsets.into_iter().map_while(|offset| offset).collect(),
            record_error: self.record_error.take().map(|(_, record_error)| record_error),
        }
    }
}

impl Tracker {
    fn fail(&mut self, lane: Option<i32>) {
        if let Some(lane) = lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            lane.complete = false;
        }
    }

    fn finish_if_reported(&mut self, number: u32) {
        let pending = self.sends.get(&number);
        if pending.is_none_or(|pending| pending.enqueued != Some(pending.reported)) {
            return;
        }

        if let Some(mut pending) = self.sends.remove(&number) {
            let outcome = pending.outcome();
            if let Some(lane) = pending.lane.filter(|_| !outcome.offsets.is_empty()) {
                self.lanes.entry(lane).or_default().acknowledged = Some(Instant::now());
            }
            // The caller may have stopped waiting.
            let _ = pending.outcome.send(outcome);
        }
    }
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.watch.log(level, facility, line);
    }

    fn stats(&self, statistics: Statistics) {
        let statistics = ProducerStatistics::of(&statistics);
        self.cluster.throttle.record(statistics.throttled, Instant::now());
        self.tracker().statistics = Some(statistics);
    }

    fn error(&self, error: KafkaError, message: &str) {
        let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
        if let Some(refusal) = self.watch.connections.refusal(code, message) {
            self.tracker().refusal = Some((Instant::now(), refusal));
            self.cluster.request_probe(None);
        } else if code == Code::AllBrokersDown {
            let failure = failure(code, Phase::Send, Some(message));
            let failure = match self.watch.connections.diagnose(&code) {
                Some(Failure { reason, cause, .. }) => Failure { reason, cause, ..failure },
                None => failure,
            };
            let failure = self.cluster.explain(failure);
            self.cluster.request_probe(Some(failure));
        }
    }
}

impl ProducerContext for Reports {
    type DeliveryOpaque = Tag;

    fn delivery(&self, result: &DeliveryResult<'_>, tag: Tag) {
        let result = match result {
            Ok(message) => Ok(message.offset().max(-1)),
            Err((error, message)) => {
                let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
                let phase = Phase::Delivery(message_status(message));
                let failure = failure(code, phase, None);
                Err(RecordError { code, failure })
            }
        };
        self.report(tag, result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: i32 = 4;

    fn reports() -> Reports {
        let nowhere = library_kafka::Connection::plaintext(&[]);
        let watch = ClientWatch::new(&nowhere, &mut library_kafka::client_config(&nowhere))
            .expect("a watch");
        Reports::new(Arc::new(ClusterStatus::new()), watch)
    }

    fn record_error(code: Code) -> RecordError {
        RecordError { code, failure: failure(code, Phase::Send, None) }
    }

    #[test]
    fn returns_the_acknowledged_prefix_when_reports_arrive_out_of_order() {
        let reports = reports();
        let (tag, mut receiver) = reports.begin(Some((LANE, [1; 16])), 5);
        reports.report(tag + 4, Err(record_error(Code::PurgeQueue)));
        reports.report(tag + 3, Ok(13));
        reports.report(tag, Ok(10));
        reports.enqueued(tag, 5, true, None);
        assert!(receiver.try_recv().is_err(), "two reports are missing");

        reports.report(tag + 2, Err(record_error(Code::InvalidRecord)));
        reports.report(tag + 1, Ok(-1));
        let outcome = receiver.try_recv().expect("all reported");
        assert_eq!(outcome.offsets, [10, -1]);
        assert_eq!(outcome.record_error, Some(record_error(Code::InvalidRecord)));

        // No batch may follow a failed one.
        assert_eq!(reports.send_limit(LANE, Some([1; 16])), 0);
    }

    #[test]
    fn pipelines_only_behind_a_complete_batch_on_an_acknowledged_lane() {
        let reports = reports();
        assert_eq!(reports.send_limit(LANE, None), 1);
        let (tag, _receiver) = reports.begin(Some((LANE, [1; 16])), 1);
        reports.enqueued(tag, 1, true, None);
        assert_eq!(reports.send_limit(LANE, Some([1; 16])), 0, "not acknowledged yet");

        reports.report(tag, Ok(0));
        assert_eq!(reports.send_limit(LANE, Some([1; 16])), usize::MAX);
        assert_eq!(reports.send_limit(LANE, Some([9; 16])), 0);
        assert_eq!(reports.send_limit(LANE + 1, None), 1);

        let (tag, _receiver) = reports.begin(Some((LANE, [2; 16])), 3);
        reports.enqueued(tag, 2, false, None);
        assert_eq!(
            reports.send_limit(LANE, Some([2; 16])),
            0,
            "the batch was enqueued only in part"
        );
    }

    #[test]
    fn a_timeout_returns_the_acknowledged_prefix_and_ignores_late_reports() {
        let reports = reports();
        let (tag, _receiver) = reports.begin(Some((LANE, [1; 16])), 3);
        reports.enqueued(tag, 3, true, None);
        reports.report(tag, Ok(7));
        let outcome = reports.abandon(tag, Instant::now());
        assert_eq!(outcome.offsets, [7]);
        let class = outcome.record_error.map(|record_error| record_error.failure.class);
        assert_eq!(class, Some(FailureClass::DeadlineExceeded));
        reports.report(tag + 1, Ok(8));
        assert_eq!(reports.send_limit(LANE, Some([1; 16])), 0);
    }
}
