//! The Kafka Connect worker of these tests, and access to its connectors and topics.
//!
//! Invariant: a test leaves no connector or replication slot behind, even when it fails.

use crate::server::Server;
use crate::service::app::{TestApp, environment, within};
use crate::shared::Shared;
use application_core::debezium::ports::connect::{
    ConnectError, ConnectorAction, ConnectorConfig, KafkaConnect as _,
};
use application_core::history::ports::topic_reader::{ReadFrom, TopicReader as _, TopicRecord};
use outbound_kafka_connect::ConnectClient;
use outbound_messaging_kafka::{Connection, KafkaTopicReader};
use sqlx::{Connection as _, PgConnection};
use std::sync::LazyLock;
use std::time::Duration;

/// The deadline for anything that involves a connector.
pub const CONNECT_LIMIT: Duration = Duration::from_mins(3);

/// The URL in `COUNTERSIGN_TEST_CONNECT_URL`, or that of the run's shared worker.
pub async fn url() -> String {
    static WORKER: LazyLock<Shared> = LazyLock::new(|| {
        Shared::open("connect", |shared| {
            let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
            shared.spawn("worker", "connect", shared.ports::<1>()[0], &[&brokers]);
        })
    });

    if let Ok(url) = std::env::var("COUNTERSIGN_TEST_CONNECT_URL") {
        return url;
    }

    let address = tokio::task::spawn_blocking(|| WORKER.url("worker"));
    format!("http://{}", address.await.unwrap())
}

/// Starts a worker of the test's own.
pub fn start_worker(brokers: &str) -> Server {
    Server::start("connect", &[brokers])
}

/// An app's access to Kafka Connect.
/// Dropping it deletes its connectors and the slots of the app's database.
pub struct Connect {
    pub url: String,
    pub client: ConnectClient,
    database: String,
}

impl Connect {
    pub async fn new(app: &TestApp) -> Self {
        Self::at(app, url().await)
    }

    /// Like [`Self::new`], on a worker that the test started.
    pub fn at(app: &TestApp, url: String) -> Self {
        Self { client: ConnectClient::new(&url).unwrap(), database: app.url.clone(), url }
    }

    /// Creates or updates a connector and waits until its task runs and its slot is in use. Name
    /// the connector like its slot, so that it is found and deleted afterwards.
    pub async fn start(&self, name: &str, config: &ConnectorConfig) {
        within(CONNECT_LIMIT, "Connect accepts the connector", async || {
            match self.client.put_config(name, config).await {
                Err(ConnectError::Unavailable(_)) => None,
                result => Some(result),
            }
        })
        .await
        .unwrap();

        let mut connection = PgConnection::connect(&self.database).await.unwrap();
        within(CONNECT_LIMIT, "the connector streams", async || {
            let status = self.client.status(name).await.ok()??;
            assert_eq!(status.failure(), None);
            let streaming = sqlx::query(
                "SELECT FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid \
                 WHERE slot_name = $1 AND state IN ('catchup', 'streaming')",
            );
            let streaming = streaming.bind(config.get("slot.name"));
            streaming.fetch_optional(&mut connection).await.unwrap()?;
            status.is_running().then_some(())
        })
        .await;
    }
}

impl Drop for Connect {
    fn drop(&mut self) {
        let remove = async || clean_up(&self.url, &self.database).await;
        crate::service::cleanup::clean_up("connectors and slots", remove);
    }
}

/// Deletes the connectors that are named like the database or one of its slots, then the slots.
async fn clean_up(url: &str, database: &str) -> anyhow::Result<()> {
    const SLOTS: &str = "FROM pg_replication_slots WHERE database = current_database()";
    let client = ConnectClient::new(url)?;
    let mut connection = PgConnection::connect(database).await?;
    let names = format!("SELECT slot_name::text {SLOTS} UNION SELECT current_database()::text");
    let names = sqlx::query_scalar::<_, String>(sqlx::AssertSqlSafe(names));
    for name in names.fetch_all(&mut connection).await? {
        within(CONNECT_LIMIT, "the connector is deleted", async || {
            client.apply(&name, ConnectorAction::Delete).await.ok()
        })
        .await;
    }

    within(CONNECT_LIMIT, "the slots are dropped", async || {
        let drop =
            sqlx::AssertSqlSafe(format!("SELECT pg_drop_replication_slot(slot_name) {SLOTS}"));
        sqlx::query(drop).execute(&mut connection).await.ok()
    })
    .await;
    Ok(())
}

/// The properties with which Debezium streams an app's database.
/// `name` is the slot, publication and topic prefix.
pub fn source_config(app: &TestApp, name: &str) -> ConnectorConfig {
    let url = url::Url::parse(&app.url).unwrap();
    ConnectorConfig::from_iter([
        ("connector.class", "io.debezium.connector.postgresql.PostgresConnector"),
        ("database.hostname", url.host_str().unwrap()),
        ("database.port", url.port().unwrap_or(5432).to_string().as_str()),
        ("database.user", url.username()),
        ("database.password", url.password().unwrap_or_default()),
        ("database.dbname", url.path().trim_start_matches('/')),
        ("plugin.name", "pgoutput"),
        ("snapshot.mode", "no_data"),
        ("poll.interval.ms", "50"),
        ("topic.prefix", name),
        ("slot.name", name),
        ("publication.name", name),
    ])
}

pub fn reader(app: &TestApp) -> KafkaTopicReader {
    let brokers: Vec<_> = app.brokers.split(',').collect();
    KafkaTopicReader::new(Connection::plaintext(&brokers))
}

/// The records that a topic has now, ordered by partition and offset.
pub async fn read(app: &TestApp, topic: &str, from: ReadFrom) -> Vec<TopicRecord> {
    let mut cursor = reader(app).read(topic, from).await.unwrap();
    let mut records = Vec::new();
    while let Some(batch) = cursor.next_batch().await.unwrap() {
        records.extend(batch);
    }
    records.sort_by_key(|record| (record.partition, record.offset));
    records
}

/// All records of a topic, once it exists and has at least `count`.
pub async fn records(app: &TestApp, topic: &str, count: usize) -> Vec<TopicRecord> {
    let condition = format!("{topic} has {count} records");
    within(CONNECT_LIMIT, &condition, async || {
        let ends = reader(app).end_offsets(topic).await.ok()?;
        (usize::try_from(ends.values().sum::<i64>()).unwrap() >= count).then_some(())
    })
    .await;
    read(app, topic, ReadFrom::Beginning).await
}
