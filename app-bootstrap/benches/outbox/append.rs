//! The cost of an append to its business transaction.
//!
//! Invariant: each variant runs BEGIN, one business INSERT, the event and COMMIT over plain `sqlx`.
//! The variants alternate, so that background load affects them equally.

use crate::setup::{BenchOutbox, PAYLOAD};
use sqlx::{Connection as _, PgConnection};
use std::time::{Duration, Instant};

/// The event that follows the business row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    None,
    /// The five columns of a hand-written outbox that Debezium reads.
    Plain,
    /// A call of `countersign.append`.
    Ours,
}

/// Rounds per variant.
const TURNS: u32 = 10;

/// Transactions per second of each variant.
pub(crate) struct Appended {
    pub(crate) none: f64,
    pub(crate) plain: f64,
    pub(crate) ours: f64,
    /// Multixacts created during the measurement, which show that writers share row locks.
    pub(crate) multixacts: i32,
}

/// Runs each variant [`TURNS`] times, for the time `turn`, on `writers` connections.
pub(crate) async fn measure(bench: &BenchOutbox, writers: usize, turn: Duration) -> Appended {
    let before = multixacts(bench).await;
    bench
        .database
        .run(
            "CREATE TABLE work (id uuid PRIMARY KEY, note text NOT NULL); \
             CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, \
                    aggregateid varchar(255) NOT NULL, type varchar(255) NOT NULL, \
                    payload jsonb NOT NULL)"
                .to_owned(),
        )
        .await;

    let mut connections = Vec::new();
    for _ in 0..writers {
        connections.push(bench.database.connect().await);
    }

    let mut done = [0_u64; 3];
    for _ in 0..TURNS {
        for (index, event) in [Event::None, Event::Plain, Event::Ours].into_iter().enumerate() {
            let until = Instant::now() + turn;
            let writers: Vec<_> = connections
                .drain(..)
                .map(|connection| tokio::spawn(write(connection, event, until)))
                .collect();
            for writer in writers {
                let (connection, transactions) = writer.await.expect("a writer");
                connections.push(connection);
                done[index] += transactions;
            }
        }
    }

    let seconds = turn.as_secs_f64() * f64::from(TURNS);
    let [none, plain, ours] = done.map(|transactions| transactions as f64 / seconds);
    Appended { none, plain, ours, multixacts: multixacts(bench).await - before }
}

/// The multixacts created so far, as the age of the first id. `pg_control_checkpoint()` would have
/// the count only as of the last checkpoint.
async fn multixacts(bench: &BenchOutbox) -> i32 {
    let mut connection = bench.database.connect().await;
    let made = sqlx::query_scalar("SELECT mxid_age('1')").fetch_one(&mut connection);
    made.await.expect("a response")
}

/// Commits transactions until the deadline. Returns the connection, and their number.
async fn write(mut connection: PgConnection, event: Event, until: Instant) -> (PgConnection, u64) {
    let mut transactions = 0;
    while Instant::now() < until {
        let id = uuid::Uuid::now_v7();
        let mut tx = connection.begin().await.expect("begun");
        sqlx::query("INSERT INTO work (id, note) VALUES ($1::uuid, 'a business row')")
            .bind(id.to_string())
            .execute(&mut *tx)
            .await
            .expect("inserted");

        let statement = match event {
            Event::None => None,
            Event::Plain => Some(
                "INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload) \
                 VALUES ($1::uuid, 'order', $2, 'OrderPlaced', $3::jsonb)",
            ),
            Event::Ours => {
                Some("SELECT countersign.append('bench.order.placed', $2, $3, 1, event_id => $1)")
            }
        };

        if let Some(statement) = statement {
            sqlx::query(statement)
                .bind(id.to_string())
                .bind(format!("order-{id}"))
                .bind(PAYLOAD)
                .execute(&mut *tx)
                .await
                .expect("an event");
        }

        tx.commit().await.expect("committed");
        transactions += 1;
    }
    (connection, transactions)
}
