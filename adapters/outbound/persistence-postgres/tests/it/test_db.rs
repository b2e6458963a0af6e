//! Gives each test its own database, copied from a template on the shared server.
//!
//! Invariant: a test touches no other database, and each component runs with only its own role's
//! privileges.

use application_core::relay::ports::PublishedContract;
use conformance::fixture::{CONTRACTS, DESTINATIONS, HORIZON, SENSITIVITY};
use domain_core::identity::TenantMode;
use outbound_persistence_postgres::{Destination, PostgresStore};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use std::time::Duration;
use testkit::wait::within;

/// Adds a column to every table, as a later release might.
/// The template includes it, so the tests cover that case.
pub(crate) const ADD_COLUMNS: &str = "
    DO $$ DECLARE one regclass; BEGIN
        FOR one IN SELECT oid FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relkind IN ('r', 'p')
               AND NOT relispartition LOOP
            EXECUTE format('ALTER TABLE %s ADD COLUMN added_%s text', one, pg_current_xact_id());
            COMMIT;
        END LOOP;
    END $$";

/// A database user: the owner, or a user that has been granted one of the roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Login {
    Owner,
    Business,
    Consumer,
    Relay,
    Operator,
    Reader,
}

impl Login {
    const UNPRIVILEGED: [(Self, &str); 5] = [
        (Self::Business, "business"),
        (Self::Consumer, "consumer"),
        (Self::Relay, "relay"),
        (Self::Operator, "operator"),
        (Self::Reader, "reader"),
    ];
}

/// One test's own database.
pub(crate) struct TestDatabase {
    name: String,
}

/// Runs a test with its own runtime and database.
pub(crate) fn run(test: impl AsyncFnOnce(&TestDatabase)) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let test_db = TestDatabase::create().await;
        test(&test_db).await;
        test_db.remove().await;
    });
}

/// The shared server's superuser options.
fn server() -> PgConnectOptions {
    let url = testkit::postgres::server();
    let options: PgConnectOptions = url.parse().expect("a PostgreSQL URL");
    options.options([("synchronous_commit", "off")]).disable_statement_logging()
}

impl TestDatabase {
    /// A migrated database with the fixture's contracts.
    pub(crate) async fn create() -> Self {
        let name = testkit::unique_name("countersign_test");
        // The template is rebuilt when this value changes.
        let key = (DESTINATIONS, CONTRACTS.len(), ADD_COLUMNS);
        testkit::postgres::create_from_template(&name, key, fill_template).await;
        Self { name }
    }

    async fn remove(&self) {
        testkit::postgres::drop_database(&self.name).await;
    }

    /// The connection options of a database user.
    pub(crate) fn options(&self, login: Login) -> PgConnectOptions {
        let options = server().database(&self.name);
        match Login::UNPRIVILEGED.iter().find(|(other, _)| *other == login) {
            Some((_, role)) => {
                options.username(&format!("countersign_test_{role}")).password("test")
            }
            None => options,
        }
    }

    /// A direct connection that bypasses the store.
    pub(crate) async fn session(&self, login: Login) -> PgConnection {
        self.options(login).connect().await.expect("a session")
    }

    /// Waits until a session in this database is blocked on a lock.
    pub(crate) async fn await_lock_wait(&self) {
        let mut session = self.session(Login::Owner).await;
        let waits = "SELECT EXISTS (SELECT FROM pg_stat_activity
                                     WHERE datname = current_database() AND wait_event_type = 'Lock')";
        // The stores of these tests wait for 48 seconds.
        within(Duration::from_secs(45), "a session waits for a lock", async || {
            let found = sqlx::query_scalar::<_, bool>(waits).fetch_one(&mut session);
            found.await.expect("a database response").then_some(())
        })
        .await;
    }

    /// A store that connects as this user.
    pub(crate) fn store(&self, login: Login) -> PostgresStore {
        // A long deadline, because some tests share the eight connections among fifty concurrent
        // calls.
        PostgresStore::with_deadline(self.options(login), 8, Duration::from_mins(1))
    }
}

/// Migrates the template of these tests, and creates a user for each role.
async fn fill_template(url: &str) {
    migrate_and_publish(&PostgresStore::new(url.parse().expect("a URL"), 1)).await;
    testkit::postgres::execute(url, ADD_COLUMNS).await;
    for (_, role) in Login::UNPRIVILEGED {
        let create = format!(
            "DO $$ BEGIN CREATE ROLE countersign_test_{role} LOGIN PASSWORD 'test' IN ROLE countersign_{role};
             EXCEPTION WHEN duplicate_object THEN END $$"
        );
        testkit::postgres::execute(url, &create).await;
    }
}

/// The fixture's destinations, for events with or without tenants.
pub(crate) fn destinations(tenants: TenantMode) -> [Destination; 2] {
    DESTINATIONS.map(|(name, partitions)| Destination {
        name: name.to_owned(),
        topic: name.replace('-', "."),
        partitions,
        maximum_payload_bytes: 1_000_000,
        tenants,
    })
}

/// Migrates the schema, stores the fixture's destinations and contracts (event types), and closes
/// the store.
pub(crate) async fn migrate_and_publish(store: &PostgresStore) {
    store.migrate().await.expect("migrated");
    store.migrate().await.expect("migrated again, which changes nothing");
    let contracts = CONTRACTS.map(|contract| PublishedContract {
        name: contract.id.to_owned(),
        version: contract.version,
        destination: contract.destination.to_owned(),
        aggregate: contract.aggregate_type.to_owned(),
        ordered: contract.ordered,
        requeue_horizon: HORIZON,
        sensitivity: SENSITIVITY.to_owned(),
        schema: contract.schema.to_owned(),
    });

    store
        .publish(&destinations(TenantMode::Optional), &contracts, Duration::from_secs(10))
        .await
        .expect("published");
    store.close().await;
}
