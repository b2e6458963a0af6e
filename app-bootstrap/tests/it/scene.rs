//! A service of a test's own: a folder from `countersign init`, a database and a topic.

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;
use sqlx::{Connection as _, PgConnection};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub(crate) const PARTITIONS: i32 = 6;
/// Long enough for a machine that does other things too.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

type Admin = AdminClient<DefaultClientContext>;

pub(crate) struct Scene {
    folder: tempfile::TempDir,
    /// The database's URL.
    pub(crate) url: String,
    pub(crate) brokers: String,
    pub(crate) topic: String,
}

pub(crate) fn environment(name: &str) -> String {
    std::env::var(name)
        .unwrap_or_else(|_| panic!("{name} is not set; `cargo xtask test` starts what is needed"))
}

impl Scene {
    /// A folder, an empty database and a topic; nothing is migrated or published.
    pub(crate) async fn new() -> Self {
        Self::at(environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await
    }

    pub(crate) async fn at(brokers: String) -> Self {
        Self::on(environment("COUNTERSIGN_TEST_POSTGRES_URL"), brokers).await
    }

    /// The same on a server of the test's own.
    pub(crate) async fn on(server: String, brokers: String) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!(
            "boot_{}_{}",
            std::process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        let mut connection = PgConnection::connect(&server).await.unwrap();
        let create = sqlx::AssertSqlSafe(format!("CREATE DATABASE {name}"));
        sqlx::query(create).execute(&mut connection).await.unwrap();
        let (server, _) = server.rsplit_once('/').unwrap();
        let scene = Self {
            folder: tempfile::tempdir().unwrap(),
            url: format!("{server}/{name}"),
            topic: name,
            brokers,
        };
        scene.create_topic(&scene.topic, PARTITIONS).await;
        scene.run(&["init", "."]);
        scene.edit("localhost:9092", &scene.brokers.replace(',', "\", \""));
        scene.edit("shop.events", &scene.topic);
        scene
    }

    /// The same with tables and contracts: everything is ready for `serve`.
    pub(crate) async fn ready() -> Self {
        let scene = Self::new().await;
        scene.prepare();
        scene
    }

    pub(crate) fn prepare(&self) {
        self.run(&["migrate"]);
        self.run(&["contracts", "publish"]);
    }

    pub(crate) async fn create_topic(&self, name: &str, partitions: i32) {
        let admin = self.admin();
        // On every broker.
        let copies = i32::try_from(self.brokers.split(',').count()).unwrap();
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(copies));
        let made = admin
            .create_topics([&topic], &AdminOptions::new())
            .await
            .unwrap();
        assert!(
            matches!(
                made[0],
                Ok(_) | Err((_, RDKafkaErrorCode::TopicAlreadyExists))
            ),
            "{made:?}"
        );
        // The broker that answers may not know it yet.
        eventually("every partition is led", async || {
            let leaders = leaders(&admin, name)?;
            (leaders.len() == usize::try_from(partitions).unwrap()).then_some(())
        })
        .await;
    }

    pub(crate) fn admin(&self) -> Admin {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers);
        config.create().unwrap()
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn edit(&self, from: &str, to: &str) {
        let file = self.path().join("countersign.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{from}\n{text}");
        std::fs::write(&file, text.replace(from, to)).unwrap();
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
        command
            .current_dir(self.path())
            .env("DATABASE_URL", &self.url)
            .args(arguments);
        command
    }

    pub(crate) fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that has to succeed; returns what it printed.
    pub(crate) fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {said}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn serve(&self) -> Serving {
        self.serve_profile("countersign.toml")
    }

    pub(crate) fn serve_profile(&self, profile: &str) -> Serving {
        self.serve_with(profile, &[])
    }

