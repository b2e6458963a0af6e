//! The load of the live benchmark: writers that commit business transactions with one event each,
//! and a Kafka consumer that notes when each event arrives.
//! Each event carries a serial number, which pairs its commit with its arrival.

use crate::setup::{BenchDatabase, PAYLOAD, Topic, bootstrap, pause, until};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use sqlx::{Connection as _, PgConnection};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::task::JoinSet;
use uuid::Uuid;

const WRITERS: usize = 16;
const AGGREGATES: u64 = 4_000;
/// The payload's timestamp, which is replaced by `#` and a serial number of equal length.
const SERIAL_FIELD: &str = "2026-12-17T16:00:00Z";
const SERIAL_DIGITS: usize = SERIAL_FIELD.len() - 1;

/// How a writer adds an event, through Countersign or to Debezium's table. Both take the event id,
/// the aggregate id and the payload.
pub(super) const APPEND: &str =
    "SELECT countersign.append('bench.order.placed', $2, $3, event_id => $1)";
pub(super) const INSERT: &str =
    "INSERT INTO outbox VALUES ($1::uuid, 'order', $2, 'OrderPlaced', $3)";

const TABLES: &str = "
    CREATE TABLE work (id uuid PRIMARY KEY, note text NOT NULL);
    CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL DEFAULT 0, filler char(84) DEFAULT '');
    CREATE TABLE teller (LIKE account INCLUDING ALL);
    CREATE TABLE branch (LIKE account INCLUDING ALL);
    INSERT INTO account SELECT generate_series(0, 99999);
    INSERT INTO teller SELECT generate_series(0, 999);
    INSERT INTO branch SELECT generate_series(0, 99);
    ANALYZE account, teller, branch";
/// With the business row as its history, this resembles pgbench's default transaction.
/// `$1` is a random number.
const TPC_B: [&str; 4] = [
    "UPDATE account SET balance = balance + 1 WHERE id = $1 % 100000",
    "SELECT balance FROM account WHERE id = $1 % 100000",
    "UPDATE teller SET balance = balance + 1 WHERE id = $1 % 1000",
    "UPDATE branch SET balance = balance + 1 WHERE id = $1 % 100",
];

/// The offered load.
#[derive(Clone, Copy)]
pub(super) enum Rate {
    Idle,
    /// One event after each silence of 1.5 to 1.75 seconds.
    Single,
    /// Poisson arrivals with this mean.
    PerSecond(f64),
    /// Every writer commits as fast as it can.
    Saturated,
    /// Saturated, with the statements of [`TPC_B`] in each transaction.
    TpcB,
}

/// When each event was inserted, committed and handed to the Kafka client, and when it first
/// reached the consumer. The keys are the events' serial numbers.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) inserted: HashMap<u64, Instant>,
    /// From the record's timestamp, which has this meaning only for appended events.
    pub(super) sent: HashMap<u64, Instant>,
    pub(super) committed: HashMap<u64, Instant>,
    pub(super) arrived: HashMap<u64, Instant>,
}

#[derive(Default)]
struct Shared {
    ledger: Mutex<Ledger>,
    serial: AtomicU64,
    writing: AtomicBool,
    closed: AtomicBool,
}

pub(super) struct Traffic {
    shared: Arc<Shared>,
    statement: &'static str,
    payload: Arc<str>,
    connections: Vec<PgConnection>,
    writers: JoinSet<PgConnection>,
    consumer: JoinHandle<()>,
}

impl Traffic {
    /// Connects the writers, which write each event with `statement`, and starts the consumer.
    pub(super) async fn open(
        database: &BenchDatabase,
        topic: &Topic,
        statement: &'static str,
    ) -> Self {
        database.run(TABLES.to_owned()).await;
        let mut connections = Vec::new();
        for _ in 0..WRITERS {
            connections.push(database.connect().await);
        }

        let shared = Arc::<Shared>::default();
        let (consumer, for_consumer) = (assign(topic), Arc::clone(&shared));
        Self {
            shared,
            statement,
            payload: PAYLOAD.into(),
            connections,
            writers: JoinSet::new(),
            consumer: std::thread::spawn(move || consume(&consumer, &for_consumer)),
        }
    }

