//! A database, a topic and a profile for one measurement.
//!
//! The outbox is used only as a user would use it: through the CLI and the append function.

use crate::report::Report;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rustix::process::{Pid, Signal, kill_process};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Partitions of a topic.
pub(crate) const PARTITIONS: i32 = 6;
/// The deadline of every wait.
const LIMIT: Duration = Duration::from_secs(600);

/// The interval between polls of a topic's end offsets.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The payload of every event: a typical order of about 300 bytes.
pub(crate) const PAYLOAD: &str = r#"{"id":"0193d2c3-aaaa-7000-8000-000000000001","customer":"someone@example.org","total":"129.90","lines":[{"sku":"ABC-1","quantity":2,"price":"19.95"},{"sku":"ABC-2","quantity":1,"price":"90.00"}],"note":"leave it at the door, please, and do not ring the bell","createdAt":"2026-12-17T16:00:00Z"}"#;

const SCHEMA: &str = r#"{
    "$schema": "https://json-schema.org/draft/2020-12/schema",
    "type": "object",
    "properties": {
        "id": {"type": "string"},
        "customer": {"type": "string"},
        "total": {"type": "string"},
        "lines": {
            "type": "array",
            "items": {
                "type": "object",
                "properties": {
                    "sku": {"type": "string"},
                    "quantity": {"type": "integer"},
                    "price": {"type": "string"}
                },
                "additionalProperties": false
            }
        },
        "note": {"type": "string"},
        "createdAt": {"type": "string"}
    },
    "additionalProperties": false
}"#;

const CONTRACT: &str = r#"destination = "bench-events"
aggregate = "order"
ordering = "aggregate"
requeue-horizon = "7d"
sensitivity = "internal"
"#;

/// The outbox table that Debezium's router expects.
pub(crate) const ROUTER_TABLE: &str = "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, \
     aggregateid varchar(255) NOT NULL, type varchar(255) NOT NULL, payload text NOT NULL)";

/// A topic's size, and the distance between its publisher and the database.
/// Writers always connect directly.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topology {
    pub(crate) partitions: i32,
    pub(crate) round_trip: Duration,
}

impl Topology {
    pub(crate) const LOCAL: Self = Self { partitions: PARTITIONS, round_trip: Duration::ZERO };
}

/// A number of events, spread over a number of aggregates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) events: u32,
    pub(crate) aggregates: u32,
}

fn environment(name: &str) -> String {
    std::env::var(name)
        .unwrap_or_else(|_| panic!("{name} is not set; run this by `cargo xtask bench outbox`"))
}

pub(crate) fn bootstrap() -> String {
    environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")
}

