//! A test application: a project folder from `countersign init`, with its own database and topic.
//!
//! Its *profile* is the configuration file `countersign.toml`. `serve` is the command that runs the
//! relay, which sends the outbox's events to the topic.

pub use crate::environment;
pub use crate::kafka::topic::leaders;
pub use crate::server::signal;
pub use crate::wait::{LIMIT, eventually, within};

use super::cleanup::Cleanup;
use crate::kafka::client_config;
use crate::kafka::topic::Topic;
use crate::postgres;
use rdkafka::admin::AdminClient;
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;
use sqlx::{Connection as _, PgConnection};
use std::cell::Cell;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub const PARTITIONS: i32 = 6;

/// The deadline of one command. A cutover waits for Kafka Connect several times.
const COMMAND_LIMIT: Duration = Duration::from_mins(5);

/// Makes a destination keep its events in PostgreSQL (its *log*) instead of sending them to Kafka.
const LOG_BROKER: &str = "broker = \"postgresql\"";

const SIGKILL: i32 = 9;

type Admin = AdminClient<DefaultClientContext>;

thread_local! {
    static USES_LOG: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test whose applications have `broker = "postgresql"` instead of Kafka.
pub fn on_the_log(test: impl FnOnce()) {
    USES_LOG.set(true);
    test();
    USES_LOG.set(false);
}

pub struct TestApp {
    folder: tempfile::TempDir,
    /// The database's URL.
    pub url: String,
    pub brokers: String,
    pub topic: String,
    /// Runs the commands in place of this build's binary.
    pub binary: Option<PathBuf>,
    cleanup: Cleanup,
}

impl TestApp {
    /// A folder, an empty database and a topic; nothing is migrated or published.
    pub async fn new() -> Self {
        Self::at(environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await
    }

    /// Like [`Self::new`], on the given brokers.
    pub async fn at(brokers: String) -> Self {
        Self::on(environment("COUNTERSIGN_TEST_POSTGRES_URL"), brokers).await
    }

    /// Like [`Self::new`], on the given PostgreSQL server and brokers.
    pub async fn on(server: String, brokers: String) -> Self {
        let name = crate::unique_name("boot");
        postgres::create(&server, &name, "template1").await;
        Self::with_database(&server, name, brokers).await
    }

    async fn with_database(server: &str, name: String, brokers: String) -> Self {
        let app = Self {
            folder: tempfile::tempdir().unwrap(),
            url: postgres::url(server, &name),
            cleanup: Cleanup::new(server, &name),
            topic: name,
            binary: None,
            brokers,
        };
        app.create_topic(&app.topic, PARTITIONS).await;

        // Replace the broker and the topic that `init` writes.
        app.run(&["init", "."]);
        app.edit("localhost:9092", &app.brokers.replace(',', "\", \""));
        app.edit("shop.events", &app.topic);
        if USES_LOG.get() {
            app.use_log();
        }
        app
    }

    /// Makes PostgreSQL the broker. The empty table `[kafka]` stays, as a place for later edits.
    pub fn use_log(&self) {
        self.edit(&self.brokers_key(), "");
        self.edit(&format!("topic = \"{}\"", self.topic), LOG_BROKER);
    }

    /// Undoes [`Self::use_log`].
    pub fn use_kafka(&self) {
        self.edit("[kafka]", &format!("[kafka]\n{}", self.brokers_key()));
        self.edit(LOG_BROKER, &format!("topic = \"{}\"", self.topic));
    }

    fn brokers_key(&self) -> String {
        format!("brokers = [\"{}\"]", self.brokers.replace(',', "\", \""))
    }

    /// Like [`Self::new`], with a database that is copied from a migrated template.
    pub async fn migrated() -> Self {
        let name = crate::unique_name("boot");
        postgres::create_migrated(&name).await;
        let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        Self::with_database(&postgres::server(), name, brokers).await
    }

    /// A folder and a migrated database.
    /// The caller must replace the profile, which names `init`'s default broker.
    pub async fn without_broker() -> Self {
        let name = crate::unique_name("boot");
        postgres::create_migrated(&name).await;
        let app = Self {
            folder: tempfile::tempdir().unwrap(),
            url: postgres::url(&postgres::server(), &name),
            cleanup: Cleanup::new(&postgres::server(), &name),
            topic: name,
            binary: None,
            brokers: String::new(),
        };
        app.run(&["init", "."]);
        app
    }

    /// [`Self::migrated`] with published contracts: everything is ready for `serve`.
    pub async fn ready() -> Self {
        let app = Self::migrated().await;
        app.run(&["contracts", "publish"]);
        app
    }

    /// Migrates the database, and publishes the contracts.
    pub fn prepare(&self) {
        self.run(&["migrate"]);
        self.run(&["contracts", "publish"]);
    }

    pub async fn create_topic(&self, name: &str, partitions: i32) {
        self.cleanup.add_topic(&self.brokers, name);
        self.topic_named(name).create(partitions, &[]).await;
    }

    /// The application's topic, for administering it.
    pub fn kafka(&self) -> Topic {
        self.topic_named(&self.topic)
    }

    pub fn topic_named(&self, name: &str) -> Topic {
        Topic::new(&self.brokers, name)
    }

    /// Waits for a relay's next check of a destination's topic, which is when it notices a change.
    pub async fn await_topic_check(&self, destination: &str) {
        let latest = "SELECT coalesce(max(last_seen_tick), 0) FROM countersign.outbox_topic WHERE destination = $1";
        let mut database = self.connect().await;
        let mut tick = async || -> i64 {
            let latest = sqlx::query_scalar(latest).bind(destination);
            latest.fetch_one(&mut database).await.unwrap()
        };
        let before = tick().await;
        eventually("a relay checks the topic", async || (tick().await > before).then_some(()))
            .await;
    }

    pub fn admin(&self) -> Admin {
        crate::kafka::client_config(&self.brokers).create().unwrap()
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces text in the profile, which must contain it.
    pub fn edit(&self, from: &str, to: &str) {
        let file = self.path().join("countersign.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{from}\n{text}");
        crate::replace_file(file, text.replace(from, to));
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.binary.clone().unwrap_or_else(crate::binary));
        command.current_dir(self.path()).env("DATABASE_URL", &self.url).args(arguments);
        command
    }

    pub fn output(&self, arguments: &[&str]) -> Output {
        crate::wait::output(COMMAND_LIMIT, &mut self.command(arguments))
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn serve(&self) -> Serving {
        self.serve_profile("countersign.toml")
    }

    pub fn serve_profile(&self, profile: &str) -> Serving {
        self.serve_with(profile, &[])
    }

    /// Starts `serve` with this profile and additional environment variables.
    pub fn serve_with(&self, profile: &str, variables: &[(&str, &str)]) -> Serving {
        self.spawn(&["--profile", profile, "serve"], variables)
    }

    /// Starts a long-running command, such as `serve` or `dev`.
    pub fn spawn(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Serving {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if variables.iter().any(|(name, _)| name.starts_with("COUNTERSIGN_TEST_")) {
            crate::require_qualification();
        }

        let log = self.path().join(format!("serve-{}.log", NEXT.fetch_add(1, Ordering::Relaxed)));
        let mut command = self.command(arguments);
        command
            .envs(variables.iter().copied())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap());
        Serving { child: command.spawn().unwrap(), log }
    }

    pub async fn connect(&self) -> PgConnection {
        PgConnection::connect(&self.url).await.unwrap()
    }

    /// Appends one event to each aggregate `order-N`, in separate transactions.
    pub async fn append(&self, aggregates: impl Iterator<Item = u32>) {
        let mut connection = self.connect().await;
        for number in aggregates {
            let append = "SELECT countersign.append('shop.order.placed', $1, \
                          '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}')";
            let id = format!("order-{number}");
            sqlx::query(append).bind(id).execute(&mut connection).await.unwrap();
        }
    }

    /// Waits for `count` records, and returns their envelopes.
    pub async fn records(&self, count: usize) -> Vec<Value> {
        let (brokers, topic) = (self.brokers.clone(), self.topic.clone());
        tokio::task::spawn_blocking(move || read(&brokers, &topic, count)).await.unwrap()
    }

    /// The descriptor of each running process, from `describe --json`.
    pub fn described(&self) -> Vec<Value> {
        let output = self.output(&["describe", "--json"]);
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Caps the intervals of periodic jobs and the readiness debounce at one second, in a
    /// `qualification` build.
    pub const SHORT_INTERVALS: (&str, &str) = ("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "1000");

    /// Serves with [`Self::SHORT_INTERVALS`].
    /// That costs CPU, so use it only where a test waits for an interval.
    pub fn serve_fast(&self) -> Serving {
        self.serve_with("countersign.toml", &[Self::SHORT_INTERVALS])
    }
}

/// A consumer of a topic's first partitions, from their beginning.
pub fn consumer(brokers: &str, topic: &str, partitions: i32) -> BaseConsumer {
    let consumer: BaseConsumer = client_config(brokers).set("group.id", "reader").create().unwrap();
    let mut all = TopicPartitionList::new();
    for partition in 0..partitions {
        all.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
    }
    consumer.assign(&all).unwrap();
    consumer
}

fn read(brokers: &str, topic: &str, count: usize) -> Vec<Value> {
    let consumer = consumer(brokers, topic, PARTITIONS);
    let deadline = Instant::now() + LIMIT;
    let mut records = Vec::new();
    while records.len() < count {
        assert!(Instant::now() < deadline, "{} of {count} records", records.len());
        if let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) {
            records.push(serde_json::from_slice(record.payload().unwrap()).unwrap());
        }
    }
    records
}

/// A `countersign serve` process that is killed on drop.
pub struct Serving {
    child: Child,
    pub log: PathBuf,
}

impl Serving {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The process's peak resident memory in MiB.
    pub fn peak_memory(&self) -> f64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        peak.trim_end_matches("kB").trim().parse::<f64>().unwrap() / 1_024.0
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// The logged warnings and errors, except `BROKER_UNAVAILABLE`, which a slow broker on a busy
    /// machine can cause.
    pub fn warnings(&self) -> String {
        let log = self.log();
        let warnings = log.lines().filter(|line| {
            (line.contains("WARN") || line.contains("ERROR"))
                && !line.contains("BROKER_UNAVAILABLE")
        });
        warnings.collect::<Vec<_>>().join("\n")
    }

    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        let ended = self.child.wait().unwrap();
        assert_eq!(ended.signal(), Some(SIGKILL), "the process had already exited");
    }

    pub fn signal(&self, name: &str) {
        signal(self.id(), name);
    }

    /// SIGTERM; returns the exit code.
    pub async fn stop(mut self) -> Option<i32> {
        self.signal("-TERM");
        eventually("the relay ends", async || self.child.try_wait().unwrap()).await.code()
    }

    /// Waits until the log contains the text.
    pub async fn logged(&self, text: &str) {
        eventually(text, async || self.log().contains(text).then_some(())).await;
    }
}

/// Makes a change, and waits until each process has responded to it by logging `text` once more.
pub async fn seen_by<'a>(
    processes: impl IntoIterator<Item = &'a Serving>,
    text: &str,
    change: impl FnOnce(),
) {
    let count = |process: &Serving| process.log().matches(text).count();
    let before = Vec::from_iter(processes.into_iter().map(|process| (process, count(process))));
    change();
    eventually(&format!("every process logs `{text}` again"), async || {
        let has_seen = |(process, before): &(&Serving, usize)| count(process) > *before;
        before.iter().all(has_seen).then_some(())
    })
    .await;
}

impl Drop for Serving {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            // The log's folder may be gone, and a second panic would abort and leave the other
            // processes running.
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("log of {}:\n{log}", self.child.id());
        }
    }
}

/// Sends a GET and returns the raw response. HTTP/1.0 avoids chunked encoding.
pub fn get(address: &str, page: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(LIMIT)).ok()?;
    write!(stream, "GET {page} HTTP/1.0\r\nHost: relay\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}
