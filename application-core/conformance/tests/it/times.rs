//! Where the relay says that the time of an event went, and what stood still meanwhile.

use application_core::clock::{Clock as _, Timer as _};
use application_core::relay::ports::{
    Batch, BatchOutcome, Broker, FetchRequest, FetchedLane, LaneWrite, LeaseRequest, PublishResult,
    RelayStore, SendFailure, TopicCheck, WriteOutcome,
};
use application_core::relay::{Observation, Observer, Relay, Settings, Times};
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

const WAITED: Duration = Duration::from_secs(3);
const SEND: Duration = Duration::from_millis(5);
const ACKNOWLEDGE: Duration = Duration::from_millis(70);
/// The relay is busy elsewhere when the answer comes.
const UNSEEN: Duration = Duration::from_millis(400);

/// Takes its time, and tells how long it took.
struct Slow(Arc<ManualTime>);

#[async_trait::async_trait]
impl Broker for Slow {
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
}

#[derive(Default)]
struct Notes(Mutex<Vec<Times>>);

impl Observer for Notes {
    fn observe(&self, observation: Observation) {
        if let Observation::Recorded { times, .. } = observation {
            self.0.lock().expect("one thread").push(times);
        }
    }
}

/// One event that waits, and a relay that looks for it.
pub(crate) fn relay(
    time: &Arc<ManualTime>,
    broker: Arc<dyn Broker>,
    observer: Arc<dyn Observer>,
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
            look_every: Duration::from_millis(10),
            lease: Duration::from_secs(60),
        },
    }
}

#[test]
fn waiting_sending_acknowledgement_and_recording_are_told_apart() {
    futures_executor::block_on(async {
        let time = Arc::new(ManualTime::default());
        let notes = Arc::new(Notes::default());
        let relay = relay(&time, Arc::new(Slow(time.clone())), notes.clone());
        time.pass(WAITED);
        let begun = time.now();
        relay.run(std::future::ready(())).await;
        let times = notes.0.lock().expect("one thread").clone();
        let [times] = times[..] else {
            panic!("{times:?}")
        };
        assert_eq!((times.send, times.acknowledge), (SEND, ACKNOWLEDGE));
        assert_eq!(times.wait, WAITED);
        // What the relay did not see at once is no fault of the broker.
        assert!(times.record >= UNSEEN, "{times:?}");
        let whole = times.wait + times.send + times.acknowledge + times.record;
        assert!(whole <= WAITED + begun.until(time.now()), "{times:?}");
    });
}

/// Nobody answers for the first windows.
struct Mute {
    time: Arc<ManualTime>,
    windows: AtomicU32,
}