    /// Adds order lines with random values, which compress about as well as real ones.
    pub(super) fn pad(&mut self, bytes: usize) {
        let mut lines = r#""lines":["#.to_owned();
        while lines.len() < bytes {
            let (sku, quantity, price) = (random_u32(), random() * 20.0, random() * 200.0);
            lines +=
                &format!(r#"{{"sku":"SKU-{sku}","quantity":{quantity:.0},"price":"{price:.2}"}},"#);
        }
        self.payload = PAYLOAD.replace(r#""lines":["#, &lines).into();
    }

    /// Starts the writers, which run until [`Self::stop`]. `second` is the unit of the silences of
    /// [`Rate::Single`], which a quick run shortens.
    pub(super) fn start(&mut self, rate: Rate, second: Duration) {
        let writers = match rate {
            Rate::Idle => 0,
            Rate::Single => 1,
            _ => WRITERS,
        };

        // The time until a writer's next event. Exponential gaps give Poisson arrivals.
        let gap = move || match rate {
            Rate::Single => Some(second.mul_f64(1.5 + random() / 4.0)),
            Rate::PerSecond(rate) => {
                Some(Duration::from_secs_f64(-random().ln() * WRITERS as f64 / rate))
            }
            _ => None,
        };

        let business: &[_] = if matches!(rate, Rate::TpcB) { &TPC_B } else { &[] };
        self.shared.writing.store(true, Ordering::Relaxed);
        for mut connection in self.connections.drain(..writers) {
            let (shared, statement, payload) =
                (Arc::clone(&self.shared), self.statement, Arc::clone(&self.payload));
            self.writers.spawn(async move {
                let mut due = Instant::now();
                while shared.writing.load(Ordering::Relaxed) {
                    if let Some(gap) = gap() {
                        due += gap;
                        pause(due.saturating_duration_since(Instant::now())).await;
                    }
                    write(&mut connection, business, statement, &payload, &shared).await;
                }
                connection
            });
        }
    }

    pub(super) async fn stop(&mut self) {
        self.shared.writing.store(false, Ordering::Relaxed);
        let writers = std::mem::take(&mut self.writers);
        self.connections.extend(writers.join_all().await);
    }

    /// How many transactions have started so far.
    pub(super) fn started(&self) -> u64 {
        self.shared.serial.load(Ordering::Relaxed)
    }

    pub(super) async fn write_one(&mut self) {
        write(&mut self.connections[0], &[], self.statement, &self.payload, &self.shared).await;
    }

    /// Waits until every committed event has arrived, and returns the times since the last call.
    pub(super) async fn settle(&self) -> Ledger {
        until("every event has arrived", Duration::from_millis(50), async || {
            let ledger = self.shared.ledger();
            ledger.committed.keys().all(|serial| ledger.arrived.contains_key(serial))
        })
        .await;
        std::mem::take(&mut self.shared.ledger())
    }

    pub(super) fn close(self) {
        self.shared.closed.store(true, Ordering::Relaxed);
        self.consumer.join().expect("the consumer");
    }
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no thread has panicked")
    }
}

/// A uniform number in (0, 1].
fn random() -> f64 {
    (f64::from(random_u32()) + 1.0) / 2_f64.powi(32)
}

/// The first 32 bits of a version 4 UUID are all random.
fn random_u32() -> u32 {
    let (first, ..) = Uuid::new_v4().as_fields();
    first
}

/// Commits the `business` statements, a business row and one event, and notes the event's times.
async fn write(
    connection: &mut PgConnection,
    business: &[&'static str],
    statement: &'static str,
    payload: &str,
    shared: &Shared,
) {
    let serial = shared.serial.fetch_add(1, Ordering::Relaxed);
    let id = Uuid::now_v7().to_string();
    let mut tx = connection.begin().await.expect("a transaction");
    let account = i64::from(random_u32());
    for sql in business {
        let done = sqlx::query(*sql).bind(account).execute(&mut *tx).await;
        done.expect("a business statement");
    }

    let work = sqlx::query("INSERT INTO work VALUES ($1::uuid, 'a business row')").bind(&id);
    work.execute(&mut *tx).await.expect("a business row");
    let event = sqlx::query(statement)
        .bind(&id)
        .bind(format!("order-{}", serial % AGGREGATES))
        .bind(payload.replace(SERIAL_FIELD, &format!("#{serial:0SERIAL_DIGITS$}")));
    let inserted = Instant::now();
    event.execute(&mut *tx).await.expect("an event");
    tx.commit().await.expect("a commit");

    let mut ledger = shared.ledger();
    ledger.inserted.insert(serial, inserted);
    ledger.committed.insert(serial, Instant::now());
}

/// A consumer that starts at the end of each partition.
fn assign(topic: &Topic) -> BaseConsumer {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap())
        .set("group.id", &topic.name)
        .set("enable.auto.commit", "false")
        .create()
        .expect("a consumer");

    let mut partitions = TopicPartitionList::new();
    for (partition, end) in (0..).zip(topic.ends()) {
        let added = partitions.add_partition_offset(&topic.name, partition, Offset::Offset(end));
        added.expect("a partition");
    }

    consumer.assign(&partitions).expect("an assignment");
    consumer
}

fn consume(consumer: &BaseConsumer, shared: &Shared) {
    while !shared.closed.load(Ordering::Relaxed) {
        let Some(record) = consumer.poll(Duration::from_secs(1)) else {
            continue;
        };

        let (record, at) = (record.expect("a record"), Instant::now());
        let value = String::from_utf8_lossy(record.payload().expect("a value"));
        let (_, serial) = value.rsplit_once('#').expect("a serial number");
        let serial = serial[..SERIAL_DIGITS].parse().expect("a serial number");
        let timestamp = UNIX_EPOCH
            + Duration::from_millis(
                record.timestamp().to_millis().expect("a timestamp").unsigned_abs(),
            );

        // Convert the record's wall-clock timestamp to an `Instant`.
        let age = timestamp.elapsed().unwrap_or_default();
        let sent = at.checked_sub(age).unwrap_or(at);

        let mut ledger = shared.ledger();
        ledger.sent.entry(serial).or_insert(sent);
        ledger.arrived.entry(serial).or_insert(at);
    }
}
