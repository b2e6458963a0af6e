//! Runs the conformance suite, the tests that every outbox store must pass, against SQLite.

use crate::database::{self, TestDatabase};
use application_core::operator::ports::{OperatorStore, OperatorView};
use application_core::relay::ports::PublishedContract;
use application_core::relay::ports::RelayStore;
use conformance::fixture::{self, CONTRACTS, HORIZON, SENSITIVITY};
use conformance::suite::{Append, AppendError, StoreCase, StoreSubject, Writer};
use countersign::{Error, Writer as _};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::TenantMode;
use sessions_core::ports::CommandStore;
use sqlx::{AssertSqlSafe, Sqlite, Transaction};
use std::sync::Arc;
use std::time::Duration;

/// The store under test, as the suite sees it.
struct Subject(TestDatabase);

#[async_trait::async_trait]
impl sessions_conformance::Subject for Subject {
    fn commands(&self) -> &dyn CommandStore {
        &self.0.store
    }

    async fn restarted(&self) -> Arc<dyn CommandStore> {
        Arc::new(self.0.open().await)
    }

    async fn pass(&self, time: Duration) {
        StoreSubject::pass(self, time).await;
    }
}

#[async_trait::async_trait]
impl StoreSubject for Subject {
    fn relay(&self) -> &dyn RelayStore {
        &self.0.store
    }

    fn operator(&self) -> &dyn OperatorStore {
        &self.0.store
    }

    fn view(&self) -> &dyn OperatorView {
        &self.0.store
    }

    async fn begin(&self) -> Box<dyn Writer> {
        let tx = self.0.business.begin().await.expect("begun");
        Box::new(Business { tx, appends: 0 })
    }

    async fn publish(&self, tenants: TenantMode) {
        let published = self.0.store.publish(&published(), 1_000_000, tenants).await;
        published.expect("published");
    }

    /// Lets time pass, by moving the stored timestamps back.
    async fn pass(&self, time: Duration) {
        for (table, column) in [
            ("outbox_event", "created_at"),
            ("outbox_waiting", "since"),
            ("outbox_lane", "owned_since"),
            ("outbox_lane", "lease_until"),
            ("outbox_window", "written_at"),
            ("outbox_delivery", "written_at"),
            ("outbox_bulk", "paced_to"),
            ("command_pending", "owned_until"),
        ] {
            let back = format!("UPDATE {table} SET {column} = {column} - $1");
            let back = sqlx::query(AssertSqlSafe(back))
                .bind(i64::try_from(time.as_micros()).expect("short"));
            back.execute(&self.0.business).await.expect("everything stored is older now");
        }
    }

    /// The number of audited operator actions.
    async fn acts(&self) -> u64 {
        let acts =
            sqlx::query_scalar("SELECT count(*) FROM outbox_audit").fetch_one(&self.0.business);
        acts.await.expect("audited")
    }

    fn one_lane(&self) -> bool {
        true
    }
}

/// A business service's transaction, and how many events it has appended.
struct Business {
    tx: Transaction<'static, Sqlite>,
    appends: u32,
}

#[async_trait::async_trait]
impl Writer for Business {
    async fn append(&mut self, append: &Append) -> Result<String, AppendError> {
        self.appends += 1;
        // The writer needs an event id, so make up a unique one if the suite gives none.
        let event_id = append.event_id.clone().unwrap_or_else(|| {
            let now = std::time::Instant::now();
            let unique = format!("{}-{}-{now:?}", append.aggregate_id.trim(), self.appends);
            Sha256Digest::of(unique.as_bytes()).to_hex()
        });

        // An append gives the schema's hash to declare that it has validated its payload.
        let schema =
            fixture::contract(&append.contract, append.version).filter(|_| append.prevalidated);
        let schema = schema.map(|contract| Sha256Digest::of(contract.schema.as_bytes()).to_hex());
        let event = countersign::Append {
            aggregate_id: &append.aggregate_id,
            sequence: append.sequence,
            event_id: &event_id,
            schema_sha256: schema.as_deref(),
            index: append.event_index,
            causation_id: append.causation_id.as_deref(),
            tenant_id: append.tenant_id.as_deref(),
            ..database::append(&append.contract, append.version.cast_signed(), &append.payload)
        };

        match self.tx.append(&event).await {
            Ok(()) => Ok(event_id),
            Err(Error::Refused(findings)) => {
                // Each finding starts with the name of the invalid field.
                let fields = findings
                    .0
                    .iter()
                    .map(|finding| finding.split(':').next().unwrap_or_default().to_owned());
                Err(AppendError::Refused(fields.collect()))
            }
            Err(Error::Frozen) => Err(AppendError::Frozen),
            Err(Error::Exists(_)) => Err(AppendError::Duplicate),
            Err(error) => panic!("{error:?}"),
        }
    }

    async fn commit(self: Box<Self>) -> Result<(), AppendError> {
        self.tx.commit().await.map_err(|_| AppendError::Spoilt)
    }

    async fn rollback(self: Box<Self>) {
        self.tx.rollback().await.expect("rolled back");
    }
}

fn published() -> [PublishedContract; 3] {
    CONTRACTS.map(|contract| PublishedContract {
        name: contract.id.to_owned(),
        version: contract.version,
        destination: contract.destination.to_owned(),
        aggregate: contract.aggregate_type.to_owned(),
        ordered: contract.ordered,
        requeue_horizon: HORIZON,
        sensitivity: SENSITIVITY.to_owned(),
        schema: contract.schema.to_owned(),
    })
}

fn run(_: &str, case: StoreCase) {
    database::run(&published(), async |database| case(&Subject(database)).await);
}

fn run_commands(case: sessions_conformance::Case) {
    database::run(&published(), async |database| case(&Subject(database)).await);
}

conformance::store!(run);
sessions_conformance::command_store!(run_commands);

#[test]
fn the_catalog_publishes_atomically() {
    database::run(&[], async |database| {
        conformance::suite::catalog::publishes_atomically(&database.store).await;
    });
}
