//! A replay reads part of a topic again for one consumer. It first counts the matching records, and
//! after an operator begins it, applies exactly those. It is cancelled (`Lost`) if its records are
//! deleted or its topic is recreated. The tests run it on an in-memory topic and the fake inbox.

use application_core::BrokerError;
use application_core::clock::Clock as _;
use application_core::inbox::consume;
use application_core::inbox::consume::{Consume, Reader, Reading};
use application_core::inbox::ports::Fate;
use application_core::inbox::ports::ReplayStore;
use application_core::inbox::ports::Selected;
use application_core::inbox::ports::{
    ContractFilter, Fates, OffsetRange, Record, Replay, ReplayReport, ReplaySelection,
};
use application_core::inbox::replay::{
    Bounds, Observation, Plan, ReplayBroker, ReplayObserver, Replays, Session, Stage, Stop, Tally,
    pin_topic,
};
use application_core::store::StoreError;
use conformance::inbox::FakeInboxes;
use conformance::suite::inbox::{consumer, event};
use conformance::time::ManualTime;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, ContractId, EventId};
use domain_core::inbox::Tries;
use domain_core::instant::DatabaseInstant;
use domain_core::topic::TopicIdentity;
use futures_util::FutureExt as _;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const TOPIC: &str = "shop.events";
/// The offsets that the topic holds at the start of each test.
const LOG: std::ops::Range<i64> = 2..10;
/// The offset of the one event whose contract (event type) the consumer does not subscribe to.
const UNSUBSCRIBED_OFFSET: i64 = 5;
/// All records of `LOG` but the unsubscribed one.
const SUBSCRIBED_EVENTS: u64 = 7;
const NO_RATE_LIMIT: u32 = 0;

/// The store and the broker. The topic has one partition, where event `eN` has offset N and was
/// written at time N.
struct ReplayHarness {
    time: Arc<ManualTime>,
    inboxes: Arc<FakeInboxes>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    log: std::ops::Range<i64>,
    topic_id: &'static str,
    broker_error: Option<&'static str>,
    /// While set, the group consumes nothing.
    stall: Option<&'static str>,
    committed: Option<i64>,
    consuming: bool,
    replay: Option<Replay>,
    filter: Option<ContractFilter>,
    /// The topic's identity when the replay first saw it, by which a recreation is detected.
    pinned: Option<TopicIdentity>,
    reports: Vec<ReplayReport>,
    failures: Vec<String>,
}

/// One replay's connection to the broker.
struct FakeSession<'w> {
    harness: &'w ReplayHarness,
    selection: ReplaySelection,
}

fn record(offset: i64) -> Record {
    event(&format!("e{offset}"), "key", offset).record
}

fn reader() -> Arc<Reader> {
    Arc::new(|record| match record.offset {
        UNSUBSCRIBED_OFFSET => Reading::NotSubscribed(record),
        offset => Reading::Event(Arc::new(event(&format!("e{offset}"), "key", offset))),
    })
}

fn range(begin: i64, end: i64) -> OffsetRange {
    OffsetRange { partition: 0, begin, end }
}

fn between(since: i64, until: i64) -> ReplaySelection {
    ReplaySelection {
        since: Some(DatabaseInstant::from_epoch_micros(since)),
        until: Some(DatabaseInstant::from_epoch_micros(until)),
        ..ReplaySelection::default()
    }
}

fn records_left(records: u64, problem: Option<&str>) -> ReplayReport {
    let problem = problem.map(str::to_owned);
    ReplayReport::Left { records, problem }
}