    /// The same with variables in its environment.
    pub(crate) fn serve_with(&self, profile: &str, variables: &[(&str, &str)]) -> Serving {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let log = self.path().join(format!(
            "serve-{}.log",
            NEXT.fetch_add(1, Ordering::Relaxed)
        ));
        let mut command = self.command(&["--profile", profile, "serve"]);
        command
            .envs(variables.iter().copied())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap());
        Serving {
            child: command.spawn().unwrap(),
            log,
        }
    }

    pub(crate) async fn connect(&self) -> PgConnection {
        PgConnection::connect(&self.url).await.unwrap()
    }

    /// Appends events of aggregates of their own, each in a transaction of its own.
    pub(crate) async fn append(&self, aggregates: impl Iterator<Item = u32>) {
        let mut connection = self.connect().await;
        for number in aggregates {
            let append = "SELECT countersign.append('shop.order.placed', $1, \
                          '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}')";
            let id = format!("order-{number}");
            sqlx::query(append)
                .bind(id)
                .execute(&mut connection)
                .await
                .unwrap();
        }
    }

    /// The envelopes in the topic, once there are so many.
    pub(crate) async fn records(&self, count: usize) -> Vec<Value> {
        let (brokers, topic) = (self.brokers.clone(), self.topic.clone());
        tokio::task::spawn_blocking(move || read(&brokers, &topic, count))
            .await
            .unwrap()
    }

    /// What the running processes say of themselves.
    pub(crate) fn described(&self) -> Vec<Value> {
        let output = self.output(&["describe", "--json"]);
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Caps the intervals of periodic jobs and the readiness debounce at one second, in a `qualification` build.
    pub(crate) const SHORT_INTERVALS: (&str, &str) = ("COUNTERSIGN_TEST_MAX_INTERVAL_MS", "1000");

    /// Serves with [`Self::SHORT_INTERVALS`]. That costs CPU, so use it only where a test waits for an interval.
    pub(crate) fn serve_fast(&self) -> Serving {
        self.serve_with("countersign.toml", &[Self::SHORT_INTERVALS])
    }
}

/// A consumer of a topic's first partitions, from their beginning.
pub(crate) fn consumer(brokers: &str, topic: &str, partitions: i32) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", brokers)
        .set("group.id", "reader");
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    for partition in 0..partitions {
        all.add_partition_offset(topic, partition, Offset::Beginning)
            .unwrap();
    }
    consumer.assign(&all).unwrap();
    consumer
}

fn read(brokers: &str, topic: &str, count: usize) -> Vec<Value> {
    let consumer = consumer(brokers, topic, PARTITIONS);
    let deadline = Instant::now() + LIMIT;
    let mut records = Vec::new();
    while records.len() < count {
        assert!(
            Instant::now() < deadline,
            "{} of {count} records",
            records.len()
        );
        if let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) {
            records.push(serde_json::from_slice(record.payload().unwrap()).unwrap());
        }
    }
    records
}

/// A relay; it does not outlive its test.
pub(crate) struct Serving {
    child: Child,
    pub(crate) log: PathBuf,
}

impl Serving {
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Warnings and errors. On a busy machine a broker may take its time for one answer, which is said and no defect.
    pub(crate) fn complaints(&self) -> String {
        let log = self.log();
        let complaints = log.lines().filter(|line| {
            (line.contains("WARN") || line.contains("ERROR"))
                && !line.contains("BROKER_UNAVAILABLE")
        });
        complaints.collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        let ended = self.child.wait().unwrap();
        assert_eq!(ended.signal(), Some(9), "it had ended by itself");
    }

    pub(crate) fn signal(&self, name: &str) {
        signal(self.id(), name);
    }

    /// SIGTERM; returns the exit code.
    pub(crate) async fn stop(mut self) -> Option<i32> {
        self.signal("-TERM");
        eventually("the relay ends", async || self.child.try_wait().unwrap())
            .await
            .code()
    }

    pub(crate) async fn logged(&self, what: &str) {
        eventually(what, async || self.log().contains(what).then_some(())).await;
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // One that has ended already needs neither.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("log of {}:\n{}", self.child.id(), self.log());
        }
    }
}

/// Asks as a scraper or a probe does, for an answer in one piece.
pub(crate) fn get(address: &str, page: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "GET {page} HTTP/1.0\r\nHost: relay\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

/// Signals a process that the test started.
pub(crate) fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill")
        .args([name, &pid.to_string()])
        .status()
        .unwrap();
    assert!(sent.success());
}

/// The brokers that lead the partitions of a topic, without those that nobody leads.
pub(crate) fn leaders(admin: &Admin, topic: &str) -> Option<Vec<i32>> {
    let ask = || admin.inner().fetch_metadata(Some(topic), LIMIT);
    let known = tokio::task::block_in_place(ask).ok()?;
    let leaders = known.topics().first()?.partitions().iter();
    let leaders = leaders.map(|partition| partition.leader());
    Some(leaders.filter(|leader| *leader >= 0).collect())
}

/// Looks again and again until there is something.
pub(crate) async fn eventually<T>(what: &str, look: impl AsyncFnMut() -> Option<T>) -> T {
    within(LIMIT, what, look).await
}

/// The same with another limit.
pub(crate) async fn within<T>(
    limit: Duration,
    what: &str,
    mut look: impl AsyncFnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
        pause().await;
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the pause between two looks of `eventually`"
)]
async fn pause() {
    tokio::time::sleep(Duration::from_millis(50)).await;
}
