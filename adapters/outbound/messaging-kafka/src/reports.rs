//! What became of the records of each batch.
//!
//! Invariant: a batch's answer counts acknowledgements from its first record on and stops at the first
//! that is missing, in whatever order reports arrive. Reports run on the client's thread and only move
//! memory; one that nobody waits for any more changes nothing.

use crate::cluster::ClusterStatus;
use crate::usage::Told;
use application_core::wire::WireRecord;
use domain_core::failure::{Certainty, Failure, FailureClass};
use library_kafka::{Phase, failure, message_status, provider_refusal};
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

/// How a batch ended, as far as the client can tell.
#[derive(Debug)]
pub(crate) struct Landing {
    /// The offsets of the acknowledged beginning.
    pub(crate) offsets: Vec<i64>,
    /// What the first record after it met; nothing when no more were handed over.
    pub(crate) trouble: Option<Trouble>,
}

/// What a record met.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(crate) code: Code,
    pub(crate) failure: Failure,
}

impl Trouble {
    /// Treats a rejected timestamp as an invalid record if one of the unacknowledged `records` set its own. Any other
    /// timestamp is this host's time, and a wrong clock must stall the lane instead of failing every event.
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

/// Names one record to the client: the flight's number and the record's place in it.
pub(crate) type Tag = usize;

const PLACE_BITS: u32 = 32;

struct Flight {
    lane: Option<i32>,
    /// Set when the last record was handed over.
    handed: Option<usize>,
    reported: usize,
    offsets: Vec<Option<i64>>,
    trouble: Option<(usize, Trouble)>,
    landing: oneshot::Sender<Landing>,
}

/// What one producer knows of a lane.
#[derive(Default)]
struct LaneBook {
    last: [u8; 16],
    /// The last batch was handed over whole, and nothing of the lane has failed.
    whole: bool,
    acknowledged: Option<Instant>,
}

#[derive(Default)]
struct Book {
    next: u32,
    flights: HashMap<u32, Flight>,
    lanes: HashMap<i32, LaneBook>,
    /// The last refusal of identity, channel or rights.
    refusal: Option<(Instant, Failure)>,
    told: Option<Told>,
}

/// The client's context of one producer.
pub(crate) struct Reports {
    book: Mutex<Book>,
    cluster: Arc<ClusterStatus>,
}

impl Reports {
    /// After this long without a record a broker may have forgotten the producer.
    const REMEMBERED: Duration = Duration::from_hours(1);

