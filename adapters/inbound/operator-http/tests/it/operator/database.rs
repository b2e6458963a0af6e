//! The API and the console on a PostgreSQL database of one test, with the operator role's
//! privileges.

use crate::harness::{BASE, TOKEN, action_body, call, get, post};
use application_core::inbox::ports::{Handler, Inbox as _};
use application_core::operator::ports::OperatorStore as _;
use application_core::operator::{Principal, Reach};
use application_core::relay::ports::PublishedContract;
use axum::Router;
use conformance::fixture::{CONTRACTS, DESTINATIONS, HORIZON, SENSITIVITY};
use conformance::suite::inbox::{consumer, event};
use domain_core::identity::{TenantMode, TenantScope};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::permission::Permission;
use inbound_operator_http::{Authenticator, surface};
use outbound_persistence_postgres::{Destination, PostgresStore};
use serde_json::{Value, json};
use sessions_core::Host;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _, Postgres, Transaction};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct OperatorDatabase {
    owner: PgConnectOptions,
    pub(super) store: Arc<PostgresStore>,
}

/// Runs a test on a new, migrated database that has the fixture's destinations and contracts.
pub(super) async fn with_database(test: impl AsyncFnOnce(&OperatorDatabase)) {
    let url = testkit::postgres::server();
    let server: PgConnectOptions = url.parse().unwrap();
    let name = format!("operators_{}", uuid::Uuid::new_v4().simple());
    testkit::postgres::create_migrated(&name).await;
    let owner = server.database(&name);
    publish(&store(owner.clone())).await;
    let operator = owner.clone().options([("role", "countersign_operator")]);
    let store = Arc::new(store(operator));
    test(&OperatorDatabase { owner, store }).await;
    testkit::postgres::drop_database(&name).await;
}

fn store(options: PgConnectOptions) -> PostgresStore {
    let connections = 4;
    PostgresStore::with_deadline(options, connections, Duration::from_mins(1))
}

/// Stores the fixture's destinations and contracts.
async fn publish(store: &PostgresStore) {
    let destinations = DESTINATIONS.map(|(name, partitions)| Destination {
        name: name.to_owned(),
        topic: name.replace('-', "."),
        partitions,
        maximum_payload_bytes: 1_000,
        tenants: TenantMode::Optional,
    });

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
    let published = store.publish(&destinations, &contracts, Duration::from_secs(10));
    published.await.unwrap();
}

impl OperatorDatabase {
    /// The routes, for an operator with every permission.
    pub(super) fn operator(&self, name: &str) -> Router {
        self.principal(Principal::owner(name.parse().unwrap()))
    }

    pub(super) fn principal(&self, principal: Principal) -> Router {
        self.with_authenticator(Authenticator::for_one(TOKEN, principal))
    }

    /// The routes, for an operator with these permissions, who is limited to a tenant if one is
    /// given.
    pub(super) fn role(&self, permissions: &[Permission], tenant: Option<&str>) -> Router {
        let only = |tenant| Reach::Only([TenantScope::from_stored(tenant).unwrap()].into());
        self.principal(Principal {
            permissions: permissions.iter().copied().collect(),
            tenants: tenant.map_or(Reach::All, only),
            ..Principal::owner("grace".parse().unwrap())
        })
    }

    pub(super) fn with_authenticator(&self, authenticator: Authenticator) -> Router {
        let operators = inbound_operator_http::Api::new(&self.store);
        let sessions = Host::new(self.store.clone(), [sessions_core::operators()]);
        surface(operators, sessions, authenticator, Arc::new(Vec::new))
    }

    /// A store with the privileges of the database's owner.
    pub(super) fn owners_store(&self) -> PostgresStore {
        store(self.owner.clone())
    }

    /// Runs statements as the database's owner.
    pub(super) async fn execute(&self, sql: &str) -> sqlx::Result<()> {
        let mut connection = self.owner.connect().await?;
        connection.execute(AssertSqlSafe(sql)).await.map(drop)
    }

    /// Runs a query that returns one text column, as the database's owner.
    pub(super) async fn texts(&self, sql: &str) -> Vec<String> {
        let mut connection = self.owner.connect().await.unwrap();
        let rows = sqlx::query_scalar(AssertSqlSafe(sql));
        rows.fetch_all(&mut connection).await.unwrap()
    }

    /// Appends an event and puts it on hold, which makes its version `1.1`.
    pub(super) async fn fail_event(&self, id: &str) {
        let append = format!(
            "SELECT countersign.append('shop.order.placed', '{id}', '{{}}'::text, event_id => '{id}')"
        );
        self.execute(&append).await.unwrap();
        self.hold_event(id).await;
    }

    /// Puts a pending event on hold.
    pub(super) async fn hold_event(&self, id: &str) {
        let hold = json!({ "disposition": "HOLD", "deliveryGeneration": 1, "rowVersion": 0 });
        let path = format!("{BASE}/outbox/{id}/dispositions");
        let request = post(&path, &format!("hold-{id}"), &action_body(&hold));
        let (status, outcome) = call(&self.operator("setup"), request).await;
        assert!(status.is_success(), "{outcome}");
    }

    /// Stores the held record `revenue:shop.events:0:OFFSET` in version 1.
    pub(super) async fn hold_record(&self, offset: i64) {
        let handler: Handler<Transaction<'static, Postgres>> =
            Arc::new(|tx, _| Box::pin(async move { Ok(tx) }));
        let connections = 4;
        let max_stored_records = 100;
        let inbox = self.owners_store().inbox(
            consumer("revenue"),
            handler,
            connections,
            max_stored_records,
        );
        let record = event(&format!("e-{offset}"), &format!("k-{offset}"), offset).record;
        let failure = Trouble::new(TroubleClass::HandlerFailed, "no stock");
        inbox.hold(&record, &failure).await.unwrap();
    }

    /// Does the work of the background job, 100 items at a time, until none is left.
    pub(super) async fn finish_bulk_actions(&self) {
        while self.store.advance(100).await.unwrap() > 0 {}
    }

    /// Reads an API route with every permission, and asserts that it succeeds.
    pub(super) async fn read(&self, path: &str) -> Value {
        let (status, body) = call(&self.operator("reader"), get(&format!("{BASE}{path}"))).await;
        assert!(status.is_success(), "{path}: {body}");
        body
    }

    /// The audit rows of an action as operator, subject and details, oldest first.
    pub(super) async fn audited(&self, action: &str) -> Vec<String> {
        let rows = "SELECT concat_ws(' ', operator, subject, details) FROM countersign.outbox_audit WHERE act = $1 ORDER BY number";
        let mut connection = self.owner.connect().await.unwrap();
        let rows = sqlx::query_scalar(rows).bind(action);
        rows.fetch_all(&mut connection).await.unwrap()
    }
}
