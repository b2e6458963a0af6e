//! Consumer processes that insert a row for every event and are killed at random.
//!
//! Invariant: each `effect` row has its event's id, so it can be compared with the committed
//! events, which the writers list in `written` with their aggregate and sequence. The handler fails
//! on the event that the table `refused` names.

use crate::Random;
use crate::app::{PARTITIONS, TestApp, within};
use crate::evidence::query_number;
use countersign::{Contract, Event};
use countersign_consumer::{Configuration, Connection, Consumer, Error, Received, Transaction};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(10);
/// If set, the test process runs as a consumer.
/// The value holds the database URL, the brokers and the topic.
const CONSUMER_VARIABLE: &str = "COUNTERSIGN_FAULT_CONSUMER";

/// These three queries count effects that are missing, have no committed event, or are out of
/// order.
const MISSING: &str = "SELECT count(*) FROM written w WHERE NOT EXISTS (SELECT FROM effect e WHERE e.event_id = w.event_id)";
const INVENTED: &str = "SELECT count(*) FROM effect e WHERE NOT EXISTS (SELECT FROM written w WHERE w.event_id = e.event_id)";
const OUT_OF_ORDER: &str = "SELECT count(*) FROM (SELECT sequence, lag(sequence) OVER (PARTITION BY aggregate ORDER BY number)
    AS before FROM effect) AS pairs WHERE sequence <= before";
/// Counts the records that the consumers have stored: a failed one, and the later ones of its key.
const HELD: &str = "SELECT count(*) FROM countersign.inbox_hold";

#[derive(Debug, Serialize, Deserialize)]
struct OrderPlaced {
    customer: String,
    total: String,
}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        // The relay has already validated the payload.
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, "{}");
        &CONTRACT
    }
}

/// The handler. It inserts the event's `effect` row, or fails if `refused` names the event.
async fn record_effect(
    mut tx: Transaction,
    order: Received<OrderPlaced>,
) -> Result<Transaction, Error> {
    // The commit order comes from `written`. An event without a row there has an effect too.
    let insert = "INSERT INTO effect (event_id, aggregate, sequence)
                  SELECT event_id, aggregate, sequence
                    FROM (SELECT $1 AS event_id) AS event LEFT JOIN written w USING (event_id)
                   WHERE NOT EXISTS (SELECT FROM refused r WHERE (r.aggregate, r.sequence) = (w.aggregate, w.sequence))";
    let insert = sqlx::query(insert).bind(order.event.event_id.as_str());
    match insert.execute(&mut *tx).await?.rows_affected() {
        0 => Err("the business refuses it".into()),
        _ => Ok(tx),
    }
}

const GROUP: &str = "notes";

/// If this process was spawned as a consumer, consumes until it is killed.
/// Otherwise returns `false`.
pub(crate) async fn run_if_child() -> bool {
    let Ok(member) = std::env::var(CONSUMER_VARIABLE) else {
        return false;
    };
    let [database, brokers, topic] = member.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{member}")
    };

    let database: PgConnectOptions = database.parse().unwrap();
    let pool = PgPool::connect_lazy_with(database.disable_statement_logging());
    let mut configuration = Configuration::new(Connection::plaintext(&[brokers]), topic);
    configuration.group = Some(GROUP.to_owned());
    let consumer = Consumer::new("notes", &pool).on(record_effect);
    let consumer = consumer.subscribe(configuration).unwrap();
    consumer.run(std::future::pending()).await.unwrap();
    true
}

/// The members of one group.
pub(crate) struct Consumers<'s> {
    app: &'s TestApp,
    /// The test that each child process runs. It must call [`run_if_child`] first.
    test: &'static str,
    members: [Child; 3],
}

impl<'s> Consumers<'s> {
    /// Starts three consumers. Their handler rejects one event until [`Self::finish`] retries it.
    pub(crate) async fn start(app: &'s TestApp, test: &'static str) -> Self {
        let tables = "
            CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY, event_id text UNIQUE, aggregate text, sequence bigint);
            CREATE TABLE refused (aggregate text, sequence bigint);
            INSERT INTO refused VALUES ('order-0007', 2)";
        app.connect().await.execute(tables).await.unwrap();
        let members = [(); 3].map(|()| spawn_consumer(app, test));
        Self { app, test, members }
    }

    /// Kills and replaces random consumers until the deadline. Returns the number killed.
    pub(crate) async fn fail(&mut self, mut random: Random, until: Instant) -> u32 {
        let mut killed = 0;
        while killed == 0 || Instant::now() < until {
            random.pause(2_000, 12_000).await;
            let victim = &mut self.members[random.below(3)];
            victim.kill().unwrap();
            victim.wait().unwrap();
            random.pause(0, 2_000).await;
            *victim = spawn_consumer(self.app, self.test);
            killed += 1;
        }
        killed
    }

    /// Retries the rejected event, and asserts that every event was applied once and in order, with
    /// no lag left.
    pub(crate) async fn finish(mut self) {
        let app = self.app;
        let wait_for_count = async |description, query, wanted| {
            within(TIMEOUT, description, async || {
                (query_number(app, query).await == wanted).then_some(())
            })
            .await;
        };

        // The rejected event blocks the later events of its aggregate, and no others.
        let blocked = "SELECT count(*) FROM written w JOIN refused r USING (aggregate) WHERE w.sequence >= r.sequence";
        let blocked = query_number(app, blocked).await;
        assert!(blocked > 0, "nothing was refused");

        wait_for_count("only the rejected event and its successors are missing", MISSING, blocked)
            .await;

        // Let the handler accept it, and retry it. The list starts with the failed record's name.
        app.connect().await.execute("TRUNCATE refused").await.unwrap();
        let held = app.run(&["inbox", "list"]);
        let record = held.split_whitespace().next().unwrap();
        app.run(&[
            "inbox",
            "retry",
            record,
            "--reference",
            "INC-1",
            "--reason",
            "the business takes it now",
        ]);

        wait_for_count("every event is applied", MISSING, 0).await;
        wait_for_count("nothing is held", HELD, 0).await;
        assert_eq!(query_number(app, INVENTED).await, 0, "effects without an event");
        assert_eq!(query_number(app, OUT_OF_ORDER).await, 0, "effects out of order");

        within(TIMEOUT, "no partition has a record left", async || (lag(app) == 0).then_some(()))
            .await;
        for member in &mut self.members {
            assert_eq!(member.try_wait().unwrap(), None, "a consumer exited");
            member.kill().unwrap();
            member.wait().unwrap();
        }
    }
}

/// Starts this test binary again, as a consumer.
fn spawn_consumer(app: &TestApp, test: &str) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(CONSUMER_VARIABLE, format!("{} {} {}", app.url, app.brokers, app.topic))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Records that the group has not committed.
fn lag(app: &TestApp) -> i64 {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &app.brokers).set("group.id", GROUP);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&app.topic, 0, PARTITIONS - 1);

    let committed = consumer.committed_offsets(all, TIMEOUT).unwrap();
    let left = committed.elements().into_iter().map(|found| {
        let (first, end) =
            consumer.fetch_watermarks(&app.topic, found.partition(), TIMEOUT).unwrap();
        match found.offset() {
            Offset::Offset(next) => end - next,
            _ => end - first,
        }
    });
    left.sum()
}
