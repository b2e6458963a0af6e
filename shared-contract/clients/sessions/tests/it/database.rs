//! One migrated database and one unprivileged user for each test.

use outbound_persistence_postgres::PostgresStore;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _, PgPool};
use std::time::Duration;
use tokio::time::{interval, timeout};

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// Creates the test service's tables, and registers its event type with the outbox, for a topic of
/// one partition and with a schema that accepts anything.
/// `external` stands for another system: handlers write to it outside their transaction.
const BUSINESS: &str = r#"
    CREATE TABLE orders (command text PRIMARY KEY, session text, customer text, cents bigint CHECK (cents > 0));
    CREATE TABLE external (kind text, command text);
    GRANT ALL ON orders, external TO countersign_business;
    SELECT countersign.publish_destination('shop-events', 'shop.events', 1, 1000000);
    SELECT countersign.publish_contract('shop.order.placed', 1, 'shop-events', 'order', true, '7 days', 'internal', '{}');
"#;

pub(crate) struct SessionDatabase {
    /// The name of the database and of the service's user.
    pub(crate) name: String,
    /// Connects as the database's owner, for setup and assertions.
    pub(crate) owner: PgPool,
}

impl SessionDatabase {
    pub(crate) async fn create() -> Self {
        let name = format!("sessions_{}", uuid::Uuid::new_v4().simple());
        testkit::postgres::create_migrated(&name).await;
        let owner = pool(server().database(&name));
        let database = Self { name, owner };
        database.execute(BUSINESS).await;
        let user = "LOGIN PASSWORD 'test' IN ROLE countersign_session, countersign_business";
        administer(format!("CREATE ROLE {} {user}", database.name)).await;
        database
    }

    pub(crate) async fn migrate(&self) {
        let store = PostgresStore::new(server().database(&self.name), 1);
        store.migrate().await.unwrap();
    }

    pub(crate) async fn execute(&self, sql: &str) {
        self.owner.execute(AssertSqlSafe(sql)).await.unwrap();
    }

    /// Counts the rows of `FROM rows`.
    pub(crate) async fn count(&self, rows: &str) -> i64 {
        let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
        count.fetch_one(&self.owner).await.unwrap()
    }

    /// Waits until `FROM rows` has a row.
    pub(crate) async fn wait_for(&self, rows: &str) {
        let found = async {
            let mut poll = interval(Duration::from_millis(50));
            while self.count(rows).await == 0 {
                poll.tick().await;
            }
        };
        timeout(DEADLINE, found).await.expect(rows);
    }

    /// The committed orders and outbox events.
    pub(crate) async fn orders_and_events(&self) -> (i64, i64) {
        (self.count("orders").await, self.count("countersign.outbox_event").await)
    }

    /// Ends the lease of every running command, so that a worker can recover it at once.
    pub(crate) async fn expire_leases(&self) {
        self.execute(
            "UPDATE countersign.command_pending SET owned_until = now() WHERE owner IS NOT NULL",
        )
        .await;
    }

    /// A failed test leaves its database for inspection.
    pub(crate) async fn remove(self) {
        testkit::postgres::drop_database(&self.name).await;
        administer(format!("DROP ROLE {}", self.name)).await;
    }
}

/// Connects as the service's user.
pub(crate) fn service_pool(name: &str) -> PgPool {
    pool(server().database(name).username(name).password("test"))
}

async fn administer(sql: String) {
    let mut connection = server().connect().await.unwrap();
    connection.execute(AssertSqlSafe(sql)).await.unwrap();
}

fn pool(options: PgConnectOptions) -> PgPool {
    PgPoolOptions::new().max_connections(2).connect_lazy_with(options)
}

fn server() -> PgConnectOptions {
    testkit::postgres::server().parse().unwrap()
}
