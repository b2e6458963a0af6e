//! A temporary database file for each test.

use application_core::relay::ports::PublishedContract;
use countersign::{Append, Contract};
use domain_core::identity::TenantMode;
use outbound_persistence_sqlite::SqliteStore;
use sqlx::SqlitePool;
use sqlx::sqlite::SqliteConnectOptions;
use tempfile::TempDir;

const FILE: &str = "business.db";

pub(crate) struct TestDatabase {
    pub(crate) store: SqliteStore,
    /// The application's own connections, with the driver's defaults.
    pub(crate) business: SqlitePool,
    folder: TempDir,
}

impl TestDatabase {
    /// Reopens the file, as a new process would.
    pub(crate) async fn open(&self) -> SqliteStore {
        let file = self.folder.path().join(FILE);
        SqliteStore::open(file).await.expect("opened")
    }
}

/// Runs a test with an empty outbox that knows these contracts.
pub(crate) fn run<F: Future<Output = ()>>(
    contracts: &[PublishedContract],
    test: impl FnOnce(TestDatabase) -> F,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join(FILE);
        let store = SqliteStore::open(&file).await.expect("opened");
        store.publish(contracts, 1_000_000, TenantMode::Optional).await.expect("published");
        let business = SqlitePool::connect_lazy_with(SqliteConnectOptions::new().filename(&file));
        let database = TestDatabase { store, business, folder };
        test(database).await;
    });
}

/// An append with only the required arguments.
pub(crate) fn append<'a>(contract: &str, version: i32, payload: &'a str) -> Append<'a> {
    let name = Box::leak(contract.into());
    Append {
        contract: Box::leak(Box::new(Contract::new(name, version, ""))),
        aggregate_id: "a",
        sequence: None,
        event_id: "e",
        payload,
        schema_sha256: None,
        index: 0,
        occurred_at: None,
        correlation_id: None,
        causation_id: None,
        traceparent: None,
        tracestate: None,
        tenant_id: None,
    }
}