#[async_trait::async_trait]
impl Broker for Mute {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let (time, window) = (
            self.time.clone(),
            self.windows.fetch_add(1, Ordering::Relaxed),
        );
        Box::pin(async move {
            for _ in 0..100 {
                time.sleep(SEND).await;
            }
            if window == 3 {
                let offsets = vec![-1; batch.events.len()];
                return PublishResult {
                    offsets,
                    ..PublishResult::nothing(BatchOutcome::Complete)
                };
            }
            let failure = Failure::new(
                Certainty::Indeterminate,
                FailureClass::DeadlineExceeded,
                "nobody answers",
            );
            PublishResult::nothing(BatchOutcome::Failed(SendFailure {
                failure,
                lane_only: false,
            }))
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
}

/// What was said of the lane.
#[derive(Default)]
struct Said(Mutex<Vec<&'static str>>);

impl Observer for Said {
    fn observe(&self, observation: Observation) {
        let said = match observation {
            Observation::LaneWaits { .. } => "waits",
            Observation::LaneGoes(_) => "goes",
            Observation::Recorded { .. } => "recorded",
            _ => return,
        };
        self.0.lock().expect("one thread").push(said);
    }
}

#[test]
fn a_lane_goes_on_when_something_is_acknowledged_and_not_when_it_is_sent_again() {
    let time = Arc::new(ManualTime::default());
    let mute = Mute {
        time: time.clone(),
        windows: AtomicU32::new(0),
    };
    let said = Arc::new(Said::default());
    let relay = relay(&time, Arc::new(mute), said.clone());
    let recorded =
        std::future::poll_fn(
            |_| match said.0.lock().expect("one thread").contains(&"recorded") {
                true => Poll::Ready(()),
                false => Poll::Pending,
            },
        );
    futures_executor::block_on(relay.run(recorded));
    let said = said.0.lock().expect("one thread").clone();
    assert_eq!(said, ["waits", "goes", "recorded"]);
}

/// A store that has many dead rows to pass for each reading.
struct Busy {
    store: Arc<dyn RelayStore>,
    time: Arc<ManualTime>,
    /// The most events that were given up in one transaction.
    troubles: AtomicU32,
}

#[async_trait::async_trait]
impl RelayStore for Busy {
    async fn lease(&self, lease: &LeaseRequest) -> Result<Vec<Lane>, StoreError> {
        self.store.lease(lease).await
    }

    async fn read(&self, asks: &[FetchRequest]) -> Result<Vec<FetchedLane>, StoreError> {
        for _ in 0..4 {
            self.time.sleep(Duration::from_secs(30)).await;
        }
        self.store.read(asks).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        let troubles = entries
            .iter()
            .filter(|entry| matches!(entry, LaneWrite::Trouble { .. }));
        let troubles = u32::try_from(troubles.count()).expect("a few");
        self.troubles.fetch_max(troubles, Ordering::Relaxed);
        self.store.write(token, entries).await
    }
}

/// Counts what was recorded, and what was given up.
#[derive(Default)]
struct Counts {
    recorded: AtomicU32,
    given_up: AtomicU32,
}

impl Observer for Counts {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Recorded { .. } => &self.recorded,
            Observation::Trouble { .. } => &self.given_up,
            _ => return,
        }
        .fetch_add(1, Ordering::Relaxed);
    }
}

/// Lets a relay work on a busy store until it has recorded or given up so many, or a day has passed.
fn relay_from(orders: u32, after: Duration) -> (u32, u32, u32) {
    let (time, counts) = (Arc::new(ManualTime::default()), Arc::new(Counts::default()));
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    for order in 0..orders {
        let order = Append::order(&format!("order-{order}"));
        writer.append(&order).expect("appended");
    }
    writer.commit().expect("committed");
    time.pass(after);
    let until = time.now().plus(Duration::from_hours(24));
    let broker = Arc::new(Slow(time.clone()));
    let mut relay = relay(&time, broker, counts.clone());
    let busy = Arc::new(Busy {
        store,
        time: time.clone(),
        troubles: AtomicU32::new(0),
    });
    (relay.store, relay.settings.limits.records) = (busy.clone(), 10_000);
    let done = std::future::poll_fn(|_| {
        let counted = [&counts.recorded, &counts.given_up].map(|one| one.load(Ordering::Relaxed));
        match counted[0] > 0 || counted[1] >= orders || time.now() > until {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    });
    futures_executor::block_on(relay.run(done));
    let [recorded, given_up, at_once] =
        [&counts.recorded, &counts.given_up, &busy.troubles].map(|one| one.load(Ordering::Relaxed));
    (recorded, given_up, at_once)
}

/// Else everything that is read would be too late, and nothing would ever be sent.
#[test]
fn a_reading_that_takes_longer_than_the_lease_renews_it() {
    let (recorded, given_up, _) = relay_from(1, Duration::ZERO);
    assert_eq!((recorded, given_up), (1, 0));
}

/// One transaction for all of them might never end in time.
#[test]
fn many_events_are_given_up_part_by_part() {
    let (recorded, given_up, at_once) = relay_from(1_200, Duration::from_hours(24 * 365));
    assert_eq!((recorded, given_up, at_once), (0, 1_200, 500));
}

/// Else more relays would be of no use while there is much to do: every lane is busy then.
#[test]
fn a_relay_that_comes_while_all_is_busy_takes_part() {
    let time = Arc::new(ManualTime::default());
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    for order in 0..2_000 {
        let order = Append::order(&format!("order-{order}"));
        writer.append(&order).expect("appended");
    }
    writer.commit().expect("committed");
    let counts = [(); 2].map(|()| Arc::new(Counts::default()));
    let [first, second] = [1, 2].map(|number: u8| {
        let counts = counts[usize::from(number) - 1].clone();
        let mut relay = relay(&time, Arc::new(Slow(time.clone())), counts);
        (relay.store, relay.worker) = (store.clone(), format!("worker-{number}"));
        relay.token = ClaimToken::from_random([number; 16]);
        relay.settings.lease = Duration::from_secs(5);
        relay
    });
    let until = time.now().plus(Duration::from_hours(1));
    let done = || {
        std::future::poll_fn(|_| {
            let took_part = counts[1].recorded.load(Ordering::Relaxed) > 0;
            match took_part || time.now() > until {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
    };
    let both = futures_util::future::join(first.run(done()), second.run(done()));
    futures_executor::block_on(both);
    assert!(counts[1].recorded.load(Ordering::Relaxed) > 0);
}
