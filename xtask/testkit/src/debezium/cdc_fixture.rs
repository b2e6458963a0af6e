//! An outbox whose events a Debezium connector can publish, for tests of change data capture (CDC).
//!
//! The *authority* is the system that publishes: the polling relay or the connector. A *cutover* is
//! the guarded procedure that changes it, which this fixture bypasses.

use super::connect::{CONNECT_LIMIT, Connect, read, records};
use crate::service::app::{TestApp, within};
use application_core::debezium::cdc::{Cdc, CdcStatus, Settings};
use application_core::debezium::ports::cdc::Policy;
use application_core::debezium::ports::connect::{
    ConnectorAction, ConnectorConfig, KafkaConnect as _,
};
use application_core::history::ports::topic_reader::ReadFrom;
use domain_core::cdc::ConnectorRole::Production;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _};
use std::sync::Arc;
use std::time::Duration;

/// Lines for `[cdc]` that let CDC publish the sample contract, which requires ordered delivery, and
/// plain SQL appends, whose payloads no client has validated.
pub const ALLOW: &str = "ordered-contracts = 'allow'\nunvalidated-payloads = 'allow'";
pub const PAYLOAD: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;
const PASSWORD: &str = "cdc-s3cr3t";

/// Adds `[cdc]` to the profile, with the further lines in `extra`. Creates the heartbeat topic, and
/// the *shadow* topic, to which a trial connector copies events for comparison. Debezium gets a
/// database user that has the REPLICATION attribute and no other privilege.
pub async fn configure(app: &TestApp, connect: &Connect, extra: &str) {
    let name = &app.topic;
    let create = format!("CREATE ROLE {name}_debezium LOGIN REPLICATION PASSWORD '{PASSWORD}'");
    execute(app, &create).await.unwrap();
    let file = app.path().join("connector.properties");
    let lines = login(app).0.into_iter().map(|(key, value)| format!("{key}={value}\n"));
    std::fs::write(&file, lines.collect::<String>()).unwrap();

    let (url, file) = (&connect.url, file.display());
    let table = format!(
        "[cdc]\nconnect-url = '{url}'\nname = '{name}'\nproperties = 'secret://file{file}'\n{extra}\n\n[kafka]"
    );
    app.edit("[kafka]", &table);
    app.create_topic(&format!("{name}.heartbeat"), 1).await;
    app.create_topic(&format!("{name}.shadow"), crate::service::app::PARTITIONS).await;
}

/// Debezium's connection properties. The test's database has the name of its topic.
fn login(app: &TestApp) -> ConnectorConfig {
    let url = url::Url::parse(&app.url).unwrap();
    ConnectorConfig::from_iter([
        ("database.hostname", url.host_str().unwrap()),
        ("database.port", url.port().unwrap_or(5432).to_string().as_str()),
        ("database.dbname", &app.topic),
        ("database.user", &format!("{}_debezium", app.topic)),
        ("database.password", PASSWORD),
    ])
}

async fn execute(app: &TestApp, sql: &str) -> sqlx::Result<()> {
    let mut connection = app.connect().await;
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await?;
    connection.close().await
}

pub struct CdcOutbox {
    pub connect: Connect,
    pub app: TestApp,
    /// Runs as a user with the operator role and the REPLICATION attribute.
    pub cdc: Cdc,
}

impl CdcOutbox {
    /// An outbox with published contracts, whose authority is the relay. It has no connector yet.
    /// `extra` has further lines for `[cdc]`, such as [`ALLOW`].
    pub async fn new(extra: &str) -> Self {
        let app = TestApp::migrated().await;
        let connect = Connect::new(&app).await;
        Self::on(app, connect, extra).await
    }

    /// Like [`Self::new`], for an existing application and Kafka Connect worker.
    pub async fn on(app: TestApp, connect: Connect, extra: &str) -> Self {
        app.prepare();
        configure(&app, &connect, extra).await;
        let name = &app.topic;
        let users = format!(
            "CREATE ROLE {name}_operator LOGIN REPLICATION PASSWORD '{PASSWORD}' IN ROLE countersign_operator; \
             CREATE ROLE {name}_relay LOGIN PASSWORD '{PASSWORD}' IN ROLE countersign_relay"
        );
        execute(&app, &users).await.unwrap();

        let store = PostgresStore::at(&user_url(&app, "operator"), TlsPolicy::Optional, 2).unwrap();
        let cdc = Cdc {
            store: Arc::new(store),
            connect: Arc::new(connect.client.clone()),
            topics: Arc::new(super::connect::reader(&app)),
            settings: Settings {
                prefix: name.clone(),
                source: Ok(login(&app)),
                heartbeat_topic: format!("{name}.heartbeat"),
                shadow_topic: format!("{name}.shadow"),
                // Kafka's default `max.message.bytes`.
                record_bytes: 1_048_588,
                policy: Policy {
                    allow_ordered: extra.contains("ordered-contracts"),
                    allow_unvalidated: extra.contains("unvalidated-payloads"),
                },
                allow_other_slots: false,
                production: false,
                maximum_lag: CONNECT_LIMIT,
                maximum_retained_wal: u64::MAX,
            },
        };
        Self { connect, app, cdc }
    }

    /// Starts `serve` as a user that has only the relay role.
    pub fn serve(&self) -> crate::service::app::Serving {
        let url = user_url(&self.app, "relay");
        self.app.serve_with("countersign.toml", &[("DATABASE_URL", &url)])
    }

