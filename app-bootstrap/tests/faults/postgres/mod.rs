//! PostgreSQL as teams deploy it: replicated, restored, upgraded and migrated by automation.

mod authority;
mod citus;
mod exposure;
mod hardening;
mod lock_table;
mod messages;
mod migrate;
mod old_relays;
mod preflight;
mod receipts;
mod replication;
mod retired_users;
mod session_role;
mod single_user;
mod switchover;

use crate::app::{TestApp, environment, eventually};
use crate::server::Server;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::io::Write as _;
use std::process::{Command, Stdio};

/// A SQL condition: the relay's queue is empty.
const NOTHING_PENDING: &str = "NOT EXISTS (SELECT FROM countersign.outbox_waiting)";

/// A new app with its database on this server, and its topic on the shared Kafka cluster.
async fn app_on(server: &mut Server) -> TestApp {
    TestApp::on(server.url().await, environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await
}

async fn execute(url: &str, sql: &str) {
    let mut connection = PgConnection::connect(url).await.unwrap();
    connection.execute(AssertSqlSafe(sql)).await.unwrap();
    connection.close().await.unwrap();
}

/// Evaluates an SQL expression, as text.
async fn value(url: &str, expression: &str) -> String {
    let mut connection = PgConnection::connect(url).await.unwrap();
    let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT ({expression})::text")));
    query.fetch_one(&mut connection).await.unwrap()
}

async fn wait_until(url: &str, condition: &str) {
    eventually(condition, async || (value(url, condition).await == "true").then_some(())).await;
}

/// Appends the events `first..=last` of the aggregate `numbered`. Each has its number as `total`.
async fn append_numbered(url: &str, first: u32, last: u32) {
    let append = format!(
        "SELECT countersign.append('shop.order.placed', 'numbered', \
                json_build_object('customer', 'Ada', 'total', n::text, 'lines', '[]'::json)::text) \
           FROM generate_series({first}, {last}) AS n"
    );
    execute(url, &append).await;
}

/// Waits for `count` records, and asserts that they are the numbered events from 1 on, in order.
async fn assert_numbered_in_order(app: &TestApp, count: usize) {
    let records = app.records(count).await;
    let totals =
        records.iter().map(|record| record["payload"]["total"].as_str().unwrap().parse().unwrap());
    assert_eq!(totals.collect::<Vec<usize>>(), Vec::from_iter(1..=count));
}

/// Runs a command that must fail, and checks its output.
#[track_caller]
fn assert_fails(app: &TestApp, arguments: &[&str], expected: &str) {
    let output = app.output(arguments);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && text.contains(expected), "{arguments:?}: {text}");
}

/// A client program of the PostgreSQL version under test.
pub(crate) fn tool(name: &str) -> Command {
    // This script defines `postgres_home`, which prints that version's folder.
    let fetch = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/services/fetch.sh");
    let mut command = Command::new("bash");
    command.args(["-ec", r#"source "$0"; exec "$(postgres_home)/bin/$1" "${@:2}""#, fetch, name]);
    command
}

fn dump_and_restore(from: &str, to: &str, options: &[&str]) {
    let dump = tool("pg_dump").args(options).arg(from).output().unwrap();
    assert!(dump.status.success(), "{}", String::from_utf8_lossy(&dump.stderr));
    let mut psql = tool("psql");
    psql.args(["-Xq", "-v", "ON_ERROR_STOP=1", to]);
    let mut psql = psql.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    psql.stdin.take().unwrap().write_all(&dump.stdout).unwrap();
    assert!(psql.wait().unwrap().success());
}

/// Creates a database next to the one at `url` and returns its URL.
async fn create_database(url: &str, suffix: &str, options: &str) -> String {
    let (_, name) = url.rsplit_once('/').unwrap();
    execute(url, &format!("CREATE DATABASE {name}_{suffix} {options}")).await;
    format!("{url}_{suffix}")
}

/// Creates a database user and returns `url` with its credentials.
async fn create_user(url: &str, name: &str, options: &str) -> String {
    execute(url, &format!("CREATE ROLE {name} LOGIN PASSWORD 'test' {options}")).await;
    testkit::postgres::with_login(url, name, "test")
}
