//! Concurrent calls that schedule, replace and cancel an event must take effect in commit order, at
//! every isolation level. Seeded writers race with the runners, which move due events into the
//! outbox: two relays, of which one is killed, and a loop in the test.
//!
//! Invariant: the oracle is the order of commits, which a trigger records without the product's
//! help. A model replays the calls and the runner's moves in that order, and the topic must have
//! exactly the events that the model has sent.

use crate::app::{LIMIT, PARTITIONS, TestApp, consumer, eventually};
use crate::{Random, RunSettings};
use rdkafka::consumer::Consumer as _;
use rdkafka::message::Message as _;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use testkit::service::billing::{await_row_count, query_column};

const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const SERIALIZATION_FAILURE: &str = "40001";
const UNIQUE_VIOLATION: &str = "23505";
const WRITERS: usize = 6;
/// An id cannot be used again once it is sent, so the writers move on to another after this many
/// transactions.
const TRANSACTIONS_PER_ID: usize = 30;

/// At commit, a transaction takes a lock that it holds until it has committed, and numbers its
/// calls or moves.
const RECORD_COMMITS: &str = "
    CREATE TABLE call (action text, name text, event_id text, content text, at timestamptz, cancelled boolean);
    CREATE TABLE history (LIKE call, number bigserial);
    CREATE FUNCTION record_commit() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        PERFORM pg_advisory_xact_lock(0);
        IF TG_TABLE_NAME = 'call' THEN
            INSERT INTO public.history VALUES (new.*);
        ELSE
            INSERT INTO public.history (action, event_id, at) VALUES ('move', new.event_id, new.created_at);
        END IF;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER record_commit AFTER INSERT ON call INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION record_commit();
    CREATE CONSTRAINT TRIGGER record_commit AFTER INSERT ON countersign.outbox_event INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION record_commit()";

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_order_of_commits_in_a_short_seed() {
    let transactions = 900;
    run(RunSettings::from_environment().seed, transactions).await;
}

mod release_tier {
    #[tokio::test(flavor = "multi_thread")]
    async fn follows_the_order_of_commits_in_ten_long_seeds() {
        for seed in 2..12 {
            let transactions = 6000;
            super::run(seed, transactions).await;
        }
    }
}

/// Runs this many transactions, kills a relay in the middle third, and checks the result.
async fn run(seed: u64, transactions: usize) {
    println!("COUNTERSIGN_FAULT_SEED={seed}");
    let app = TestApp::ready().await;
    app.edit("[kafka]", "[relay]\nlease = \"2s\"\n[kafka]");
    app.connect().await.execute(RECORD_COMMITS).await.unwrap();
    let (mut killed, _survivor) = (app.serve(), app.serve());
    await_row_count(&app, "outbox_worker", 2).await;

    let mut random = Random(seed);
    let progress = Progress { begun: AtomicUsize::new(0), total: transactions };
    let kill_at = transactions / 3 + random.below(transactions / 3);
    let writers = (0..WRITERS)
        .map(|number| write(&app, LEVELS[number % LEVELS.len()], random.branch(), &progress));
    let writers = futures_util::future::join_all(writers.collect::<Vec<_>>());

    let kill = async {
        eventually("the time of the kill", async || (progress.begun() >= kill_at).then_some(()))
            .await;
        killed.kill();
    };
    let (duplicates, (), ()) = tokio::join!(writers, kill, move_often(&app, random, &progress));
    let still_scheduled = "outbox_scheduled WHERE failure IS NULL";
    await_row_count(&app, still_scheduled, 0).await;
    await_row_count(&app, "outbox_waiting", 0).await;

    let model = Model::replay(&app).await;
    assert_eq!(model.pending, BTreeMap::new(), "never sent");
    for id in duplicates.concat() {
        assert!(
            model.sent.contains_key(&id),
            "{id} was rejected as a duplicate, and was never sent"
        );
    }

    check_topic(&app, &model.sent).await;
    println!("{:?}", model.outcomes);
    // Scheduled, replaced, cancelled, nothing to cancel, and sent.
    assert_eq!(model.outcomes.len(), 5, "the run lacks an outcome: {:?}", model.outcomes);
}

struct Progress {
    begun: AtomicUsize,
    total: usize,
}

impl Progress {
    fn begun(&self) -> usize {
        self.begun.load(Ordering::Relaxed)
    }

