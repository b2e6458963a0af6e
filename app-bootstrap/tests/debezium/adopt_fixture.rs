//! Fixtures for the tests of `countersign adopt`, which replaces a Debezium connector: a trigger on
//! the application's own outbox table queues each inserted row, and the relay publishes it.
//! [`empty_app`] is the state before an adoption, and [`Adopted`] the state after it.

use crate::app::{Serving, TestApp, eventually};
use crate::connect::{Connect, records, source_config};
use application_core::debezium::ports::connect::ConnectorConfig;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use std::process::{Command, Output};

const EXIT_SUCCESS: i32 = 0;

pub(crate) const STRING: &str = "org.apache.kafka.connect.storage.StringConverter";
pub(crate) const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
pub(crate) const BINARY: &str = "io.debezium.converters.BinaryDataConverter";
/// The table of Debezium's documentation.
pub(crate) const OUTBOX: &str = "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, \
                                 aggregateid varchar(255) NOT NULL, type varchar(255) NOT NULL, payload jsonb)";
const AUDIT_FLAGS: [&str; 6] = ["--reference", "CHG-1", "--reason", "test", "--approval", "CHG-2"];

/// A database, a topic and an empty folder.
pub(crate) async fn empty_app() -> TestApp {
    let app = TestApp::new().await;
    std::fs::remove_dir_all(app.path()).unwrap();
    std::fs::create_dir(app.path()).unwrap();
    app
}

pub(crate) async fn execute(connection: &mut PgConnection, sql: &str) {
    let result = sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await;
    result.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

pub(crate) async fn count(connection: &mut PgConnection, from: &str) -> i64 {
    let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {from}")));
    query.fetch_one(connection).await.unwrap()
}

/// Creates a user and returns its URL. `{user}` in `grants` stands for its name.
pub(crate) async fn create_user(app: &TestApp, suffix: &str, grants: &str) -> String {
    let (user, password) = (format!("{}_{suffix}", app.topic), uuid::Uuid::new_v4());
    let create = format!(
        "DROP ROLE IF EXISTS {user}; CREATE ROLE {user} LOGIN PASSWORD '{password}'; {grants}"
    );
    execute(&mut app.connect().await, &create.replace("{user}", &user)).await;
    let (_, server) = app.url.rsplit_once('@').unwrap();
    format!("postgres://{user}:{password}@{server}")
}

/// A connection of an application that has privileges on its own tables only.
pub(crate) async fn connect_as_application(app: &TestApp) -> PgConnection {
    PgConnection::connect(&application_url(app).await).await.unwrap()
}

pub(crate) async fn application_url(app: &TestApp) -> String {
    let grants = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {user}";
    create_user(app, "app", grants).await
}

/// A connector with the event router and string converters.
/// A key that starts with `.` is the router's.
pub(crate) fn router_config(
    app: &TestApp,
    name: &str,
    table: &str,
    properties: &[(&str, &str)],
) -> ConnectorConfig {
    let mut config = source_config(app, name);
    let table = format!("public.{table}");
    let defaults = [
        ("table.include.list", table.as_str()),
        ("key.converter", STRING),
        ("value.converter", STRING),
        ("transforms", "outbox"),
        (".type", "io.debezium.transforms.outbox.EventRouter"),
    ];

    for (key, value) in defaults.iter().chain(properties) {
        let prefix = if key.starts_with('.') { "transforms.outbox" } else { "" };
        config.0.insert(format!("{prefix}{key}"), (*value).to_owned());
    }
    config
}

pub(crate) fn connector_url(connect: &Connect, name: &str) -> String {
    format!("{}/connectors/{name}", connect.url)
}

/// `countersign adopt` with these arguments and the audit flags.
pub(crate) fn adopt_command(app: &TestApp, arguments: &[&str]) -> Command {
    app.command(&[&["adopt"], arguments, &AUDIT_FLAGS].concat())
}

/// Runs a command without blocking the test's other tasks.
pub(crate) fn output(command: &mut Command) -> Output {
    tokio::task::block_in_place(|| command.output().unwrap())
}

/// Runs a command, asserts its exit code, and returns its standard output and error.
#[track_caller]
pub(crate) fn run_expecting_exit(code: i32, command: &mut Command) -> String {
    let output = output(command);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}\n{text}");
    text
}

