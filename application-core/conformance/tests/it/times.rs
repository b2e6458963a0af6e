//! The relay attributes an event's latency to the right phase, and reports a lane as stalled until
//! a batch is acknowledged. With a slow store or busy lanes, it still renews its lease, bounds its
//! transactions and shares lanes with a new relay.
//!
//! Time is manual: a sleep advances the clock and yields. An offset of -1 means that the broker
//! reported none.

use application_core::clock::{Clock as _, Timer as _};
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, BatchOutcome, FetchRequest, LaneWrite, LeaseRequest, PublishResult, RelayBroker,
    RelayStore, SendFailure, TopicCheck, WriteOutcome,
};
use application_core::relay::{Observation, Relay, RelayObserver, Settings, Times};
use application_core::store::StoreError;
use conformance::fixture::FixtureContracts;
use conformance::store::FakeStore;
use conformance::suite::Append;
use conformance::time::ManualTime;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::ClaimToken;
use domain_core::lane::{Lane, Limits};
use futures_util::future::BoxFuture;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

/// How long the event is pending before the relay starts.
const WAITED: Duration = Duration::from_secs(3);
/// The broker client's time to send a batch, and then to get its acknowledgement.
const SEND: Duration = Duration::from_millis(5);
const ACKNOWLEDGE: Duration = Duration::from_millis(70);
/// How long the relay is busy before it sees the acknowledgement.
const UNSEEN: Duration = Duration::from_millis(400);

/// A broker with fixed latencies, which it reports.
pub(crate) struct SlowBroker(pub(crate) Arc<ManualTime>);

#[async_trait::async_trait]
impl RelayBroker for SlowBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let time = Arc::clone(&self.0);
        Box::pin(async move {
            time.sleep(SEND + ACKNOWLEDGE + UNSEEN).await;
            PublishResult {
                offsets: vec![-1; batch.events.len()],
                end: BatchOutcome::Complete,
                producer: "slow".into(),
                send: SEND,
                took: SEND + ACKNOWLEDGE,
            }
        })
    }

    fn reachable(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        Ok(())
    }

    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        TopicCheck::AsBound
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

#[derive(Default)]
struct RecordedTimes(Mutex<Vec<Times>>);

impl RelayObserver for RecordedTimes {
    fn observe(&self, observation: Observation) {
        if let Observation::Recorded { times, .. } = observation {
            self.0.lock().expect("one thread").push(times);
        }
    }
}

/// Creates a relay with one pending event.
pub(crate) fn relay(
    time: &Arc<ManualTime>,
    broker: Arc<dyn RelayBroker>,
    observer: Arc<dyn RelayObserver>,
) -> Relay {
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    writer.append(&Append::order("order-1")).expect("appended");
    writer.commit().expect("committed");

    Relay {
        store,
        broker,
        contracts: Arc::new(FixtureContracts),
        clock: time.clone(),
        timer: time.clone(),
        observer,
        worker: "worker".to_owned(),
        workers: 1,
        token: ClaimToken::from_random([7; 16]),
        settings: Settings {
            limits: Limits {
                records: 10,
                first_wait: Duration::from_millis(100),
                longest_wait: Duration::from_secs(1),
            },
            poll_interval: Duration::from_millis(10),
            lease: Duration::from_secs(60),
        },
    }
}

#[test]
fn reports_wait_send_acknowledge_and_record_times() {
    futures_executor::block_on(async {
        let time = Arc::new(ManualTime::default());
        let recorded_times = Arc::new(RecordedTimes::default());
        let relay = relay(&time, Arc::new(SlowBroker(time.clone())), recorded_times.clone());
        time.pass(WAITED);
        let begun = time.now();
        relay.run(std::future::ready(())).await;

        let times = recorded_times.0.lock().expect("one thread").clone();
        let [times] = times[..] else { panic!("{times:?}") };
        assert_eq!((times.send, times.acknowledge), (SEND, ACKNOWLEDGE));
        assert_eq!(times.wait, WAITED);

        // The relay's own delay is not attributed to the broker.
        assert!(times.record >= UNSEEN, "{times:?}");
        let whole = times.wait + times.send + times.acknowledge + times.record;
        assert!(whole <= WAITED + begun.until(time.now()), "{times:?}");
    });
}

