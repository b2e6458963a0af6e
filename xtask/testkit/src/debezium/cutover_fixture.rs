//! An outbox that is ready for cutovers, writers that keep appending, and a check of the topic's
//! records.
//!
//! A *cutover* changes the *authority*, the system that publishes the outbox's events, between the
//! polling relay and a Debezium connector. It freezes appends meanwhile, and starts a new *epoch*.

use super::cdc_fixture::configure;
use super::connect::{CONNECT_LIMIT, Connect, read};
use crate::service::app::{Serving, TestApp, eventually, within};
use application_core::history::ports::topic_reader::{ReadFrom, TopicRecord};
use serde_json::Value;
use sqlx::{AssertSqlSafe, PgConnection};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, block_in_place};

const AGGREGATES_PER_WRITER: u64 = 5;
/// The SQLSTATE of an append during a freeze.
const APPENDS_FROZEN: &str = "CS002";
const SIGKILL: i32 = 9;

/// Fields are dropped in order, so the relay stops before its connectors and slots are removed.
pub struct Outbox {
    pub relay: Serving,
    pub connect: Connect,
    pub app: TestApp,
}

impl Outbox {
    pub async fn new() -> Self {
        let app = TestApp::migrated().await;
        let connect = Connect::new(&app).await;
        Self::set_up(&app, &connect).await;
        Self::start(app, connect).await
    }

    /// Writes the profile and creates its topics.
    pub async fn set_up(app: &TestApp, connect: &Connect) {
        let topic = sentinel_topic(app);
        app.create_topic(&topic, 1).await;
        app.edit(
            "[destinations.shop-events]",
            &format!(
                "[destinations.countersign-cutover]\ntopic = \
                      \"{topic}\"\n\n[destinations.shop-events]"
            ),
        );
        configure(app, connect, "ordered-contracts = 'allow'").await;
    }

    /// Publishes the contracts, starts the relay, and waits until it has registered its worker.
    pub async fn start(app: TestApp, connect: Connect) -> Self {
        app.prepare();
        let relay = app.serve();
        let outbox = Self { relay, connect, app };
        outbox.until("EXISTS (SELECT FROM countersign.outbox_worker)").await;
        outbox
    }