    pub(crate) fn new(cluster: Arc<ClusterStatus>) -> Self {
        Self {
            book: Mutex::default(),
            cluster,
        }
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many records of a lane's next batch may go: none when the one before it did not go whole, and one
    /// while the broker does not know the producer. It would take any first number of it, also that of the second
    /// batch when the first one was lost.
    pub(crate) fn allowance(&self, lane: i32, follows: Option<[u8; 16]>) -> usize {
        let book = self.book();
        let before = book.lanes.get(&lane);
        let known = before
            .and_then(|lane| lane.acknowledged)
            .is_some_and(|at| at.elapsed() < Self::REMEMBERED);
        let whole = |window| before.is_some_and(|lane| lane.whole && lane.last == window);
        match follows {
            Some(window) if !known || !whole(window) => 0,
            _ if known => usize::MAX,
            _ => 1,
        }
    }

    /// Begins a flight of at most so many records, of a lane's window or of nobody's; the tag is that of
    /// the first.
    pub(crate) fn begin(
        &self,
        window: Option<(i32, [u8; 16])>,
        records: usize,
    ) -> (Tag, oneshot::Receiver<Landing>) {
        let (landing, landed) = oneshot::channel();
        let mut book = self.book();
        let lane = window.map(|(lane, window)| {
            let book = book.lanes.entry(lane).or_default();
            (book.last, book.whole) = (window, true);
            lane
        });
        let number = book.next;
        book.next = number.wrapping_add(1);
        let flight = Flight {
            lane,
            handed: None,
            reported: 0,
            offsets: vec![None; records],
            trouble: None,
            landing,
        };
        book.flights.insert(number, flight);
        (usize::try_from(number).unwrap_or(0) << PLACE_BITS, landed)
    }

    /// All that goes of a flight was handed over: so many records, up to one that the client refused.
    pub(crate) fn handed(&self, tag: Tag, records: usize, whole: bool, refused: Option<Trouble>) {
        let mut book = self.book();
        let (number, _) = place(tag);
        let mut lane = None;
        if let Some(flight) = book.flights.get_mut(&number) {
            flight.handed = Some(records);
            lane = flight.lane;
            if let Some(trouble) = refused {
                flight.met(records, trouble);
            }
        }
        if !whole {
            book.fail(lane);
        }
        book.land_if_ended(number);
    }

    /// Ends a flight that ran out of time, with what is known of it.
    pub(crate) fn abandon(&self, tag: Tag, since: Instant) -> Landing {
        let code = Code::MessageTimedOut;
        // Whoever refuses to speak to us is why nobody answered.
        let failure = self.refusal(since).unwrap_or_else(|| {
            let reason = format!(
                "Kafka did not acknowledge the batch within {} seconds; it will be sent again",
                since.elapsed().as_secs()
            );
            Failure::new(
                Certainty::Indeterminate,
                FailureClass::DeadlineExceeded,
                reason,
            )
        });
        let failure = self.cluster.explain(failure);
        let trouble = Trouble { code, failure };
        let mut book = self.book();
        match book.flights.remove(&place(tag).0) {
            Some(mut flight) => {
                let first = flight.offsets.iter().take_while(|offset| offset.is_some());
                flight.met(first.count(), trouble);
                book.fail(flight.lane);
                flight.landing()
            }
            None => Landing {
                offsets: Vec::new(),
                trouble: Some(trouble),
            },
        }
    }

    /// Whether another lane had something acknowledged since.
    pub(crate) fn others_go(&self, lane: i32, since: Instant) -> bool {
        let book = self.book();
        let mut others = book.lanes.iter().filter(|(other, _)| **other != lane);
        others.any(|(_, other)| other.acknowledged.is_some_and(|at| at > since))
    }

    /// The last refusal of identity, channel or rights since then.
    pub(crate) fn refusal(&self, since: Instant) -> Option<Failure> {
        let book = self.book();
        let refusal = book.refusal.as_ref().filter(|(at, _)| *at >= since);
        refusal.map(|(_, failure)| failure.clone())
    }

    /// What the client said last of itself.
    pub(crate) fn told(&self) -> Option<Told> {
        self.book().told
    }

    fn report(&self, tag: Tag, result: Result<i64, Trouble>) {
        let mut book = self.book();
        let (number, place) = place(tag);
        let Some(flight) = book.flights.get_mut(&number) else {
            return;
        };
        flight.reported += 1;
        match result {
            Ok(offset) => {
                if let Some(slot) = flight.offsets.get_mut(place) {
                    *slot = Some(offset);
                }
            }
            Err(trouble) => {
                let lane = flight.lane;
                flight.met(place, trouble);
                book.fail(lane);
            }
        }
        book.land_if_ended(number);
    }
}

fn place(tag: Tag) -> (u32, usize) {
    let number = u32::try_from(tag >> PLACE_BITS).unwrap_or(0);
    (number, tag & ((1 << PLACE_BITS) - 1))
}

impl Flight {
    /// The first trouble counts: what came behind it fails for its sake.
    fn met(&mut self, place: usize, trouble: Trouble) {
        if self
            .trouble
            .as_ref()
            .is_none_or(|(first, _)| place < *first)
        {
            self.trouble = Some((place, trouble));
        }
    }

    fn landing(&mut self) -> Landing {
        let offsets = std::mem::take(&mut self.offsets);
        Landing {
            offsets: offsets.into_iter().map_while(|offset| offset).collect(),
            trouble: self.trouble.take().map(|(_, trouble)| trouble),
        }
    }
}

impl Book {
    fn fail(&mut self, lane: Option<i32>) {
        if let Some(lane) = lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            lane.whole = false;
        }
    }