impl ReplayHarness {
    /// A requested replay that has not been counted yet.
    fn new(selection: ReplaySelection) -> Self {
        let time = Arc::new(ManualTime::default());
        let replay = Replay {
            id: CommandId::parse("replay-1").expect("valid"),
            consumer: consumer("revenue"),
            topic: TOPIC.to_owned(),
            selection,
            rate: NO_RATE_LIMIT,
            parts: None,
            is_finished: false,
        };

        Self {
            inboxes: FakeInboxes::new(time.clone()),
            time,
            state: Mutex::new(State { log: LOG, replay: Some(replay), ..State::default() }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("one thread")
    }

    /// Polls the use case until the condition holds.
    fn run_until(&self, mut done: impl FnMut(&mut State) -> bool) {
        let replays = Replays {
            store: self,
            broker: self,
            topics: vec![TOPIC],
            reader: reader(),
            clock: self.time.clone(),
            timer: &*self.time,
            observer: self,
        };
        let mut run = pin!(replays.run());
        for _ in 0..100 {
            assert!(run.as_mut().now_or_never().is_none());
            if done(&mut self.state()) {
                return;
            }
        }
        panic!("not reached; reports: {:?}", self.state().reports);
    }

    fn next_report(&self) -> ReplayReport {
        self.run_until(|state| !state.reports.is_empty());
        self.state().reports.remove(0)
    }

    /// Counts the replay and starts it, at `rate` records a second.
    fn begin(&self, rate: u32) {
        let ReplayReport::Counted { parts, .. } = self.next_report() else {
            panic!("not counted");
        };
        let mut state = self.state();
        let replay = state.replay.as_mut().expect("requested");
        (replay.parts, replay.rate) = (Some(parts), rate);
    }
}

#[test]
fn counts_subscribed_events_in_the_time_range_without_applying_them() {
    let harness = ReplayHarness::new(between(4, 7));
    // The range covers offsets 4 to 6, of which 5 is unsubscribed. Operators compare the hash
    // between counts, so its definition is fixed: a chain over each offset and value, prefixed with
    // the partition's number.
    let partition = 0_i32.to_be_bytes();
    let chain = [4_i64, 6].iter().fold(Sha256Digest::of(b""), |chain, at| {
        let value = Sha256Digest::of(&record(*at).value);
        Sha256Digest::of(&[&chain.as_bytes()[..], &at.to_be_bytes(), value.as_bytes()].concat())
    });

    let expected = ReplayReport::Counted {
        parts: vec![range(4, 7)],
        matched: 2,
        // The fake store says that the consumer has received neither.
        fates: Fates { undelivered: 2, ..Fates::default() },
        sha256: Sha256Digest::of(&[&partition[..], chain.as_bytes()].concat()),
        lost: None,
    };
    assert_eq!(harness.next_report(), expected);
    assert!(harness.inboxes.effects().is_empty());
}

#[test]
fn counts_only_the_filtered_contract() {
    // Every event has version 1.
    for (version, expected) in
        [(None, SUBSCRIBED_EVENTS), (Some(1), SUBSCRIBED_EVENTS), (Some(2), 0)]
    {
        let harness = ReplayHarness::new(ReplaySelection::default());
        let contract = ContractId::parse("shop.order.placed").unwrap();
        harness.state().filter = Some(ContractFilter { contract, version });
        let report = harness.next_report();
        assert!(
            matches!(report, ReplayReport::Counted { matched, .. } if matched == expected),
            "{version:?}: {report:?}"
        );
    }
}

#[test]
fn warns_if_records_since_the_start_time_may_be_deleted() {
    // The topic starts at offset 2, so only offsets 2 and 3 match.
    let report = ReplayHarness::new(between(0, 4)).next_report();
    assert!(
        matches!(&report, ReplayReport::Counted { matched: 2, lost: Some(warning), .. } if warning.contains("partition 0")),
        "{report:?}"
    );
}

#[test]
fn cancels_a_request_for_deleted_offsets() {
    let selection = ReplaySelection { part: Some(range(1, 4)), ..ReplaySelection::default() };
    let report = ReplayHarness::new(selection).next_report();
    assert!(
        matches!(&report, ReplayReport::Lost { running: false, what } if what.contains("begins at offset 2")),
        "{report:?}"
    );
}

#[test]
fn reports_a_broker_error_and_counts_again() {
    let harness = ReplayHarness::new(ReplaySelection::default());
    harness.state().broker_error = Some("timed out");
    let report = harness.next_report();
    assert!(matches!(report, ReplayReport::Uncounted(reason) if reason.ends_with("timed out")));
    harness.state().broker_error = None;
    let report = harness.next_report();
    assert!(matches!(report, ReplayReport::Counted { matched: SUBSCRIBED_EVENTS, .. }));
}

#[test]
fn applies_only_the_counted_events_and_stops_when_the_replay_ends() {
    let events = ["e3", "e7", "e11"].map(|id| EventId::parse(id).unwrap());
    let harness =
        ReplayHarness::new(ReplaySelection { events: events.into(), ..ReplaySelection::default() });
    harness.begin(NO_RATE_LIMIT);
    // `e11` arrives after the count, so it must not be applied.
    harness.state().log.end = 14;

    harness.run_until(|state| {
        if state.reports.last() == Some(&records_left(0, None)) {
            state.replay = None;
        }
        state.replay.is_none() && !state.consuming
    });
    assert_eq!(harness.inboxes.effects(), ["e3", "e7"]);
}

#[test]
fn limits_the_rate() {
    let duration = |rate| {
        let harness = ReplayHarness::new(ReplaySelection::default());
        harness.begin(rate);
        let start = harness.time.now();
        harness.run_until(|state| state.committed == Some(LOG.end));
        start.until(harness.time.now())
    };
    assert!(duration(NO_RATE_LIMIT) < Duration::from_secs(6));
    // Eight records go in batches of two. At one a second, the last batch starts after six seconds.
    assert!(duration(1) >= Duration::from_secs(6));
}

#[test]
fn reports_a_stall_and_cancels_once_the_next_record_is_deleted() {
    let harness = ReplayHarness::new(ReplaySelection::default());
    harness.begin(NO_RATE_LIMIT);

    // The replay stalls at offset 4, with offsets 4 to 9 left.
    harness.state().stall = Some("database unavailable");
    harness.state().committed = Some(4);
    assert_eq!(harness.next_report(), records_left(6, Some("database unavailable")));

    harness.state().log.start = 5;
    let report = harness.next_report();
    assert!(matches!(report, ReplayReport::Lost { running: true, .. }));
}

#[test]
fn cancels_a_replay_whose_topic_was_recreated() {
    let harness = ReplayHarness::new(ReplaySelection::default());
    harness.begin(NO_RATE_LIMIT);
    harness.state().topic_id = "recreated";
    let report = harness.next_report();
    assert!(matches!(report, ReplayReport::Lost { running: true, .. }));
    assert!(harness.state().failures[0].contains("the topic was replaced"));
    assert!(harness.inboxes.effects().is_empty());
}

#[async_trait::async_trait]
impl ReplayBroker for ReplayHarness {
    async fn identify(&self, _: &str) -> Result<TopicIdentity, BrokerError> {
        let state = self.state();
        if let Some(error) = state.broker_error {
            return Err(BrokerError::new(error));
        }
        Ok(TopicIdentity { cluster_id: None, topic_id: Some(state.topic_id.to_owned()) })
    }

    fn open(&self, replay: &Replay) -> Result<Box<dyn Session + '_>, BrokerError> {
        Ok(Box::new(FakeSession { harness: self, selection: replay.selection.clone() }))
    }
}

#[async_trait::async_trait]
impl Session for FakeSession<'_> {
    async fn bounds(&self) -> Result<Vec<Bounds>, BrokerError> {
        let log = self.harness.state().log.clone();
        let offset_at = |time: DatabaseInstant| time.epoch_micros().clamp(log.start, log.end);
        Ok(vec![Bounds {
            log: range(log.start, log.end),
            since: self.selection.since.map(offset_at),
            until: self.selection.until.map(offset_at),
        }])
    }