    /// The number of the next transaction, until there have been enough.
    fn next(&self) -> Option<usize> {
        Some(self.begun.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < self.total)
    }
}

/// A third runner, because the relays poll only once a second and would rarely meet a call.
async fn move_often(app: &TestApp, mut random: Random, progress: &Progress) {
    let mut connection = app.connect().await;
    while progress.begun() < progress.total {
        let release = "BEGIN; SELECT countersign.release_scheduled(), pg_sleep(0.003); COMMIT";
        connection.execute(release).await.unwrap();
        random.pause(5, 40).await;
    }
}

/// Runs transactions at one level, and returns the ids that were rejected as duplicates.
async fn write(app: &TestApp, level: &str, mut random: Random, progress: &Progress) -> Vec<String> {
    let mut connection = app.connect().await;
    let (mut duplicates, mut commits) = (Vec::new(), 0);

    while let Some(number) = progress.next() {
        let id = format!("id-{}", number / TRANSACTIONS_PER_ID);
        let calls = generate_calls(&mut random, number, &id);
        match transact(&mut connection, level, &calls, &mut random).await {
            Ok(()) => commits += 1,
            Err(error) => {
                match error.as_database_error().and_then(|error| error.code()).as_deref() {
                    Some(SERIALIZATION_FAILURE) if level != "READ COMMITTED" => {}
                    Some(UNIQUE_VIOLATION) if calls.concat().contains(&id) => duplicates.push(id),
                    _ => panic!("{level}: {calls:#?}: {error}"),
                }
                connection.execute("ROLLBACK").await.unwrap();
            }
        }
    }
    assert!(commits > 0, "no transaction ended normally at {level}");

    duplicates
}

/// Runs the calls in one transaction, and rolls one in eight back. `SELECT 1` takes the snapshot
/// early, and the pauses of a few milliseconds let other writers interleave.
async fn transact(
    connection: &mut PgConnection,
    level: &str,
    calls: &[String],
    random: &mut Random,
) -> sqlx::Result<()> {
    let begin = format!("BEGIN ISOLATION LEVEL {level}; SELECT 1");
    for statement in std::iter::once(&begin).chain(calls) {
        connection.execute(AssertSqlSafe(statement.as_str())).await?;
        random.pause(0, 4).await;
    }
    let end = if random.one_in(8) { "ROLLBACK" } else { "COMMIT" };
    connection.execute(end).await.map(drop)
}

/// The statements of one transaction.
/// It takes its keys in order, so that a deadlock is the product's fault.
fn generate_calls(random: &mut Random, number: usize, id: &str) -> Vec<String> {
    let mut calls = Vec::new();

    // A statement that schedules an event, and logs the call in `call` under `name`. `function` is
    // the SQL call up to its argument for the due time, and `options` are its last arguments.
    let schedule = |random: &mut Random, name: &str, function: &str, options: &str| {
        // A unique `customer`, by which the check recognizes this call's payload.
        let content = format!("{number}-{}", random.next());
        let delay = [0, 10, 40, 500][random.below(4)];
        format!(
            r#"INSERT INTO call SELECT 'schedule', '{name}', countersign.{function}due, 'shop.order.placed', 'order-{}',
                   '{{"customer": "{content}", "total": "1", "lines": []}}', {options}), '{content}', due
                 FROM (SELECT clock_timestamp() + interval '{delay} ms' AS due) AS chosen"#,
            random.below(3)
        )
    };

    // A third of the transactions cancel by event id, and mostly schedule that id again.
    if random.one_in(3) {
        calls.push(format!("INSERT INTO call (action, name, cancelled) SELECT 'cancel', '{id}', countersign.cancel_scheduled('{id}')"));
        if !random.one_in(3) {
            calls.push(schedule(random, id, "schedule(", &format!("event_id => '{id}'")));
        }
        return calls;
    }

    // The others schedule or cancel by one or two schedule keys. Scheduling under a key replaces
    // its pending event. Each pair is a key and its tenant as a SQL literal.
    let keys = [("k1", "NULL"), ("k1", "'acme'"), ("k2", "NULL"), ("k3", "NULL")];
    let mut chosen: Vec<_> =
        (0..=random.below(2)).map(|_| keys[random.below(keys.len())]).collect();
    chosen.sort_unstable();

    for (key, tenant) in chosen {
        let name = format!("{key} of {}", tenant.trim_matches('\''));
        calls.push(if random.one_in(3) {
            format!(
                "INSERT INTO call (action, name, cancelled) \
                 SELECT 'cancel', '{name}', countersign.cancel_by_key('{key}', coalesce({tenant}, 'system'))"
            )
        } else {
            schedule(
                random,
                &name,
                &format!("schedule_by_key('{key}', "),
                &format!("tenant_id => {tenant}"),
            )
        });
    }
    calls
}

