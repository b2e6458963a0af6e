//! A lane may send a second batch before the first is acknowledged. In a worker with more than 16
//! lanes, it does so only with a backlog, because many small batches would queue at the broker.

use crate::times::relay;
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, FetchRequest, LaneWrite, LeaseRequest, PublishResult, RelayBroker, RelayStore,
    TopicCheck, WriteOutcome,
};
use application_core::relay::{Observation, RelayObserver};
use application_core::store::StoreError;
use conformance::store::FakeStore;
use conformance::suite::Append;
use conformance::time::ManualTime;
use domain_core::failure::Failure;
use domain_core::identity::ClaimToken;
use domain_core::lane::Lane;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};

const FEW_LANES: usize = 16;
const MANY_LANES: usize = FEW_LANES + 1;
/// The batch limit of the test relay.
const FULL_BATCH: usize = 10;
const BURSTS: usize = 3;
const SMALL_BURST: usize = 3;
/// More events than two full batches hold.
const BACKLOG: usize = 25;
/// Enough polls for the relay to fetch a burst and send what it can.
const POLLS_PER_BURST: usize = 20;

/// Records the size of each batch, and acknowledges none.
#[derive(Default)]
struct UnresponsiveBroker(Mutex<Vec<usize>>);

#[async_trait::async_trait]
impl RelayBroker for UnresponsiveBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        self.0.lock().expect("one thread").push(batch.events.len());
        pending().boxed()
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

impl RelayObserver for UnresponsiveBroker {
    fn observe(&self, _: Observation) {}
}

/// Limits how many lanes the relay owns. It keeps the last `lanes` of the leased ones, because the
/// events that the tests append go to one of those.
struct LaneLimitedStore {
    inner: Arc<dyn RelayStore>,
    lanes: usize,
}

#[async_trait::async_trait]
impl RelayStore for LaneLimitedStore {
    async fn lease(
        &self,
        request: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        let mut leased = self.inner.lease(request, routes).await?;
        leased.lanes.drain(..leased.lanes.len() - self.lanes);
        Ok(leased)
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        self.inner.read(requests, activity).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        writes: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        self.inner.write(token, writes).await
    }
}

/// The size of each batch in flight after [`BURSTS`] commits, each with `burst` events of one
/// aggregate. There are more bursts than the two batches that a lane may have in flight.
fn batch_sizes_in_flight(lanes: usize, burst: usize) -> Vec<usize> {
    let (time, broker) = (Arc::new(ManualTime::default()), Arc::new(UnresponsiveBroker::default()));
    let planted_bug = None;
    let store = FakeStore::new(time.clone(), planted_bug);
    let observer = broker.clone();
    let mut relay = relay(&time, broker.clone(), observer);
    relay.store = Arc::new(LaneLimitedStore { inner: store.clone(), lanes });

    let mut run = pin!(relay.run(pending()));
    for _ in 0..BURSTS {
        let mut writer = store.begin();
        for _ in 0..burst {
            writer.append(&Append::order("order-1")).expect("appended");
        }
        writer.commit().expect("committed");
        for _ in 0..POLLS_PER_BURST {
            assert!(run.as_mut().now_or_never().is_none());
        }
    }
    broker.0.lock().expect("one thread").clone()
}

#[test]
fn one_of_few_lanes_sends_a_second_batch() {
    assert_eq!(batch_sizes_in_flight(FEW_LANES, SMALL_BURST), [SMALL_BURST; 2]);
}

#[test]
fn one_of_many_lanes_sends_a_second_batch_only_with_a_backlog() {
    assert_eq!(batch_sizes_in_flight(MANY_LANES, SMALL_BURST), [SMALL_BURST]);
    assert_eq!(batch_sizes_in_flight(MANY_LANES, BACKLOG), [FULL_BATCH; 2]);
}