    async fn scan(&self, ranges: Vec<OffsetRange>, mut tally: Tally) -> Result<Tally, BrokerError> {
        let offsets = ranges.iter().flat_map(|range| range.begin..range.end);
        offsets.for_each(|offset| tally.add(record(offset)));
        Ok(tally)
    }

    async fn consume(&self, plan: Arc<Plan>, stop: Stop<'_>) -> Result<(), BrokerError> {
        let harness = self.harness;
        let observed = harness.identify(TOPIC).await?;
        pin_topic(harness, plan.id(), &observed, Stage::Running)
            .await
            .map_err(|error| error.to_string())?;
        harness.state().consuming = true;

        let consume = Consume {
            inbox: Arc::new(harness.inboxes.inbox(&consumer("revenue"), 10)),
            reader: reader(),
            dead_letters: None,
            tries: Tries::DEFAULT,
            timer: harness.time.clone(),
            observer: Arc::new(NoObserver),
        };

        let commit = |next| harness.state().committed = Some(next);
        let mut finished = harness.state().stall.is_some();
        let mut next = plan.range(0).expect("counted").begin;
        while !finished {
            let records = vec![record(next), record(next + 1)];
            next += 2;
            let taken = plan.take(&consume, records, &commit).await;
            finished = taken.map_err(|error| error.to_string())?;
        }

        stop.await;
        harness.state().consuming = false;
        Ok(())
    }

    fn stall_reasons(&self) -> Vec<String> {
        Vec::from_iter(self.harness.state().stall.map(str::to_owned))
    }

    async fn committed(&self, _: Vec<i32>) -> Result<BTreeMap<i32, i64>, BrokerError> {
        let committed = self.harness.state().committed;
        Ok(committed.map(|next| (0, next)).into_iter().collect())
    }

    async fn log_start(&self, _: i32) -> Result<i64, BrokerError> {
        Ok(self.harness.state().log.start)
    }
}

#[async_trait::async_trait]
impl ReplayStore for ReplayHarness {
    async fn uncounted(&self, _: &[&str]) -> Result<Option<Replay>, StoreError> {
        Ok(self.state().replay.clone().filter(|replay| replay.parts.is_none()))
    }

    async fn running(&self, _: &[&str]) -> Result<Option<Replay>, StoreError> {
        Ok(self.state().replay.clone().filter(|replay| replay.parts.is_some()))
    }

    async fn fates(&self, _: &CommandId, events: &[Selected]) -> Result<Vec<Fate>, StoreError> {
        Ok(vec![Fate::Undelivered; events.len()])
    }

    async fn report(&self, _: &CommandId, report: &ReplayReport) -> Result<(), StoreError> {
        self.state().reports.push(report.clone());
        Ok(())
    }

    async fn pin_replay(
        &self,
        _: &CommandId,
        observed: &TopicIdentity,
    ) -> Result<TopicIdentity, StoreError> {
        Ok(self.state().pinned.get_or_insert(observed.clone()).clone())
    }

    async fn replay_filter(&self, _: &CommandId) -> Result<Option<ContractFilter>, StoreError> {
        Ok(self.state().filter.clone())
    }
}

impl ReplayObserver for ReplayHarness {
    fn observe(&self, observation: Observation<'_>) {
        if let Observation::Failed(_, error) = observation {
            self.state().failures.push(error.to_owned());
        }
    }
}

struct NoObserver;

impl consume::Observer for NoObserver {
    fn observe(&self, _: consume::Observation<'_>) {}
}