#[derive(Debug, PartialEq, Eq)]
struct Pending {
    id: String,
    content: String,
    /// In microseconds.
    due: i64,
}

#[derive(Default)]
struct Model {
    /// By key and tenant, or by id.
    pending: BTreeMap<String, Pending>,
    /// The content of each id.
    sent: BTreeMap<String, String>,
    /// How often each kind of step occurred.
    outcomes: BTreeMap<&'static str, usize>,
}

impl Model {
    /// Applies the recorded calls and moves in commit order, and asserts that each was possible.
    async fn replay(app: &TestApp) -> Self {
        let history = "SELECT *, (extract(epoch FROM at) * 1000000)::bigint AS micros, history::text AS step FROM history ORDER BY number";
        let (mut model, mut keyed_ids) = (Self::default(), BTreeSet::new());

        for row in app.connect().await.fetch_all(history).await.unwrap() {
            let step: &str = row.get("step");
            let outcome = match row.get("action") {
                "schedule" => {
                    let name: String = row.get("name");
                    let event = Pending {
                        id: row.get("event_id"),
                        content: row.get("content"),
                        due: row.get("micros"),
                    };
                    assert!(!model.sent.contains_key(&event.id), "a sent id was scheduled: {step}");
                    // A call by key must generate a new id each time. A call by id has it as
                    // `name`.
                    assert!(
                        name == event.id || keyed_ids.insert(event.id.clone()),
                        "an id has two contents: {step}"
                    );

                    model.pending.insert(name, event).map_or("scheduled", |_| "replaced")
                }
                "cancel" => {
                    let removed = model.pending.remove(row.get::<&str, _>("name"));
                    assert_eq!(
                        row.get::<bool, _>("cancelled"),
                        removed.is_some(),
                        "a cancel's result is wrong: {step}"
                    );
                    removed.map_or("nothing to cancel", |_| "cancelled")
                }
                // A runner has moved the event into the outbox.
                _ => {
                    let id: &str = row.get("event_id");
                    let moved = model.pending.extract_if(.., |_, event| event.id == id).next();
                    let (_, event) = moved.unwrap_or_else(|| {
                        panic!("sent although cancelled, replaced or sent: {step}")
                    });
                    assert!(row.get::<i64, _>("micros") >= event.due, "sent early: {step}");
                    model.sent.insert(event.id, event.content);
                    "sent"
                }
            };
            *model.outcomes.entry(outcome).or_default() += 1;
        }
        model
    }
}

/// The topic has each sent event with its content.
/// Only a batch that the kill interrupted may have left a second record.
async fn check_topic(app: &TestApp, sent: &BTreeMap<String, String>) {
    // A batch gets an `OPENED` row in `outbox_window` before it is sent. These events were in more
    // than one.
    let interrupted = "SELECT event_id FROM countersign.outbox_event WHERE position IN (
                           SELECT unnest(countersign.numbers(positions)) FROM countersign.outbox_window
                            WHERE phase = 'OPENED' GROUP BY 1 HAVING count(*) > 1)";
    let interrupted = query_column(app, interrupted).await;
    let consumer = consumer(&app.brokers, &app.topic, PARTITIONS);
    let end = |partition| consumer.fetch_watermarks(&app.topic, partition, LIMIT).unwrap().1;

    let mut left: i64 = (0..PARTITIONS).map(end).sum();
    let (mut found, deadline) = (BTreeMap::new(), Instant::now() + LIMIT);
    while left > 0 {
        assert!(Instant::now() < deadline, "{left} records were not read");
        let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) else {
            continue;
        };

        left -= 1;
        let envelope: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
        let text = |pointer| envelope.pointer(pointer).unwrap().as_str().unwrap().to_owned();
        let (id, content) = (text("/eventId"), text("/payload/customer"));
        assert_eq!(sent.get(&id), Some(&content), "{envelope}");

        let is_first = found.insert(id.clone(), content).is_none();
        assert!(is_first || interrupted.contains(&id), "sent twice: {id}");
    }
    assert_eq!(&found, sent);
}
