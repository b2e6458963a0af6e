//! Consumers in processes of their own, which make an effect of every event and are killed meanwhile.
//!
//! Invariant: an effect says which event it comes from, so that it can be held against what services committed.

use crate::Choices;
use crate::app::{PARTITIONS, TestApp, within};
use crate::evidence::number;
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

const PATIENCE: Duration = Duration::from_mins(10);
/// Makes a consumer of a test's process: where its database, its brokers and its topic are.
const MEMBER: &str = "COUNTERSIGN_FAULT_CONSUMER";

/// What is wrong with the effects: missing, of an event that nobody committed, or out of order.
const MISSING: &str = "SELECT count(*) FROM written w WHERE NOT EXISTS (SELECT FROM effect e WHERE e.event_id = w.event_id)";
const INVENTED: &str = "SELECT count(*) FROM effect e WHERE NOT EXISTS (SELECT FROM written w WHERE w.event_id = e.event_id)";
const OUT_OF_ORDER: &str = "SELECT count(*) FROM (SELECT sequence, lag(sequence) OVER (PARTITION BY aggregate ORDER BY number)
    AS before FROM effect) AS pairs WHERE sequence <= before";
const HELD: &str = "SELECT count(*) FROM countersign.inbox_hold";

#[derive(Debug, Serialize, Deserialize)]
struct OrderPlaced {
    customer: String,
    total: String,
}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        // The relay has held it against the schema.
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, "{}");
        &CONTRACT
    }
}

async fn note(mut tx: Transaction, order: Received<OrderPlaced>) -> Result<Transaction, Error> {
    let event = &order.event;
    let note = "INSERT INTO effect (event_id, aggregate, sequence) SELECT $1, $2, $3
                 WHERE NOT EXISTS (SELECT FROM refused r WHERE r.aggregate = $2 AND r.sequence = $3)";
    let note = sqlx::query(note)
        .bind(event.event_id.as_str())
        .bind(event.aggregate.id().as_str())
        .bind(event.order.sequence().value());
    match note.execute(&mut *tx).await?.rows_affected() {
        0 => Err("the business refuses it".into()),
        _ => Ok(tx),
    }
}

const GROUP: &str = "notes";

/// Is a consumer until it is killed, when this process was started as one.
pub(crate) async fn is_one() -> bool {
    let Ok(member) = std::env::var(MEMBER) else {
        return false;
    };
    let [database, brokers, topic] = member.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{member}")
    };
    let database: PgConnectOptions = database.parse().unwrap();
    let pool = PgPool::connect_lazy_with(database.disable_statement_logging());
    let mut configuration = Configuration::new(Connection::plaintext(&[brokers]), topic);
    configuration.group = Some(GROUP.to_owned());
    let consumer = Consumer::new("notes", &pool).on(note);
    let consumer = consumer.subscribe(configuration).unwrap();
    consumer.run(std::future::pending()).await.unwrap();
    true
}

/// The members of one group.
pub(crate) struct Consumers<'s> {
    app: &'s TestApp,
    /// The test whose process also makes consumers.
    test: &'static str,
    members: [Child; 3],
}

impl<'s> Consumers<'s> {
    /// The business refuses one event of an aggregate, until it is asked again at the end.
    pub(crate) async fn start(app: &'s TestApp, test: &'static str) -> Self {
        let tables = "
            CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY, event_id text UNIQUE, aggregate text, sequence bigint);
            CREATE TABLE refused (aggregate text, sequence bigint);
            INSERT INTO refused VALUES ('order-0007', 2)";
        app.connect().await.execute(tables).await.unwrap();
        let members = [(); 3].map(|()| member(app, test));
        Self { app, test, members }
    }

    /// Kills one after the other, and starts others in their place; tells how many.
    pub(crate) async fn fail(&mut self, mut choices: Choices, until: Instant) -> u32 {
        let mut killed = 0;
        while killed == 0 || Instant::now() < until {
            choices.pause(2_000, 12_000).await;
            let one = &mut self.members[choices.below(3)];
            one.kill().unwrap();
            one.wait().unwrap();
            choices.pause(0, 2_000).await;
            *one = member(self.app, self.test);
            killed += 1;
        }
        killed
    }

    /// Waits until all that is committed has its effect, once and in order, and no record is left.
    pub(crate) async fn finish(mut self) {
        let app = self.app;
        let wait = async |what, query, wanted| {
            within(PATIENCE, what, async || {
                (number(app, query).await == wanted).then_some(())
            })
            .await;
        };
        let kept_back = "SELECT count(*) FROM written w JOIN refused r USING (aggregate) WHERE w.sequence >= r.sequence";
        let kept_back = number(app, kept_back).await;
        assert!(kept_back > 0, "nothing was refused");
        wait(
            "everything has its effect but what is refused, and what is behind it",
            MISSING,
            kept_back,
        )
        .await;
        app.connect()
            .await
            .execute("TRUNCATE refused")
            .await
            .unwrap();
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
        wait("everything has its effect", MISSING, 0).await;
        wait("nothing is held", HELD, 0).await;
        assert_eq!(number(app, INVENTED).await, 0, "effects of nothing");
        assert_eq!(number(app, OUT_OF_ORDER).await, 0, "effects out of order");
        within(PATIENCE, "no partition has a record left", async || {
            (lag(app) == 0).then_some(())
        })
        .await;
        for member in &mut self.members {
            assert_eq!(member.try_wait().unwrap(), None, "a consumer gave up");
            member.kill().unwrap();
            member.wait().unwrap();
        }
    }
}

fn member(app: &TestApp, test: &str) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(MEMBER, format!("{} {} {}", app.url, app.brokers, app.topic))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Records that the group has not committed.
fn lag(app: &TestApp) -> i64 {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &app.brokers)
        .set("group.id", GROUP);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&app.topic, 0, PARTITIONS - 1);
    let committed = consumer.committed_offsets(all, PATIENCE).unwrap();
    let left = committed.elements().into_iter().map(|found| {
        let (first, end) = consumer
            .fetch_watermarks(&app.topic, found.partition(), PATIENCE)
            .unwrap();
        match found.offset() {
            Offset::Offset(next) => end - next,
            _ => end - first,
        }
    });
    left.sum()
}
