//! Measures Debezium as the peer that the relay is compared with. It runs with its outbox router
//! under Kafka Connect, on the five-column table that its users have.
//!
//! Invariant: it sends documents of the same size as the relay, on the same server and broker, with
//! the [`Tuning`] that suits the load. A first backlog warms the worker up. A second one is
//! inserted while the connector is stopped, and timed by the topic's end offsets once it resumes.

use crate::setup::{
    BenchDatabase, Load, POLL_INTERVAL, ROUTER_TABLE, Topic, Topology, resident_mib, settle, until,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Events of the first backlog.
const WARM_UP: u32 = 50_000;

/// A running Kafka Connect worker with the connector.
pub(crate) struct Worker {
    /// `host:port` of its REST interface.
    pub(crate) address: String,
    pub(crate) pid: u32,
}

/// The goal for which the connector's `linger.ms` and `poll.interval.ms` are set.
#[derive(Clone, Copy)]
pub(crate) enum Tuning {
    /// Kafka's default `linger.ms`, and a short poll.
    Steady,
    Throughput,
    Latency,
}

/// Debezium's result: events per second, and the Connect worker's memory.
pub(crate) struct Peer {
    pub(crate) rate: f64,
    pub(crate) resident_mib: f64,
}

/// An outbox table, its topic and its connector.
pub(crate) struct Pipeline<'w> {
    worker: &'w Worker,
    pub(crate) database: BenchDatabase,
    pub(crate) topic: Topic,
    /// The partition count, and how the publisher reaches the database.
    topology: Topology,
    /// The connector's path in the worker's REST interface.
    path: String,
}

impl<'w> Pipeline<'w> {
    pub(crate) async fn start(worker: &'w Worker, topology: Topology) -> Self {
        let database = BenchDatabase::create().await;
        let topic = Topic::with_partitions(topology.partitions).await;
        let name = database.name.clone();
        database.run(format!("{ROUTER_TABLE}; CREATE PUBLICATION {name} FOR TABLE outbox")).await;

        // A slot is made in a transaction of its own.
        let slot = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')");
        database.run(slot).await;
        let config = settings(&database, &topic.name, topology, Tuning::Throughput);
        let connector = json!({ "name": name, "config": config });
        worker.request("POST", "/connectors", &connector.to_string()).await;
        let path = format!("/connectors/{name}");
        Self { worker, database, topic, topology, path }
    }

    /// Changes the settings of the stopped connector.
    pub(crate) async fn tune(&self, tuning: Tuning) {
        let config = settings(&self.database, &self.topic.name, self.topology, tuning);
        self.worker.request("PUT", &format!("{}/config", self.path), &config.to_string()).await;
    }

    /// Does nothing if the connector is running.
    pub(crate) async fn resume(&self) {
        self.worker.request("PUT", &format!("{}/resume", self.path), "").await;
    }

    pub(crate) async fn stop(&self) {
        let Self { worker, path, .. } = self;
        worker.request("PUT", &format!("{path}/stop"), "").await;
        let stopped = async || worker.state(path).await == "STOPPED";
        until("the connector stopped", Duration::from_millis(100), stopped).await;
    }

    pub(crate) async fn remove(self) {
        self.worker.request("DELETE", &self.path, "").await;
        let name = &self.database.name;
        let mut connection = self.database.connect().await;
        until("the slot is free", Duration::from_millis(100), async || {
            let free = sqlx::query_scalar(
                "SELECT NOT active FROM pg_replication_slots WHERE slot_name = $1",
            );
            free.bind(name).fetch_one(&mut connection).await.expect("a response")
        })
        .await;

        self.database.run(format!("SELECT pg_drop_replication_slot('{name}')")).await;
        drop(connection);
        self.topic.remove().await;
        self.database.remove().await;
    }
}

