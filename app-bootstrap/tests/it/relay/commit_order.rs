//! A subscription receives an aggregate's events in commit order, also if their writers lock
//! nothing before they append.
//!
//! In the tests "on the log", PostgreSQL is the broker instead of Kafka.

use crate::app::TestApp;
use crate::inbox::topics::fixture::{Billing, query_column};
use crate::wire::{PAYLOAD, sql};
use sqlx::{Connection as _, Executor as _, PgConnection};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;

const WRITERS: usize = 4;
const TRANSACTIONS: usize = 150;
const ORDERS: usize = 3;

const TABLES: &str = "
    CREATE TABLE orders (id text PRIMARY KEY, version integer NOT NULL DEFAULT 0);
    CREATE TABLE order_line (order_id text REFERENCES orders);
    CREATE TABLE commits (number serial, event_id text);
    INSERT INTO orders SELECT 'order-' || n FROM generate_series(0, 9) AS n";

#[derive(Clone, Copy)]
enum Writer {
    AppendsThenUpdates,
    InsertsChildRow,
}

impl Writer {
    async fn write(self, connection: &mut PgConnection, order: &str) -> sqlx::Result<()> {
        let mut tx = connection.begin().await?;
        if let Self::InsertsChildRow = self {
            sqlx::query("INSERT INTO order_line VALUES ($1)").bind(order).execute(&mut *tx).await?;
        }

        let append = sqlx::query_scalar("SELECT countersign.append('shop.order.placed', $1, $2)");
        let event: String = append.bind(order).bind(PAYLOAD).fetch_one(&mut *tx).await?;

        if let Self::AppendsThenUpdates = self {
            let update = sqlx::query("UPDATE orders SET version = version + 1 WHERE id = $1");
            update.bind(order).execute(&mut *tx).await?;
        }

        // The lock lasts until the commit, so the numbers are in commit order.
        tx.execute("LOCK TABLE commits").await?;
        let record = sqlx::query("INSERT INTO commits (event_id) VALUES ($1)");
        record.bind(event).execute(&mut *tx).await?;
        tx.commit().await
    }
}

async fn log_app() -> TestApp {
    let app = TestApp::migrated().await;
    app.use_log();
    app.run(&["contracts", "publish"]);
    app
}

async fn assert_commit_order(app: TestApp, writer: Writer) {
    sql(&app, TABLES).await;
    let billing = Billing::subscribe(&app, "").await;
    let received = Arc::new(Mutex::new(Vec::new()));
    let sink = received.clone();
    billing.respond(move |event| {
        sink.lock().unwrap().push(event.clone());
        200
    });
    let _serving = app.serve();

    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let mut connection = app.connect().await;
        writers.spawn(async move {
            for number in 0..TRANSACTIONS {
                let order = format!("order-{}", number % ORDERS);
                writer.write(&mut connection, &order).await.unwrap();
            }
        });
    }
    writers.join_all().await;
    billing.receives(WRITERS * TRANSACTIONS).await;

    let commits = query_column(&app, "SELECT event_id FROM commits ORDER BY number").await;
    let mut commit_number_by_id: HashMap<_, _> =
        commits.iter().map(String::as_str).zip(0..).collect();
    let mut latest = HashMap::new();
    let mut overtaken = 0;
    for event in received.lock().unwrap().iter() {
        // Only an event's first delivery counts.
        if let Some(commit) = commit_number_by_id.remove(event["eventId"].as_str().unwrap()) {
            let latest = latest.entry(event["aggregate"]["id"].to_string()).or_insert(commit);
            if commit < *latest {
                overtaken += 1;
            }
            *latest = commit.max(*latest);
        }
    }
    assert_eq!(overtaken, 0, "events that arrived after a later commit of their aggregate");
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_append_before_they_update_on_kafka() {
    assert_commit_order(TestApp::ready().await, Writer::AppendsThenUpdates).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_append_before_they_update_on_the_log() {
    assert_commit_order(log_app().await, Writer::AppendsThenUpdates).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_only_insert_child_rows_on_kafka() {
    assert_commit_order(TestApp::ready().await, Writer::InsertsChildRow).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_only_insert_child_rows_on_the_log() {
    assert_commit_order(log_app().await, Writer::InsertsChildRow).await;
}
