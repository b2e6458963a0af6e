//! Runs the conformance suites, the tests that every outbox store must pass, against PostgreSQL.
//! The `conformance::` macros generate one test per case.

use crate::test_db::{Login, TestDatabase, destinations};
use application_core::inbox::ports::EventLog;
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::relay::ports::RelayStore;
use conformance::fixture;
use conformance::suite::{Append, AppendError, StoreCase, StoreSubject, Writer};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::TenantMode;
use outbound_persistence_postgres::PostgresStore;
use sessions_core::ports::CommandStore;
use sqlx::postgres::{PgConnection, PgDatabaseError};
use sqlx::{Connection as _, Executor as _, Row as _};
use std::sync::Arc;
use std::time::Duration;

/// The store under test, connected once as the relay's database user and once as an operator's.
struct Subject<'p> {
    test_db: &'p TestDatabase,
    relay: PostgresStore,
    operator: PostgresStore,
}

#[async_trait::async_trait]
impl sessions_conformance::Subject for Subject<'_> {
    fn commands(&self) -> &dyn CommandStore {
        &self.operator
    }

    async fn restarted(&self) -> Arc<dyn CommandStore> {
        Arc::new(self.test_db.store(Login::Operator))
    }

    async fn pass(&self, time: Duration) {
        StoreSubject::pass(self, time).await;
    }
}

#[async_trait::async_trait]
impl StoreSubject for Subject<'_> {
    fn relay(&self) -> &dyn RelayStore {
        &self.relay
    }

    fn operator(&self) -> &dyn OperatorStore {
        &self.operator
    }

    fn view(&self) -> &dyn OperatorView {
        &self.operator
    }

    async fn begin(&self) -> Box<dyn Writer> {
        let mut session = self.test_db.session(Login::Business).await;
        session.execute("BEGIN").await.expect("a transaction");
        Box::new(Business(session))
    }

    async fn publish(&self, tenants: TenantMode) {
        let destinations = destinations(tenants);
        let published = self.operator.publish(&destinations, &[], Duration::from_secs(10));
        published.await.expect("published");
    }

    /// Lets time pass, by moving the stored timestamps back.
    async fn pass(&self, time: Duration) {
        let mut session = self.test_db.session(Login::Owner).await;
        for (table, column) in [
            ("outbox_event", "created_at"),
            ("outbox_waiting", "since"),
            ("outbox_worker", "lease_until"),
            ("outbox_lane", "owned_since"),
            ("outbox_window", "written_at"),
            ("outbox_delivery", "written_at"),
            ("outbox_log", "logged_at"),
            ("inbox_lease", "lease_until"),
            ("outbox_bulk", "paced_to"),
            ("command_pending", "owned_until"),
        ] {
            let backdate = format!(
                "UPDATE countersign.{table} SET {column} = {column} - $1 * interval '1 second'"
            );
            let backdate = sqlx::query(sqlx::AssertSqlSafe(backdate)).bind(time.as_secs_f64());
            backdate.execute(&mut session).await.expect("backdated");
        }
    }

    fn event_log(&self) -> Option<&dyn EventLog> {
        Some(&self.relay)
    }

    fn login(&self) -> Option<&str> {
        Some("countersign_test_business")
    }

    /// The number of audited operator actions.
    async fn acts(&self) -> u64 {
        let mut session = self.test_db.session(Login::Reader).await;
        let count = session
            .fetch_one("SELECT count(*) FROM countersign.outbox_audit")
            .await
            .expect("audited");
        count.get::<i64, _>(0).unsigned_abs()
    }
}

/// A business service's transaction; the server ends it with its session.
struct Business(PgConnection);

#[async_trait::async_trait]
impl Writer for Business {
    async fn append(&mut self, append: &Append) -> Result<String, AppendError> {
        // An append gives the schema's hash to declare that it has validated its payload.
        let schema =
            fixture::contract(&append.contract, append.version).filter(|_| append.prevalidated);
        let schema = schema.map(|contract| Sha256Digest::of(contract.schema.as_bytes()).to_hex());
        let query = sqlx::query(
            "SELECT countersign.append($1, $2, $3, sequence => $4, event_index => $5, version => $6, \
             event_id => $7, tenant_id => $8, schema_sha256 => $9, causation_id => $10)",
        );

        let appended = query
            .bind(&append.contract)
            .bind(&append.aggregate_id)
            .bind(&append.payload)
            .bind(append.sequence)
            .bind(append.event_index)
            .bind(append.version.cast_signed())
            .bind(&append.event_id)
            .bind(&append.tenant_id)
            .bind(schema)
            .bind(&append.causation_id)
            .fetch_one(&mut self.0)
            .await;
        appended.map(|row| row.get(0)).map_err(|error| refusal(&error))
    }

    /// COMMIT of an aborted transaction silently rolls back, so this checks for an abort first.
    async fn commit(mut self: Box<Self>) -> Result<(), AppendError> {
        self.0.execute("SELECT 1").await.map_err(|_| AppendError::Spoilt)?;
        self.0.execute("COMMIT").await.expect("committed");
        Ok(())
    }

    async fn rollback(mut self: Box<Self>) {
        self.0.execute("ROLLBACK").await.expect("rolled back");
        self.0.close().await.expect("closed");
    }
}

/// Classifies a failed append. CS001 means invalid arguments, and its detail has one line of
/// `FIELD: problem` for each.
fn refusal(error: &sqlx::Error) -> AppendError {
    let details =
        error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    let details = details.unwrap_or_else(|| panic!("the server did not answer: {error}"));

    match details.code() {
        "CS001" => {
            let findings = details.detail().unwrap_or_default().lines();
            let fields =
                findings.map(|finding| finding.split(':').next().unwrap_or_default().to_owned());
            AppendError::Refused(fields.collect())
        }
        "CS002" => AppendError::Frozen,
        "23505" => AppendError::Duplicate,
        _ => panic!("{error}"),
    }
}

impl<'p> Subject<'p> {
    fn new(test_db: &'p TestDatabase) -> Self {
        let relay = test_db.store(Login::Relay);
        Self { test_db, relay, operator: test_db.store(Login::Operator) }
    }
}

/// Runs one case of a suite in a new database.
fn run(_case_name: &str, case: StoreCase) {
    crate::test_db::run(async |test_db| case(&Subject::new(test_db)).await);
}

fn run_commands(case: sessions_conformance::Case) {
    crate::test_db::run(async |test_db| case(&Subject::new(test_db)).await);
}

conformance::store!(run);
sessions_conformance::command_store!(run_commands);
conformance::event_log!(run);

#[test]
fn the_catalog_publishes_atomically() {
    crate::test_db::run(async |test_db| {
        conformance::suite::catalog::publishes_atomically(&test_db.store(Login::Operator)).await;
    });
}