/// Times the drain of one backlog, after a warm-up.
pub(crate) async fn measure(worker: &Worker, load: Load) -> Peer {
    let pipeline = Pipeline::start(worker, Topology::LOCAL).await;
    let Pipeline { database, topic, path, .. } = &pipeline;
    let first = WARM_UP.min(load.events);
    insert(database, first, load.aggregates).await;
    worker.until_records(path, topic, first.into()).await;
    pipeline.stop().await;
    insert(database, load.events, load.aggregates).await;
    // Flush earlier writes to disk, so that they do not slow the measurement.
    settle();

    let before = topic.records();
    pipeline.resume().await;
    until("a first record", Duration::from_millis(1), async || topic.records() > before).await;

    // The records that arrived before the clock starts do not count.
    let (began, early) = (Instant::now(), topic.records());
    let end = before + u64::from(load.events);
    worker.until_records(path, topic, end).await;
    let rate = (end - early) as f64 / began.elapsed().as_secs_f64();
    let resident_mib = resident_mib(worker.pid);
    pipeline.remove().await;
    Peer { rate, resident_mib }
}

/// One row a statement, as services write them.
async fn insert(database: &BenchDatabase, events: u32, aggregates: u32) {
    let payload = crate::setup::PAYLOAD;
    // The size of a Countersign envelope: the payload plus about 370 bytes.
    let padding = "x".repeat(350);
    database
        .run(format!(
            "DO $$ BEGIN FOR i IN 1..{events} LOOP \
                 INSERT INTO outbox VALUES (gen_random_uuid(), 'order', 'order-' || i % {aggregates}, \
                        'OrderPlaced', '{{\"padding\":\"{padding}\",\"order\":{payload}}}'); \
             END LOOP; END $$; CHECKPOINT"
        ))
        .await;
}

impl Worker {
    /// Waits until the topic has this many records. Panics if the connector fails first.
    async fn until_records(&self, path: &str, topic: &Topic, records: u64) {
        until("Debezium's records", POLL_INTERVAL, async || {
            let found = topic.records();
            assert!(
                found >= records || self.state(path).await != "FAILED",
                "Debezium failed: {}",
                self.request("GET", &format!("{path}/status"), "").await
            );
            found >= records
        })
        .await;
    }

    /// The state of the connector, or of its task when that failed.
    /// A new one has none for a moment.
    async fn state(&self, path: &str) -> String {
        let status = self.request("GET", &format!("{path}/status"), "").await;
        let status: Value = serde_json::from_str(&status).unwrap_or_default();
        let task = status["tasks"][0]["state"].as_str().unwrap_or_default();
        let connector = status["connector"]["state"].as_str().unwrap_or_default();
        if task == "FAILED" { task } else { connector }.to_owned()
    }

    /// Returns the response's body. A 404 is allowed, because a new connector has no status yet.
    async fn request(&self, method: &str, path: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).await.expect("the worker");
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let sent = stream.write_all(request.as_bytes()).await;
        sent.expect("a request");

        let mut response = String::new();
        let read = stream.read_to_string(&mut response).await;
        read.expect("a response");
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        let status = head.split(' ').nth(1).unwrap_or_default();
        assert!(status.starts_with('2') || status == "404", "{method} {path}: {status}: {body}");

        body.to_owned()
    }
}

fn settings(database: &BenchDatabase, topic: &str, topology: Topology, tuning: Tuning) -> Value {
    let url = database.publisher_url(topology);
    let (_, rest) = url.split_once("://").expect("a URL");
    let (login, location) = rest.rsplit_once('@').expect("a URL with a password");
    let (user, password) = login.split_once(':').expect("a URL with a password");
    let (server, _) = location.split_once('/').expect("a URL with a database");
    let (host, port) = server.split_once(':').unwrap_or((server, "5432"));
    let (linger_ms, poll_interval_ms) = match tuning {
        Tuning::Steady => ("5", "10"),
        Tuning::Throughput => ("20", "10"),
        Tuning::Latency => ("0", "1"),
    };

    json!({
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "tasks.max": "1",
        "database.hostname": host,
        "database.port": port,
        "database.user": user,
        "database.password": password,
        "database.dbname": database.name,
        "topic.prefix": database.name,
        "plugin.name": "pgoutput",
        "slot.name": database.name,
        "publication.name": database.name,
        "publication.autocreate.mode": "disabled",
        "snapshot.mode": "no_data",
        "table.include.list": "public.outbox",
        "max.batch.size": "16384",
        "max.queue.size": "65536",
        "poll.interval.ms": poll_interval_ms,
        "producer.override.linger.ms": linger_ms,
        "producer.override.batch.size": "1000000",
        "producer.override.buffer.memory": "134217728",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "transforms": "outbox",
        "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        "transforms.outbox.route.topic.regex": ".*",
        "transforms.outbox.route.topic.replacement": topic,
    })
}