/// The expected numbers of waiting, quarantined and blocked rows. Those that are not named are 0.
pub(crate) struct QueueCounts {
    waiting: u64,
    quarantined: u64,
    blocked: u64,
}

pub(crate) fn waiting(rows: u64) -> QueueCounts {
    QueueCounts { waiting: rows, quarantined: 0, blocked: 0 }
}

impl QueueCounts {
    pub(crate) fn quarantined(self, rows: u64) -> Self {
        Self { quarantined: rows, ..self }
    }

    pub(crate) fn blocked(self, rows: u64) -> Self {
        Self { blocked: rows, ..self }
    }
}

/// Polls `adopt status` until the first table's queue has these rows, and returns the status. A
/// quarantined row could not become an event, and a blocked row is behind one with the same topic
/// and key.
pub(crate) async fn wait_for_queue(app: &TestApp, expected: QueueCounts) -> Value {
    let rows = [expected.waiting, expected.quarantined, expected.blocked];
    eventually(&format!("the queue has {rows:?} rows"), async || {
        let status = app.output(&["adopt", "status", "--json"]);
        let status: Value = serde_json::from_slice(&status.stdout).unwrap();
        let counts =
            ["waiting", "quarantined", "blocked"].map(|name| status["tables"][0][name].as_u64());
        (counts == rows.map(Some)).then_some(status)
    })
    .await
}

/// A table whose route column holds the topic, adopted and served.
pub(crate) struct Adopted {
    pub(crate) relay: Serving,
    /// Has no Countersign privileges.
    pub(crate) app_connection: PgConnection,
    pub(crate) app: TestApp,
}

impl Adopted {
    pub(crate) async fn new(table: &str) -> Self {
        Self::with(table, STRING).await
    }

    /// Runs the DDL in `table`, which must create `outbox`, starts a relay and adopts the table.
    pub(crate) async fn with(table: &str, value_converter: &str) -> Self {
        let app = empty_app().await;
        execute(&mut app.connect().await, table).await;
        let route = "route.topic.replacement=${routedByValue}";
        app.run(&[
            "adopt",
            "plan",
            "outbox",
            "--set",
            route,
            "--set",
            &format!("value.converter={value_converter}"),
            "--topic",
            &app.topic,
            "--brokers",
            &app.brokers,
        ]);

        app.run(&["migrate"]);
        let relay = app.serve_fast();
        run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&app, &["apply", "outbox"]));
        let app_connection = connect_as_application(&app).await;
        Self { relay, app_connection, app }
    }

    /// Runs statements as the application. `ROW(key, number)` inserts a row for the app's topic.
    pub(crate) async fn execute_as_app(&mut self, sql: &str) {
        let mut expanded = String::new();
        let mut rest = sql;
        while let Some((before, row)) = rest.split_once("ROW(") {
            let (arguments, after) = row.split_once(')').unwrap();
            let (key, number) = arguments.split_once(", ").unwrap();
            let topic = &self.app.topic;
            expanded += &format!(
                "{before}INSERT INTO outbox VALUES (gen_random_uuid(), '{topic}', '{key}', 'T', '{number}')"
            );
            rest = after;
        }
        execute(&mut self.app_connection, &(expanded + rest)).await;
    }

    /// The values with this key, once the topic has `total` records.
    pub(crate) async fn wait_for_values(&self, key: &str, total: usize) -> Vec<String> {
        let mut records = records(&self.app, &self.app.topic, total).await;
        assert_eq!(records.len(), total);
        records.retain(|record| record.key.as_deref() == Some(key.as_bytes()));
        records
            .into_iter()
            .map(|record| String::from_utf8(record.value.unwrap()).unwrap())
            .collect()
    }
}
