//! The in-memory store, broker and inbox must pass the same conformance suites as the real
//! adapters, because the simulations rely on them. Each `conformance::…!` macro generates one test
//! per case of its suite, which passes the case's name and function to the given runner. A
//! `…Subject` trait is a suite's access to the implementation under test.

use application_core::inbox::ports::{Consumer, EventLog, Inbox};
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::relay::ports::{RelayBroker, RelayStore};
use conformance::broker::{Cluster, FakeBroker, Faults, UNACCEPTABLE};
use conformance::fixture::LOGIN;
use conformance::store::FakeStore;
use conformance::suite::{
    Arrived, BrokerCase, BrokerSubject, InboxCase, InboxSubject, StoreCase, StoreSubject, Writer,
};
use conformance::time::ManualTime;
use domain_core::identity::{LogicalDestinationId, TenantMode};
use domain_core::lane::Lane;
use std::sync::Arc;
use std::time::Duration;

/// The id of the event for which the inbox suite expects its handler to fail.
const FAILING_EVENT_ID: &str = "bad";
/// The number of seeds under which each broker case runs.
const BROKER_SEEDS: u64 = 50;

/// The in-memory store with its clock, for the store and inbox suites.
struct Fake {
    time: Arc<ManualTime>,
    store: Arc<FakeStore>,
}

impl Fake {
    fn new() -> Self {
        let time = Arc::new(ManualTime::default());
        let planted_bug = None;
        let store = FakeStore::new(time.clone(), planted_bug);
        Self { time, store }
    }
}

#[async_trait::async_trait]
impl StoreSubject for Fake {
    fn relay(&self) -> &dyn RelayStore {
        self.store.as_ref()
    }

    fn operator(&self) -> &dyn OperatorStore {
        self.store.as_ref()
    }

    fn view(&self) -> &dyn OperatorView {
        self.store.as_ref()
    }

    async fn begin(&self) -> Box<dyn Writer> {
        Box::new(self.store.begin())
    }

    /// Sets whether appends must, may or must not name a tenant.
    async fn publish(&self, tenants: TenantMode) {
        self.store.publish(tenants);
    }

    async fn pass(&self, time: Duration) {
        self.time.pass(time);
    }

    /// The number of audited operator actions.
    async fn acts(&self) -> u64 {
        self.store.acts()
    }

    fn login(&self) -> Option<&str> {
        Some(LOGIN)
    }

    fn event_log(&self) -> Option<&dyn EventLog> {
        Some(self.store.as_ref())
    }
}

fn run_store(_name: &str, case: StoreCase) {
    futures_executor::block_on(case(&Fake::new()));
}

conformance::store!(run_store);
conformance::event_log!(run_store);

struct FakeCluster {
    cluster: Arc<Cluster>,
    broker: FakeBroker,
}

#[async_trait::async_trait]
impl BrokerSubject for FakeCluster {
    fn broker(&self) -> &dyn RelayBroker {
        &self.broker
    }

    fn lanes(&self) -> [Lane; 2] {
        [0, 1].map(|number| Lane {
            number,
            destination: LogicalDestinationId::parse("shop-events").expect("valid"),
            partition: number,
        })
    }

    /// The fake broker rejects every event that contains the text `UNACCEPTABLE`.
    fn refused_payload(&self) -> String {
        format!(r#"{{"{UNACCEPTABLE}":1}}"#)
    }

    async fn log(&self, lane: &Lane) -> Vec<Arrived> {
        self.cluster.log(lane.number)
    }
}

/// Runs a case under many seeds, with and without faults.
fn run_broker(_name: &str, case: BrokerCase) {
    for seed in 0..BROKER_SEEDS {
        let cluster = Cluster::new(Arc::new(ManualTime::default()), seed);
        // The coprime moduli combine the fault rates in many ways. A rate of 0 disables its fault.
        cluster.set_faults(Faults {
            lost_one_in: seed % 7 * 5,
            late_one_in: seed % 5 * 10,
            full_one_in: seed % 3 * 10,
            ..Faults::default()
        });
        let planted_bug = None;
        let broker = FakeBroker::new(cluster.clone(), planted_bug);
        futures_executor::block_on(case(&FakeCluster { cluster, broker }));
    }
}

conformance::broker!(run_broker);

#[async_trait::async_trait]
impl InboxSubject for Fake {
    fn inbox(&self, consumer: &Consumer, most_stored: u32) -> Arc<dyn Inbox> {
        Arc::new(self.store.inboxes.inbox(consumer, most_stored))
    }

    fn operator(&self) -> &dyn OperatorStore {
        self.store.as_ref()
    }

    fn view(&self) -> &dyn OperatorView {
        self.store.as_ref()
    }

    /// Makes the handler succeed for every event. `bad` is the set of ids for which it fails.
    fn mend(&self) {
        self.store.inboxes.bad().clear();
    }

    async fn effects(&self) -> Vec<String> {
        self.store.inboxes.effects()
    }

    async fn pass(&self, time: Duration) {
        self.time.pass(time);
    }

    async fn acts(&self) -> u64 {
        self.store.acts()
    }
}

fn run_inbox(_name: &str, case: InboxCase) {
    let fake = Fake::new();
    fake.store.inboxes.bad().insert(FAILING_EVENT_ID.to_owned());
    futures_executor::block_on(case(&fake));
}

conformance::inbox!(run_inbox);
