//! Gives each test its own database, copied from a template on the shared server.
//!
//! Invariant: a test touches no other database, and each component runs with only its own role's privileges.

use application_core::relay::ports::PublishedContract;
use conformance::fixture::{CONTRACTS, DESTINATIONS, HORIZON, SENSITIVITY};
use domain_core::identity::TenantMode;
use outbound_persistence_postgres::{Destination, PostgresStore};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use std::time::Duration;
use testkit::wait::within;

const VARIABLE: &str = "COUNTERSIGN_TEST_POSTGRES_URL";

/// What the next release may do to each table. All that is tested here is tested beside it.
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

/// A runtime for one test.
pub(crate) fn run(test: impl AsyncFnOnce(&TestDatabase)) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let test_db = TestDatabase::create().await;
        test(&test_db).await;
        test_db.remove().await;
    });
}

/// The server, with the rights to create databases and roles.
fn server() -> PgConnectOptions {
    let url = testkit::environment(VARIABLE);
    let options: PgConnectOptions = url
        .parse()
        .unwrap_or_else(|_| panic!("{VARIABLE} is not a PostgreSQL URL"));
    options
        .options([("synchronous_commit", "off")])
        .disable_statement_logging()
}

impl TestDatabase {
    /// A migrated database with the fixture's contracts.
    pub(crate) async fn create() -> Self {
        let name = testkit::unique_name("countersign_test");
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
        match Login::UNPRIVILEGED
            .iter()
            .find(|(other, _)| *other == login)
        {
            Some((_, role)) => options
                .username(&format!("countersign_test_{role}"))
                .password("test"),
            None => options,
        }
    }

    /// A session past the store.
    pub(crate) async fn session(&self, login: Login) -> PgConnection {
        self.options(login).connect().await.expect("a session")
    }

    /// Waits until somebody in this database waits for another.
    pub(crate) async fn somebody_waits(&self) {
        let mut session = self.session(Login::Owner).await;
        let waits = "SELECT EXISTS (SELECT FROM pg_stat_activity
                                     WHERE datname = current_database() AND wait_event_type = 'Lock')";
        // The stores of these tests wait for 54 seconds.
        within(
            Duration::from_secs(50),
            "a session waits for a lock",
            async || {
                let found = sqlx::query_scalar::<_, bool>(waits).fetch_one(&mut session);
                found.await.expect("an answer").then_some(())
            },
        )
        .await;
    }

    /// The store, with somebody's rights.
    pub(crate) fn store(&self, login: Login) -> PostgresStore {
        // Fifty at once share the connections, however slow the machine.
        PostgresStore::with_deadline(self.options(login), 8, Duration::from_mins(1))
    }
}

/// Migrates the template of these tests, and creates a user for each role.
async fn fill_template(url: &str) {
    fill(&PostgresStore::new(url.parse().expect("a URL"), 1)).await;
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

pub(crate) async fn fill(store: &PostgresStore) {
    store.migrate().await.expect("migrated");
    store
        .migrate()
        .await
        .expect("migrated again, which changes nothing");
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
        .publish(
            &destinations(TenantMode::Optional),
            &contracts,
            Duration::from_secs(10),
        )
        .await
        .expect("published");
    store.close().await;
}
