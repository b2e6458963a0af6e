//! Helpers for tests with several relays on one database.
//!
//! A worker is the part of a relay that owns lanes under a lease.

use crate::app::{TestApp, eventually};
use application_core::relay::ports::Leased;
use application_core::relay::ports::{LeaseRequest, RelayStore as _, RouteProblemKind, Routes};
use domain_core::identity::ClaimToken;
use outbound_persistence_postgres::PostgresStore;
use serde_json::Value;
use sqlx::AssertSqlSafe;
use std::time::Duration;

/// A worker that renews its lease only when the test says so, which fixes the order of events.
pub(super) struct Worker {
    store: PostgresStore,
    lease: LeaseRequest,
    routes: Routes,
}

impl Worker {
    /// The worker `worker-NUMBER`, which serves the destination `shop-events` on this Kafka
    /// cluster.
    pub(super) fn new(app: &TestApp, number: u8, cluster: &str) -> Self {
        let mut routes = Routes::default();
        routes.destinations.insert("shop-events".parse().unwrap(), app.topic.clone());
        routes.cluster_id = Some(cluster.to_owned());

        Self {
            store: PostgresStore::new(app.url.parse().unwrap(), 1),
            lease: LeaseRequest {
                worker: format!("worker-{number}"),
                workers: 1,
                token: ClaimToken::from_random([number; 16]),
                duration: Duration::from_mins(5),
                busy: Vec::new(),
                leaving: false,
            },
            routes,
        }
    }

    /// Returns the number of its lanes, and the problems that it would report.
    pub(super) async fn renew(&self) -> (usize, Vec<RouteProblemKind>) {
        let Leased { lanes, problems } =
            self.store.lease(&self.lease, Some(&self.routes)).await.unwrap();
        (lanes.len(), problems.into_iter().map(|entry| entry.kind).collect())
    }
}

pub(super) async fn execute(app: &TestApp, sql: &str) {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql));
    sql.execute(&mut app.connect().await).await.unwrap();
}

/// Makes `countersign.toml` use database users that have only the documented roles.
pub(super) async fn use_documented_roles(app: &TestApp) {
    let (name, (_, server)) = (&app.topic, app.url.split_once('@').unwrap());
    let users = format!(
        "CREATE ROLE {name}_relay LOGIN PASSWORD 'test' IN ROLE countersign_relay; \
         CREATE ROLE {name}_operator LOGIN PASSWORD 'test' IN ROLE countersign_operator"
    );
    execute(app, &users).await;
    app.edit("secret://env/DATABASE_URL", &format!("postgres://{name}_relay:test@{server}"));
    let operators =
        format!("[operators]\ndatabase = \"postgres://{name}_operator:test@{server}\"\n\n[kafka]");
    app.edit("[kafka]", &operators);
}

/// Copies a file within the app's folder, with replacements.
pub(super) fn copy_with(app: &TestApp, from: &str, to: &str, replacements: &[(&str, &str)]) {
    let mut text = std::fs::read_to_string(app.path().join(from)).unwrap();
    for (old, new) in replacements {
        assert!(text.contains(old), "{old}\n{text}");
        text = text.replace(old, new);
    }
    testkit::replace_file(app.path().join(to), text);
}

/// Waits until `describe` shows a profile's relay with this readiness and exactly these codes, and
/// returns the reasons.
pub(super) async fn await_readiness(
    app: &TestApp,
    profile: &str,
    ready: bool,
    codes: &[&str],
) -> Vec<Value> {
    let condition = format!("{profile} has readiness {ready} and reports {codes:?}");
    eventually(&condition, async || {
        let output = app.output(&["--profile", profile, "describe", "--json"]);
        let description: Value = serde_json::from_slice(&output.stdout).ok()?;
        let reasons = description["reasons"].as_array()?;
        let has_codes =
            reasons.iter().map(|entry| entry["code"].as_str().unwrap()).eq(codes.iter().copied());
        (has_codes && output.status.success() == ready).then(|| reasons.clone())
    })
    .await
}