fn unique_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let nanos = UNIX_EPOCH.elapsed().expect("after 1970").as_nanos();
    format!("bench_{nanos}_{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Reports the test environment, and rejects a server whose commits are not synced.
pub(crate) async fn describe(report: &mut Report) {
    let mut server = server().await;
    for name in ["server_version", "fsync", "synchronous_commit", "shared_buffers"] {
        let value: String = sqlx::query_scalar("SELECT current_setting($1)")
            .bind(name)
            .fetch_one(&mut server)
            .await
            .expect("a setting");
        println!("PostgreSQL {name} = {value}");
        assert!(value != "off", "{name} is off: the figures would be meaningless");
    }

    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    report.value("cores", cores as f64, "");
}

/// A database of its own on the server.
pub(crate) struct BenchDatabase {
    pub(crate) name: String,
}

impl BenchDatabase {
    pub(crate) async fn create() -> Self {
        let name = unique_name();
        maintain(format!("CREATE DATABASE {name}")).await;
        Self { name }
    }

    pub(crate) fn url(&self) -> String {
        let server = environment("COUNTERSIGN_TEST_POSTGRES_URL");
        let (host, _) = server.rsplit_once('/').expect("a URL with a database");
        format!("{host}/{}", self.name)
    }

    /// The URL for a publisher, which leads through a proxy if the topology has a delay.
    pub(crate) fn publisher_url(&self, topology: Topology) -> String {
        let url = self.url();
        if topology.round_trip.is_zero() {
            return url;
        }
        let options: PgConnectOptions = url.parse().expect("a URL");
        let server = format!("{}:{}", options.get_host(), options.get_port());
        let (login, _) = url.rsplit_once('@').expect("a URL with a user");
        format!("{login}@{}/{}", crate::network::delayed(server, topology.round_trip), self.name)
    }

    pub(crate) async fn connect(&self) -> PgConnection {
        let connected = PgConnection::connect(&self.url()).await;
        connected.expect("PostgreSQL")
    }

    pub(crate) async fn run(&self, statements: String) {
        let mut connection = self.connect().await;
        let done = sqlx::raw_sql(AssertSqlSafe(statements)).execute(&mut connection);
        done.await.expect("done");
    }

    pub(crate) async fn remove(self) {
        maintain(format!("DROP DATABASE {} WITH (FORCE)", self.name)).await;
    }
}

/// A connection to the server's maintenance database.
pub(crate) async fn server() -> PgConnection {
    let server = PgConnection::connect(&environment("COUNTERSIGN_TEST_POSTGRES_URL")).await;
    server.expect("PostgreSQL")
}

/// Runs a statement in the server's maintenance database.
pub(crate) async fn maintain(statement: String) {
    let mut server = server().await;
    let done = sqlx::raw_sql(AssertSqlSafe(statement)).execute(&mut server);
    done.await.expect("done");
}

/// A topic whose records are counted by its end offsets.
pub(crate) struct Topic {
    pub(crate) name: String,
    partitions: i32,
    offsets_client: BaseConsumer,
}

impl Topic {
    pub(crate) async fn create() -> Self {
        Self::with_partitions(PARTITIONS).await
    }

    pub(crate) async fn with_partitions(partitions: i32) -> Self {
        let name = unique_name().replace('_', ".");
        let new = NewTopic::new(&name, partitions, TopicReplication::Fixed(1));
        let created = admin().create_topics([&new], &AdminOptions::new()).await;
        assert_eq!(created.expect("a response"), [Ok(name.clone())]);

        let mut settings = ClientConfig::new();
        settings.set("bootstrap.servers", bootstrap());
        let offsets_client = settings.create().expect("a client");
        let topic = Self { name, partitions, offsets_client };

        // The broker creates many partitions in the background.
        until("every partition has a leader", POLL_INTERVAL, async || topic.is_ready()).await;
        topic
    }

    fn is_ready(&self) -> bool {
        let limit = Duration::from_secs(10);
        (0..self.partitions).all(|partition| {
            self.offsets_client.fetch_watermarks(&self.name, partition, limit).is_ok()
        })
    }

    /// The next offset of each partition.
    pub(crate) fn ends(&self) -> Vec<i64> {
        let end = |partition| {
            let offsets = self.offsets_client.fetch_watermarks(
                &self.name,
                partition,
                Duration::from_secs(10),
            );
            offsets.expect("end offsets").1
        };
        (0..self.partitions).map(end).collect()
    }

    pub(crate) fn records(&self) -> u64 {
        self.ends().into_iter().sum::<i64>().unsigned_abs()
    }

    pub(crate) async fn remove(self) {
        let options = AdminOptions::new();
        let gone = admin().delete_topics(&[&self.name], &options).await;
        gone.expect("deleted");
    }
}

fn admin() -> AdminClient<DefaultClientContext> {
    let mut settings = ClientConfig::new();
    settings.set("bootstrap.servers", bootstrap());
    settings.create().expect("an admin client")
}

/// An outbox as a user sets it up.
pub(crate) struct BenchOutbox {
    pub(crate) database: BenchDatabase,
    pub(crate) topic: Topic,
    folder: tempfile::TempDir,
    binary: PathBuf,
}

impl BenchOutbox {
    pub(crate) async fn create() -> Self {
        Self::with_topology(Topology::LOCAL).await
    }

    /// An outbox that has taken [`ROUTER_TABLE`] over, so that each insert becomes an event.
    pub(crate) async fn adopted(binary: &Path) -> Self {
        let bench = Self {
            database: BenchDatabase::create().await,
            topic: Topic::create().await,
            folder: tempfile::tempdir().expect("a folder"),
            binary: binary.to_owned(),
        };
        bench.database.run(ROUTER_TABLE.to_owned()).await;

        let (brokers, topic) = (bootstrap(), &bench.topic.name);
        bench.run(&format!(
            "adopt plan public.outbox --brokers {brokers} --topic {topic} --set route.topic.replacement={topic}"
        ));
        bench.run("migrate");

        let mut relay = bench.command(&["serve"]).spawn().expect("a relay");
        bench.run(
            "adopt apply public.outbox --reference bench --approval approved --reason benchmark",
        );
        terminate(&mut relay);
        bench
    }

    pub(crate) async fn with_topology(topology: Topology) -> Self {
        Self::with_binary(&testkit::binary(), topology).await
    }

    pub(crate) async fn with_binary(binary: &Path, topology: Topology) -> Self {
        let bench = Self::unpublished(binary, topology).await;
        bench.run("contracts publish");
        bench
    }

    /// A migrated outbox whose contract is not published yet. Its profile ends in the destination's
    /// table, so [`Self::configure`] can add keys to that.
    pub(crate) async fn unpublished(binary: &Path, topology: Topology) -> Self {
        let database = BenchDatabase::create().await;
        let topic = Topic::with_partitions(topology.partitions).await;
        let folder = tempfile::tempdir().expect("a folder");
        let contracts = folder.path().join("contracts");
        std::fs::create_dir(&contracts).expect("a folder");

        let (profile, url) = (folder.path().join("countersign.toml"), folder.path().join("url"));
        let text = format!(
            "environment = \"development\"\ndatabase = \"secret://file{}\"\ncontracts = \"contracts\"\n\
             [kafka]\nbrokers = [\"{}\"]\n[destinations.bench-events]\ntopic = \"{}\"\n",
            url.display(),
            bootstrap(),
            topic.name,
        );

        for (path, text) in [
            (profile, text),
            (url, database.publisher_url(topology)),
            (contracts.join("bench.order.placed.v1.toml"), CONTRACT.to_owned()),
            (contracts.join("bench.order.placed.v1.schema.json"), SCHEMA.to_owned()),
        ] {
            std::fs::write(path, text).expect("written");
        }

        let bench = Self { database, topic, folder, binary: binary.to_owned() };
        bench.run("migrate");
        bench
    }

    pub(crate) fn run(&self, command: &str) {
        let arguments: Vec<_> = command.split(' ').collect();
        let done = self.command(&arguments).status().expect("started");
        assert!(done.success(), "countersign {command}");
    }

    /// Adds tables to the profile.
    pub(crate) fn configure(&self, tables: &str) {
        let path = self.folder.path().join("countersign.toml");
        let profile = std::fs::read_to_string(&path).expect("the profile");
        std::fs::write(path, profile + tables).expect("written");
    }

    /// A `countersign` command with this outbox's profile.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .args(["--profile", "countersign.toml"])
            .current_dir(self.folder.path())
            .stdout(Stdio::null())
            .env("DATABASE_URL", self.database.url())
            .env("RUST_LOG", "warn");
        command
    }

    /// Appends a backlog of prevalidated events, in order per aggregate.
    pub(crate) async fn fill(&self, load: Load) {
        let Load { events, aggregates } = load;
        self.database
            .run(format!(
                "SELECT count(countersign.append('bench.order.placed', 'order-' || i % {aggregates}, \
                        '{PAYLOAD}', 1 + i / {aggregates}, event_id => gen_random_uuid()::text, \
                        schema_sha256 => (SELECT schema_sha256 FROM countersign.outbox_contract))) \
                   FROM generate_series(0, {events} - 1) i; \
                 ANALYZE; CHECKPOINT"
            ))
            .await;
    }

    /// Adds old delivered events: copies of one event, each with its own key.
    /// Ids and sequences ascend, like generated ones.
    pub(crate) async fn add_recorded(&self, events: u32) {
        self.add_recorded_as(events, "i", "created_at").await;
    }

    /// The same, with SQL expressions for the sequence and the time of the event `i`.
    pub(crate) async fn add_recorded_as(&self, events: u32, sequence: &str, created_at: &str) {
        if events == 0 {
            return;
        }

        // Append one event as a template, and build a select list that copies its columns but makes
        // the identifying ones unique.
        self.fill(Load { events: 1, aggregates: 1 }).await;
        let mut connection = self.database.connect().await;
        let columns: String = sqlx::query_scalar(
            "SELECT string_agg(CASE attname \
                    WHEN 'position' THEN 'nextval(''countersign.outbox_position'')' \
                    WHEN 'event_id' THEN 'lpad(to_hex(i), 32, ''0'')::uuid::text' \
                    WHEN 'partition_key_text' THEN 'md5(i::text) || md5(i::text)' \
                    WHEN 'aggregate_sequence' THEN $1 \
                    WHEN 'created_at' THEN $2 \
                    ELSE attname::text END, ', ' ORDER BY attnum) \
               FROM pg_attribute WHERE attrelid = 'countersign.outbox_event'::regclass \
                AND attnum > 0 AND NOT attisdropped",
        )
        .bind(sequence)
        .bind(created_at)
        .fetch_one(&mut connection)
        .await
        .expect("columns");

        // The copies get no row in the queue, so they count as delivered. The template is removed,
        // and reconciliation starts after the copies, because the topic does not have them.
        self.database
            .run(format!(
                "INSERT INTO countersign.outbox_event SELECT {columns} \
                   FROM countersign.outbox_event, generate_series(1, {events}) i; \
                 DELETE FROM countersign.outbox_event \
                  WHERE position = (SELECT position FROM countersign.outbox_waiting); \
                 DELETE FROM countersign.outbox_waiting; \
                 UPDATE countersign.outbox_reconciliation \
                 SET start_position = currval('countersign.outbox_position') + 1"
            ))
            .await;

        // Runs separately, because a multi-statement query is one transaction.
        self.database.run("VACUUM ANALYZE".to_owned()).await;
    }

    /// Indexes the stored events and writes them to disk, which would otherwise compete with the
    /// measured load.
    pub(crate) async fn finish_background_work(&self) {
        let mut connection = self.database.connect().await;
        let step = || sqlx::query_scalar::<_, bool>("SELECT countersign.index_history(100)");
        while step().fetch_one(&mut connection).await.expect("an indexing step") {}

        // Autovacuum would otherwise visit the new index rows during the measurement.
        self.database.run("VACUUM ANALYZE".to_owned()).await;
        self.database.run("CHECKPOINT".to_owned()).await;
    }

    /// Whether any event is still pending.
    pub(crate) async fn waiting(&self, connection: &mut PgConnection) -> bool {
        let left = sqlx::query_scalar("SELECT EXISTS (SELECT FROM countersign.outbox_waiting)");
        left.fetch_one(connection).await.expect("a response")
    }

    pub(crate) async fn remove(self) {
        self.topic.remove().await;
        self.database.remove().await;
    }
}

/// Stops a relay gracefully.
pub(crate) fn terminate(relay: &mut Child) {
    kill_process(Pid::from_child(relay), Signal::TERM).expect("a running relay");
    assert!(relay.wait().expect("an exit status").success());
}

/// Flushes earlier writes to disk before a measurement starts.
pub(crate) fn settle() {
    assert!(Command::new("sync").status().expect("started").success());
}

/// Polls until a condition holds.
pub(crate) async fn until(what: &str, every: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        pause(every).await;
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the pause between two polls, and the pace of single events"
)]
pub(crate) async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// The greatest resident memory of a process so far.
pub(crate) fn resident_mib(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|rest| rest.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<f64>().ok()).expect("a size") / 1024.0
}