    fn land_if_ended(&mut self, number: u32) {
        let flight = self.flights.get(&number);
        if flight.is_none_or(|flight| flight.handed != Some(flight.reported)) {
            return;
        }
        if let Some(mut flight) = self.flights.remove(&number) {
            let landing = flight.landing();
            if let Some(lane) = flight.lane.filter(|_| !landing.offsets.is_empty()) {
                self.lanes.entry(lane).or_default().acknowledged = Some(Instant::now());
            }
            // Whoever does not wait any more does not want to know.
            let _ = flight.landing.send(landing);
        }
    }
}

impl ClientContext for Reports {
    fn log(&self, _level: RDKafkaLogLevel, facility: &str, line: &str) {
        tracing::debug!(facility, line, "kafka client");
    }

    fn stats(&self, statistics: Statistics) {
        let told = Told::of(&statistics);
        self.cluster.throttle.record(told.throttled, Instant::now());
        self.book().told = Some(told);
    }

    fn error(&self, error: KafkaError, words: &str) {
        let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
        if let Some(refusal) = provider_refusal(code, words) {
            self.book().refusal = Some((Instant::now(), refusal));
            self.cluster.request_probe(None);
        } else if code == Code::AllBrokersDown {
            let failure = self
                .cluster
                .explain(failure(code, Phase::Send, Some(words)));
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
                Err(Trouble { code, failure })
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
        Reports::new(Arc::new(ClusterStatus::new()))
    }

    fn trouble(code: Code) -> Trouble {
        Trouble {
            code,
            failure: failure(code, Phase::Send, None),
        }
    }

    #[test]
    fn the_answer_is_the_beginning_in_whatever_order_reports_arrive() {
        let reports = reports();
        let (tag, mut landed) = reports.begin(Some((LANE, [1; 16])), 5);
        reports.report(tag + 4, Err(trouble(Code::PurgeQueue)));
        reports.report(tag + 3, Ok(13));
        reports.report(tag, Ok(10));
        reports.handed(tag, 5, true, None);
        assert!(landed.try_recv().is_err(), "two reports are missing");
        reports.report(tag + 2, Err(trouble(Code::InvalidRecord)));
        reports.report(tag + 1, Ok(-1));
        let landing = landed.try_recv().expect("all reported");
        assert_eq!(landing.offsets, [10, -1]);
        assert_eq!(landing.trouble, Some(trouble(Code::InvalidRecord)));
        // Nobody may follow it.
        assert_eq!(reports.allowance(LANE, Some([1; 16])), 0);
    }

    #[test]
    fn a_window_follows_only_a_whole_one_of_a_lane_that_the_broker_knows() {
        let reports = reports();
        assert_eq!(reports.allowance(LANE, None), 1);
        let (tag, _landed) = reports.begin(Some((LANE, [1; 16])), 1);
        reports.handed(tag, 1, true, None);
        assert_eq!(
            reports.allowance(LANE, Some([1; 16])),
            0,
            "not acknowledged yet"
        );
        reports.report(tag, Ok(0));
        assert_eq!(reports.allowance(LANE, Some([1; 16])), usize::MAX);
        assert_eq!(reports.allowance(LANE, Some([9; 16])), 0);
        assert_eq!(reports.allowance(LANE + 1, None), 1);
        let (tag, _landed) = reports.begin(Some((LANE, [2; 16])), 3);
        reports.handed(tag, 2, false, None);
        assert_eq!(
            reports.allowance(LANE, Some([2; 16])),
            0,
            "it did not go whole"
        );
    }

    #[test]
    fn what_ran_out_of_time_tells_what_was_acknowledged_and_ignores_the_rest() {
        let reports = reports();
        let (tag, _landed) = reports.begin(Some((LANE, [1; 16])), 3);
        reports.handed(tag, 3, true, None);
        reports.report(tag, Ok(7));
        let landing = reports.abandon(tag, Instant::now());
        assert_eq!(landing.offsets, [7]);
        let class = landing.trouble.map(|trouble| trouble.failure.class);
        assert_eq!(class, Some(FailureClass::DeadlineExceeded));
        reports.report(tag + 1, Ok(8));
        assert_eq!(reports.allowance(LANE, Some([1; 16])), 0);
    }
}
