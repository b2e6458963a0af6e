//! The application around the outbox: two writers, and a Rust consumer named `ledger`.
//!
//! Invariant: an event commits with its row in `written`, and its effect with its row in `effect`.
//! A restore rewinds both tables, so they always show which commits have survived.

use super::database::Sql;
use crate::Random;
use crate::app::eventually;
use countersign::{Contract, Event};
use countersign_consumer::{Configuration, Connection, Consumer, Error, Received, Transaction};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

/// Event ids.
pub(super) type Ids = BTreeSet<String>;

pub(super) const PLACED: &str = "shop.order.placed";
pub(super) const PAID: &str = "shop.order.paid";
pub(super) const LEDGER: &str = "ledger";
pub(super) const PAYLOAD: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;

pub(super) const TABLES: &str = "
    CREATE TABLE written (event_id text PRIMARY KEY, contract text, aggregate text, sequence bigint);
    CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY, event_id text);
    GRANT INSERT ON effect TO PUBLIC";

/// Few enough for each to have several events in flight, and enough for a failing receiver to open
/// its subscription's circuit breaker.
const AGGREGATES: usize = 8;

/// Each transaction that no action waits for lengthens the writers' pauses by one step.
const SLOWDOWN_STEP_MS: usize = 30;
const MAX_SLOWDOWN_STEPS: usize = 30;

/// Appends an event of contract `$1` to aggregate `$2`, with that aggregate's next sequence.
const WRITE: &str = "
    INSERT INTO written
    SELECT countersign.append($1, $2, $3, next), $1, $2, next
      FROM (SELECT coalesce(max(sequence), 0) + 1 AS next FROM written WHERE aggregate = $2) AS sequence
    RETURNING event_id";

pub(super) fn aggregate(number: usize) -> String {
    format!("order-{}", number % AGGREGATES)
}

/// Two writers with separate aggregates.
/// One keeps its transactions open, so that events commit out of order.
///
/// They write fastest when an action starts and slow down while it waits, so that a busy machine
/// can catch up.
#[derive(Default)]
pub(super) struct Writers {
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    commits: watch::Sender<usize>,
    submitted: Arc<Mutex<Ids>>,
    /// The transactions since [`Self::commit`] last waited for one.
    unawaited: Arc<AtomicUsize>,
}

impl Writers {
    pub(super) fn start(&mut self, sql: &Sql, random: &mut Random) {
        for is_slow in [false, true] {
            let writer = Writer {
                pool: sql.0.clone(),
                is_slow,
                random: random.branch(),
                commits: self.commits.clone(),
                submitted: Arc::clone(&self.submitted),
                unawaited: Arc::clone(&self.unawaited),
            };
            self.tasks.spawn(writer.run(self.stop.subscribe()));
        }
    }

    /// Waits until this many more transactions have committed.
    pub(super) async fn commit(&self, transactions: usize) {
        let target = *self.commits.borrow() + transactions;
        eventually("the writers commit", async || {
            self.unawaited.store(0, Ordering::Relaxed);
            (*self.commits.borrow() >= target).then_some(())
        })
        .await;
    }

    /// Every event for which a writer has sent `COMMIT`, whatever became of it.
    pub(super) fn submitted(&self) -> Ids {
        self.submitted.lock().unwrap().clone()
    }

    /// Notes an event that an action is about to commit.
    pub(super) fn note(&self, event: &str) {
        self.submitted.lock().unwrap().insert(event.to_owned());
    }

    pub(super) async fn stop(&mut self) {
        self.stop.send_replace(true);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }

    pub(super) fn are_stopped(&self) -> bool {
        self.tasks.is_empty()
    }
}

struct Writer {
    pool: PgPool,
    is_slow: bool,
    random: Random,
    commits: watch::Sender<usize>,
    submitted: Arc<Mutex<Ids>>,
    unawaited: Arc<AtomicUsize>,
}

impl Writer {
    async fn run(mut self, stop: watch::Receiver<bool>) {
        let mut last_error = String::new();
        while !*stop.borrow() {
            let unawaited = self.unawaited.fetch_add(1, Ordering::Relaxed);
            let delay = SLOWDOWN_STEP_MS * unawaited.min(MAX_SLOWDOWN_STEPS);
            // A random pause between these numbers of milliseconds.
            self.random.pause(100 + delay, 200 + delay).await;
            // Restores and freezes fail transactions.
            // A lasting failure ends the test in `Writers::commit`.
            if let Err(error) = self.transaction().await
                && error.to_string() != last_error
            {
                last_error = error.to_string();
                println!("        writer: {last_error}");
            }
        }
    }

    async fn transaction(&mut self) -> Result<(), sqlx::Error> {
        // The slow writer has aggregate 0, and the other one has the rest.
        let number = if self.is_slow { 0 } else { 1 + self.random.below(AGGREGATES - 1) };
        let contract = if self.random.one_in(4) { PAID } else { PLACED };
        let mut transaction = self.pool.begin().await?;
        let write = sqlx::query_scalar(WRITE).bind(contract).bind(aggregate(number)).bind(PAYLOAD);
        let id: String = write.fetch_one(&mut *transaction).await?;
        if self.is_slow {
            self.random.pause(200, 1_200).await;
        }
        if self.random.one_in(12) {
            return transaction.rollback().await;
        }

        self.submitted.lock().unwrap().insert(id);
        transaction.commit().await?;
        self.commits.send_modify(|commits| *commits += 1);
        Ok(())
    }
}

/// The Rust consumer. It runs in the test's process.
pub(super) struct Ledger {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Ledger {
    pub(super) fn start(database: &str, brokers: &str, topic: &str) -> Self {
        let pool = PgPool::connect_lazy(database).unwrap();
        let consumer = Consumer::new(LEDGER, &pool)
            .on(record_effect::<Order<false>>)
            .on(record_effect::<Order<true>>)
            .subscribe(Configuration::new(Connection::plaintext(&[brokers]), topic))
            .unwrap();

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let stopped = async { stopped.await.unwrap_or_default() };
            consumer.run(stopped).await.unwrap();
        });
        Self { stop, task }
    }

    pub(super) async fn stop(self) {
        self.stop.send(()).expect("the Rust consumer still runs");
        self.task.await.unwrap();
    }
}

/// The payload of a `PAID` event, or else of a `PLACED` one.
#[derive(Serialize, Deserialize)]
struct Order<const IS_PAID: bool> {
    total: String,
}

impl<const IS_PAID: bool> Event for Order<IS_PAID> {
    fn contract() -> &'static Contract {
        // The relay has validated the payload.
        static PLACED_CONTRACT: Contract = Contract::new(PLACED, 1, "{}");
        static PAID_CONTRACT: Contract = Contract::new(PAID, 1, "{}");
        if IS_PAID { &PAID_CONTRACT } else { &PLACED_CONTRACT }
    }
}

async fn record_effect<E>(
    mut tx: Transaction,
    received: Received<E>,
) -> Result<Transaction, Error> {
    let insert = sqlx::query("INSERT INTO effect (event_id) VALUES ($1)");
    let id = received.event.event_id.to_string();
    insert.bind(id).execute(&mut *tx).await?;
    Ok(tx)
}