const TIMED_OUT_BATCHES: u32 = 3;

/// A broker that acknowledges only the batch after the first `TIMED_OUT_BATCHES`.
struct TimingOutBroker {
    time: Arc<ManualTime>,
    batches_sent: AtomicU32,
}

#[async_trait::async_trait]
impl RelayBroker for TimingOutBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let (time, earlier_batches) =
            (self.time.clone(), self.batches_sent.fetch_add(1, Ordering::Relaxed));
        Box::pin(async move {
            // Many short sleeps let the relay run while the batch is in flight.
            for _ in 0..100 {
                time.sleep(SEND).await;
            }

            if earlier_batches == TIMED_OUT_BATCHES {
                let offsets = vec![-1; batch.events.len()];
                return PublishResult { offsets, ..PublishResult::nothing(BatchOutcome::Complete) };
            }

            let failure = Failure::new(
                Certainty::Indeterminate,
                FailureClass::DeadlineExceeded,
                "nobody answers",
            );
            PublishResult::nothing(BatchOutcome::Failed(SendFailure { failure, lane_only: false }))
        })
    }

    fn reachable(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        Ok(())
    }

    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        TopicCheck::AsBound
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

/// The lane's reports: that it has stalled (waits), has resumed (goes), or has recorded a delivery.
#[derive(Default)]
struct LaneObservations(Mutex<Vec<&'static str>>);

impl RelayObserver for LaneObservations {
    fn observe(&self, observation: Observation) {
        let observed = match observation {
            Observation::LaneWaits { .. } => "waits",
            Observation::LaneGoes(_) => "goes",
            Observation::Recorded { .. } => "recorded",
            _ => return,
        };
        self.0.lock().expect("one thread").push(observed);
    }
}

#[test]
fn stall_ends_on_an_acknowledgement_not_on_a_resend() {
    let time = Arc::new(ManualTime::default());
    let broker = TimingOutBroker { time: time.clone(), batches_sent: AtomicU32::new(0) };
    let observed = Arc::new(LaneObservations::default());
    let relay = relay(&time, Arc::new(broker), observed.clone());

    let recorded = std::future::poll_fn(|_| {
        if observed.0.lock().expect("one thread").contains(&"recorded") {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    futures_executor::block_on(relay.run(recorded));
    let observed = observed.0.lock().expect("one thread").clone();
    assert_eq!(observed, ["waits", "goes", "recorded"]);
}

/// A store whose fetches are slow, as with many dead rows.
struct SlowStore {
    store: Arc<dyn RelayStore>,
    time: Arc<ManualTime>,
    /// The most events that were given up in one transaction.
    most_failed_at_once: AtomicU32,
}

#[async_trait::async_trait]
impl RelayStore for SlowStore {
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        self.store.lease(lease, routes).await
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        // Two leases in all, in steps between which the relay can renew.
        for _ in 0..4 {
            self.time.sleep(Duration::from_secs(30)).await;
        }
        self.store.read(requests, activity).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        let failed = entries.iter().filter(|entry| matches!(entry, LaneWrite::Trouble { .. }));
        let failed = u32::try_from(failed.count()).expect("a few");
        self.most_failed_at_once.fetch_max(failed, Ordering::Relaxed);
        self.store.write(token, entries).await
    }
}

/// Counts the delivered batches and the failed events.
#[derive(Default)]
pub(crate) struct Counts {
    recorded: AtomicU32,
    given_up: AtomicU32,
}

impl RelayObserver for Counts {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Recorded { .. } => &self.recorded,
            Observation::Trouble { .. } => &self.given_up,
            _ => return,
        }
        .fetch_add(1, Ordering::Relaxed);
    }
}

struct SlowRun {
    recorded_batches: u32,
    failed_events: u32,
    most_failed_at_once: u32,
}

/// Runs a relay on a slow store with `orders` events of this age, until it has recorded a batch or
/// failed them all, or a day has passed.
fn run_on_slow_store(orders: u32, age: Duration) -> SlowRun {
    let (time, counts) = (Arc::new(ManualTime::default()), Arc::new(Counts::default()));
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    for order in 0..orders {
        let order = Append::order(&format!("order-{order}"));
        writer.append(&order).expect("appended");
    }

    writer.commit().expect("committed");
    time.pass(age);
    let until = time.now().plus(Duration::from_hours(24));
    let broker = Arc::new(SlowBroker(time.clone()));
    let mut relay = relay(&time, broker, counts.clone());
    let slow_store =
        Arc::new(SlowStore { store, time: time.clone(), most_failed_at_once: AtomicU32::new(0) });
    relay.store = slow_store.clone();
    // One fetch can return every event.
    relay.settings.limits.records = 10_000;

    let done = std::future::poll_fn(|_| {
        let has_recorded = counts.recorded.load(Ordering::Relaxed) > 0;
        let have_all_failed = counts.given_up.load(Ordering::Relaxed) >= orders;
        if has_recorded || have_all_failed || time.now() > until {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    futures_executor::block_on(relay.run(done));

    SlowRun {
        recorded_batches: counts.recorded.load(Ordering::Relaxed),
        failed_events: counts.given_up.load(Ordering::Relaxed),
        most_failed_at_once: slow_store.most_failed_at_once.load(Ordering::Relaxed),
    }
}

/// Otherwise the lease would expire during every fetch, and no event would ever be sent.
#[test]
fn renews_the_lease_during_a_slow_fetch() {
    let run = run_on_slow_store(1, Duration::ZERO);
    assert_eq!(run.recorded_batches, 1);
    assert_eq!(run.failed_events, 0);
}

/// A single transaction for all of them might always time out, so each fails at most 500.
#[test]
fn fails_many_expired_events_in_several_transactions() {
    let year = Duration::from_hours(24 * 365);
    let run = run_on_slow_store(1_200, year);
    assert_eq!(run.recorded_batches, 0);
    assert_eq!(run.failed_events, 1_200);
    assert_eq!(run.most_failed_at_once, 500);
}

/// Otherwise adding relays would not help under load, when every lane is busy.
#[test]
fn new_relay_gets_lanes_while_all_are_busy() {
    let time = Arc::new(ManualTime::default());
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    for order in 0..2_000 {
        let order = Append::order(&format!("order-{order}"));
        writer.append(&order).expect("appended");
    }

    writer.commit().expect("committed");

    let create_relay = |number: u8, counts: Arc<Counts>| {
        let mut relay = relay(&time, Arc::new(SlowBroker(time.clone())), counts);
        (relay.store, relay.worker) = (store.clone(), format!("worker-{number}"));
        relay.token = ClaimToken::from_random([number; 16]);
        relay.settings.lease = Duration::from_secs(5);
        relay
    };
    let second_counts = Arc::new(Counts::default());
    let first = create_relay(1, Arc::default());
    let second = create_relay(2, second_counts.clone());

    let until = time.now().plus(Duration::from_hours(1));
    let done = || {
        std::future::poll_fn(|_| {
            let took_part = second_counts.recorded.load(Ordering::Relaxed) > 0;
            if took_part || time.now() > until { Poll::Ready(()) } else { Poll::Pending }
        })
    };
    let both = futures_util::future::join(first.run(done()), second.run(done()));
    futures_executor::block_on(both);
    assert!(second_counts.recorded.load(Ordering::Relaxed) > 0);
}