    /// Prepares a production connector, makes it the authority and returns its name.
    /// Kafka Connect does not run it yet.
    pub async fn switch_to_cdc(&self) -> String {
        let connector = self.cdc.prepare(Production).await.unwrap();
        self.switch("CDC", "SELECT countersign.cdc_activate()").await.unwrap();
        connector.name
    }

    /// Starts the production connector and waits for its first committed offset.
    pub async fn start_connector(&self) {
        self.cdc.start(Production).await.unwrap();
        self.await_caught_up().await;
    }

    /// Waits until the connector has passed everything that is committed now.
    pub async fn await_caught_up(&self) {
        let lsn = self.cdc.current_lsn().await.unwrap();
        self.until("the connector catches up", |status| {
            assert_eq!(status.gap(), None);
            status.covers(lsn)
        })
        .await;
    }

    pub async fn stop(&self) {
        self.cdc.stop(Production).await.unwrap();
        self.until("the connector stops", CdcStatus::is_stopped).await;
    }

    /// Waits until the production connector's status satisfies `holds`.
    pub async fn until(&self, what: &str, holds: impl Fn(&CdcStatus) -> bool) -> CdcStatus {
        within(CONNECT_LIMIT, what, async || {
            self.cdc.verify(Production).await.unwrap().filter(&holds)
        })
        .await
    }

    /// Changes a property directly in Kafka Connect.
    pub async fn tamper(&self, name: &str, key: &str, value: &str) {
        let client = &self.connect.client;
        let mut config = client.config(name).await.unwrap().unwrap();
        config.0.insert(key.to_owned(), value.to_owned());
        client.put_config(name, &config).await.unwrap();
        client.apply(name, ConnectorAction::Resume).await.unwrap();
    }

    /// Switches the authority without a cutover, and runs `then` in the same transaction.
    ///
    /// `hold_appends` waits for running appends and blocks new ones. `outbox_gate` has the
    /// authority and the epoch, which counts its changes. `guard_gate` would reject this update.
    pub async fn switch(&self, authority: &str, then: &str) -> sqlx::Result<()> {
        self.try_sql(&format!(
            "SET LOCAL lock_timeout = '1min'; SELECT countersign.hold_appends(); \
             ALTER TABLE countersign.outbox_gate DISABLE TRIGGER guard_gate; \
             UPDATE countersign.outbox_gate SET epoch = epoch + 1, authority = '{authority}'; \
             ALTER TABLE countersign.outbox_gate ENABLE TRIGGER guard_gate; {then}"
        ))
        .await
    }

    pub async fn try_sql(&self, sql: &str) -> sqlx::Result<()> {
        execute(&self.app, sql).await
    }

    pub async fn sql(&self, sql: &str) {
        self.try_sql(sql).await.unwrap();
    }

    /// The text of a query's single value.
    pub async fn value(&self, query: &str) -> String {
        let query =
            sqlx::query_scalar(AssertSqlSafe(format!("SELECT coalesce(({query})::text, '')")));
        query.fetch_one(&mut self.app.connect().await).await.unwrap()
    }

    /// Appends events with these ids, each in its own transaction.
    pub async fn append(&self, ids: &[&str]) {
        for id in ids {
            self.sql(&format!("SELECT countersign.append('shop.order.placed', '{id}', '{PAYLOAD}', event_id => '{id}')")).await;
        }
    }

    /// The sorted event ids in the production topic, once it has at least `count` records.
    pub async fn published(&self, count: usize) -> Vec<String> {
        records(&self.app, &self.app.topic, count).await;
        let records = read(&self.app, &self.app.topic, ReadFrom::Beginning).await;
        let mut ids: Vec<_> =
            records.iter().map(|record| record.header("id").unwrap().to_owned()).collect();
        ids.sort();
        ids
    }

    /// Runs a command that must exit with `code`, and returns both of its outputs.
    pub fn run_expecting_exit(&self, code: i32, command: &str) -> String {
        let output = self.app.output(&command.split(' ').collect::<Vec<_>>());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{command}: {text}");
        assert!(!text.contains(PASSWORD), "{text}");
        text
    }

    /// Like [`Self::run_expecting_exit`], with `--json`; returns the first document.
    pub fn json(&self, code: i32, command: &str) -> Value {
        let text = self.run_expecting_exit(code, &format!("--json {command}"));
        serde_json::from_str(text.lines().next().unwrap()).expect(&text)
    }

    /// Waits until `serve` is ready.
    pub async fn wait_until_ready(&self) {
        self.wait_for_health(None).await;
    }

    /// Waits until `serve` is unready, with a reason that contains `text`.
    pub async fn wait_until_unready(&self, text: &str) {
        self.wait_for_health(Some(text)).await;
    }

    /// Waits for readiness or, given a `reason`, for an unready report that contains it.
    async fn wait_for_health(&self, reason: Option<&str>) {
        let ready = reason.is_none();
        within(Duration::from_mins(2), &format!("ready is {ready} with {reason:?}"), async || {
            let report = self.app.described().pop()?;
            let found = reason.is_none_or(|reason| report["reasons"].to_string().contains(reason));
            (report["ready"] == ready && found).then_some(())
        })
        .await;
    }
}

fn user_url(app: &TestApp, user: &str) -> String {
    let (_, address) = app.url.rsplit_once('@').unwrap();
    format!("postgres://{}_{user}:{PASSWORD}@{address}", app.topic)
}

/// The message and detail of a database error.
pub fn refusal(result: sqlx::Result<()>) -> String {
    let error = result.unwrap_err().into_database_error().unwrap();
    let error = error.downcast_ref::<sqlx::postgres::PgDatabaseError>();
    format!("{}: {}", error.message(), error.detail().unwrap_or_default())
}