    /// A `countersign` command, with the flags that every audited action requires.
    pub fn command(&self, line: &str) -> Command {
        let line = format!("{line} --reference CHG-1 --reason test");
        self.app.command(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command that must exit with `code`, and returns all its output.
    #[track_caller]
    pub fn run_expecting_exit(&self, code: i32, line: &str) -> String {
        let output = block_in_place(|| self.command(line).output().unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output));
        text(&output)
    }

    /// Runs a command until the process kills itself at `point`, a test hook of the binary.
    #[track_caller]
    pub fn kill_after(&self, point: &str, line: &str) {
        let mut command = self.command(line);
        command.env("COUNTERSIGN_TEST_KILL_AFTER", point);
        let output = block_in_place(|| command.output().unwrap());
        assert_eq!(output.status.signal(), Some(SIGKILL), "{point}: {}", text(&output));
    }

    /// Plans and approves a cutover, and returns the names of its steps.
    #[track_caller]
    pub fn approved(&self, flags: &str) -> Vec<String> {
        // Allow a long freeze, so that a loaded machine does not reach the limit.
        let limit = if flags.contains("--freeze-limit") { "" } else { " --freeze-limit 120" };
        self.run_expecting_exit(0, &format!("cutover plan {flags}{limit}"));
        let cutover = self.status();
        self.run_expecting_exit(0, &format!("cutover approve {} --approval CAB-1", cutover["id"]));
        let steps = cutover["steps"].as_array().unwrap().iter();
        steps.map(|step| step["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Plans, approves and runs a cutover, and returns its final status.
    #[track_caller]
    pub fn cut_over(&self, flags: &str) -> Value {
        self.approved(flags);
        self.run_expecting_exit(0, "cutover run");
        self.status()
    }

    pub fn status(&self) -> Value {
        let output = block_in_place(|| self.app.output(&["cutover", "status", "--json"]));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// The value of an SQL expression as text.
    pub async fn value(&self, expression: &str) -> String {
        let query = AssertSqlSafe(format!("SELECT coalesce(({expression})::text, '')"));
        let mut connection = self.app.connect().await;
        sqlx::query_scalar(query).fetch_one(&mut connection).await.unwrap()
    }

    /// Waits until an SQL condition is true.
    pub async fn until(&self, condition: &str) {
        within(CONNECT_LIMIT, condition, async || {
            (self.value(condition).await == "true").then_some(())
        })
        .await;
    }

    /// The authority, the epoch and whether appends are open or frozen, such as `CDC 2 OPEN`.
    pub async fn gate(&self) -> String {
        self.value(
            "SELECT concat_ws(' ', authority, epoch, admission) FROM countersign.outbox_gate",
        )
        .await
    }

    /// The names of the database's slots and publications.
    pub async fn replication_objects(&self) -> String {
        self.value(
            "SELECT string_agg(name, ' ') FROM (SELECT slot_name FROM pg_replication_slots \
             WHERE database = current_database() UNION SELECT pubname FROM pg_publication) \
             AS found (name)",
        )
        .await
    }

    pub async fn records(&self) -> Vec<TopicRecord> {
        read(&self.app, &self.app.topic, ReadFrom::Beginning).await
    }

    /// Waits until the topic has every event of the writers. Asserts that it has nothing else, that
    /// each event came from one publisher only, and that each aggregate's events first appear in
    /// order. Returns the records.
    pub async fn assert_delivered(&self, appended: &Appended) -> Vec<TopicRecord> {
        let records = within(CONNECT_LIMIT, "every event is in the topic", async || {
            let records = self.records().await;
            let found: BTreeSet<_> = records.iter().map(id).collect();
            let complete = appended.ids.iter().all(|id| found.contains(id.as_str()));
            complete.then_some(records)
        })
        .await;

        let (mut publishers, mut sequences) = (BTreeMap::new(), BTreeMap::new());
        for record in &records {
            let id = id(record);
            assert!(appended.ids.contains(id), "{id} was not appended by a writer");
            // A duplicate must come from the same publisher, and does not count for the order.
            if let Some(first) = publishers.insert(id, is_from_connector(record)) {
                assert_eq!(first, is_from_connector(record), "both publishers sent {id}");
                continue;
            }
            let envelope: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
            let sequence = envelope["aggregate"]["sequence"].as_u64().unwrap();
            let before = sequences.insert(record.key.clone(), sequence);
            assert!(before < Some(sequence), "{id} was overtaken");
        }
        records
    }
}

/// The topic for the probe events with which a cutover tests the new publisher.
pub fn sentinel_topic(app: &TestApp) -> String {
    format!("{}.cutover", app.topic)
}

pub fn id(record: &TopicRecord) -> &str {
    record.header("id").unwrap()
}

/// For an event without a trace, Debezium sends a null `traceparent` header and the relay sends
/// none.
pub fn is_from_connector(record: &TopicRecord) -> bool {
    let mut names = record.headers.iter().map(|(name, _)| name);
    names.any(|name| name == "traceparent")
}

pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into_owned()
}

/// Appends an event with its schema's hash, by which client libraries mark a validated payload.
/// Returns the event's id.
pub async fn append(connection: &mut PgConnection, aggregate: &str) -> sqlx::Result<String> {
    let append = "SELECT countersign.append(contract_id, $1, '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}', \
                                            schema_sha256 => schema_sha256) \
                    FROM countersign.outbox_contract WHERE contract_id = 'shop.order.placed'";
    sqlx::query_scalar(append).bind(aggregate).fetch_one(connection).await
}

pub fn sqlstate(error: &sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.unwrap_or_else(|| panic!("{error}")).into_owned()
}

/// The events that the writers committed.
#[derive(Default)]
pub struct Appended {
    pub ids: BTreeSet<String>,
    /// The longest time from a writer's first attempt to the commit of an event.
    pub longest_wait: Duration,
}

/// Writers that each append to their own aggregates, and retry while appends are frozen.
pub struct Load {
    stop: Arc<AtomicBool>,
    committed: Arc<AtomicU64>,
    writers: Vec<JoinHandle<Appended>>,
}

impl Load {
    /// Starts writers that pause between events, and waits until they have committed some.
    pub async fn start(app: &TestApp, writers: u32, pause: Duration) -> Self {
        let mut load =
            Self { stop: Arc::default(), committed: Arc::default(), writers: Vec::new() };
        for writer in 0..writers {
            let mut connection = app.connect().await;
            let (stop, committed) = (load.stop.clone(), load.committed.clone());

            load.writers.push(tokio::spawn(async move {
                let (mut appended, mut first_attempt) = (Appended::default(), None);
                while !stop.load(Ordering::Relaxed) {
                    let began = *first_attempt.get_or_insert_with(Instant::now);
                    let number = appended.ids.len() as u64 % AGGREGATES_PER_WRITER;
                    match append(&mut connection, &format!("order-{writer}-{number}")).await {
                        Ok(id) => {
                            appended.ids.insert(id);
                            appended.longest_wait = appended.longest_wait.max(began.elapsed());
                            committed.fetch_add(1, Ordering::Relaxed);
                            first_attempt = None;
                        }
                        Err(error) => assert_eq!(sqlstate(&error), APPENDS_FROZEN),
                    }
                    crate::wait::pass(pause).await;
                }
                appended
            }));
        }

        load.advance().await;
        load
    }

    /// Waits until the writers have committed further events.
    pub async fn advance(&self) {
        let committed = || self.committed.load(Ordering::Relaxed);
        let goal = committed() + 10;
        eventually("the writers commit", async || (committed() >= goal).then_some(())).await;
    }

    /// Stops the writers after some more events.
    pub async fn finish(self) -> Appended {
        self.advance().await;
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Appended::default();
        for writer in self.writers {
            let of_writer = writer.await.unwrap();
            all.ids.extend(of_writer.ids);
            all.longest_wait = all.longest_wait.max(of_writer.longest_wait);
        }
        all
    }
}
