//! The fixture of these tests: a database with an inbox and a table of effects, a topic, and
//! consumers.
//!
//! The standard handler inserts one row, an *effect*, for each event. It fails for the event ids in
//! the table `bad`. A record that keeps failing is *held* until an operator retries or skips it.

pub(crate) use testkit::environment;
pub(crate) use testkit::wait::{LIMIT, eventually};

use application_core::operator::ports::{
    ActionContext, ActionOutcome, Hold, OperatorAction, OperatorStore as _, OperatorView as _,
    Refusal, ResumeRequest,
};
use countersign::Event;
use countersign_consumer::{
    Configuration, Connection, Consumer, ConsumerError, ConsumerStatus, Received, Transaction,
};
use domain_core::identity::{ActReference, CommandId, OperatorId, ReasonCode, ReasonText};
use domain_core::inbox::{Resume, Tries};
use outbound_persistence_postgres::PostgresStore;
use rdkafka::admin::AdminClient;
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use rdkafka::types::RDKafkaErrorCode;
use serde::{Deserialize, Serialize};
use sqlx::postgres::{PgConnectOptions, PgPool};
use sqlx::{ConnectOptions as _, Executor as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use testkit::kafka::topic::Topic;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub(crate) const PARTITIONS: i32 = 4;

#[derive(Debug, Serialize, Deserialize, Event)]
#[event("shop.order.placed", version = 2)]
pub(crate) struct OrderPlaced {
    customer: Option<String>,
    total: f64,
}

pub(crate) struct ConsumerFixture {
    pub(crate) pool: PgPool,
    pub(crate) store: PostgresStore,
    /// Also the name of the database and of the consumer group.
    pub(crate) topic: String,
    pub(crate) brokers: String,
    partitions: i32,
    producer: BaseProducer,
}

impl ConsumerFixture {
    pub(crate) async fn new() -> Self {
        Self::at(environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await
    }

    /// Like [`Self::new`], with the test's own brokers.
    pub(crate) async fn at(brokers: String) -> Self {
        Self::with_partitions(brokers, PARTITIONS).await
    }

    pub(crate) async fn with_partitions(brokers: String, partitions: i32) -> Self {
        let name = testkit::unique_name("consumer");
        testkit::postgres::create_migrated(&name).await;
        let server: PgConnectOptions =
            environment("COUNTERSIGN_TEST_POSTGRES_URL").parse().unwrap();
        let server = server.disable_statement_logging();
        let options = server.database(&name);
        let store = PostgresStore::new(options.clone(), 4);
        let pool = PgPool::connect_lazy_with(options);
        let tables = "CREATE TABLE effect (number bigint GENERATED ALWAYS AS IDENTITY, event_id text UNIQUE, aggregate text, sequence bigint);
                      CREATE TABLE bad (event_id text PRIMARY KEY)";
        pool.execute(tables).await.unwrap();

        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &brokers);
        let fixture = Self {
            pool,
            store,
            topic: name,
            brokers,
            partitions,
            producer: config.create().unwrap(),
        };
        fixture.create_topic(&fixture.topic, partitions).await;

        // A leader appears in the metadata before it accepts records.
        // The retry of a first batch would follow the second.
        eventually("every leader answers", async || {
            let client = fixture.producer.client();
            let answers =
                |partition| client.fetch_watermarks(&fixture.topic, partition, LIMIT).is_ok();
            (0..partitions).all(answers).then_some(())
        })
        .await;
        fixture
    }

    pub(crate) fn admin(&self) -> AdminClient<DefaultClientContext> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers).create().unwrap()
    }

    pub(crate) async fn create_topic(&self, name: &str, partitions: i32) {
        let topic = Topic::new(&self.brokers, name);
        topic.create(partitions, &[("min.insync.replicas", "1")]).await;
    }

    /// The topic, for administrative changes.
    pub(crate) fn kafka(&self) -> Topic {
        Topic::new(&self.brokers, &self.topic)
    }

    /// Sends any bytes.
    pub(crate) fn send(&self, key: &str, value: &[u8]) {
        self.send_to(None, key, value);
    }

    /// Sends any bytes, to a specific partition if one is given.
    pub(crate) fn send_to(&self, partition: Option<i32>, key: &str, value: &[u8]) {
        let mut record = BaseRecord::to(&self.topic).key(key).payload(value);
        record.partition = partition;
        loop {
            record = match self.producer.send(record) {
                Ok(()) => return,
                // Acknowledged records occupy the queue until they are polled.
                Err((error, unsent)) => {
                    let full = Some(RDKafkaErrorCode::QueueFull);
                    assert_eq!(error.rdkafka_error_code(), full, "{error}");
                    unsent
                }
            };
            self.producer.poll(Duration::from_millis(10));
        }
    }

    /// Sends a malformed record with a header.
    pub(crate) fn send_malformed(&self, key: &[u8], header: &str, value: &[u8]) {
        let value = Some(value);
        let headers = OwnedHeaders::new().insert(Header { key: header, value });
        let record = BaseRecord::to(&self.topic).key(key).payload(b"torn");
        let sent = self.producer.send(record.headers(headers));
        sent.map_err(|(error, _)| error).unwrap();
    }

    /// Sends an event of an aggregate; its id is the aggregate and the sequence, such as `a-1`.
    pub(crate) fn order(&self, aggregate: &str, sequence: u32) {
        self.send(aggregate, document(aggregate, sequence, 2, r#"{"total":1.5}"#).as_bytes());
    }

    pub(crate) fn flush(&self) {
        self.producer.flush(LIMIT).unwrap();
    }

    /// The fixture's topic and group. A failing record is held after two quick attempts.
    pub(crate) fn configuration(&self) -> Configuration {
        let mut configuration = Configuration::new(
            Connection::plaintext(&self.brokers.split(',').collect::<Vec<_>>()),
            &self.topic,
        );
        // Group names are global to the cluster, so each test needs its own.
        configuration.group = Some(self.topic.clone());
        configuration.tries = Tries { most: 2, first_wait: Duration::from_millis(10) };
        configuration
    }

    /// Starts a group member that records each event, and fails on those marked as bad.
    pub(crate) fn consume(&self, configuration: Configuration) -> RunningConsumer {
        self.consume_with(configuration, record_effect)
    }

    /// Starts a group member of the consumer `notes`, with the test's own handler.
    pub(crate) fn consume_with<F, R>(
        &self,
        configuration: Configuration,
        handler: F,
    ) -> RunningConsumer
    where
        F: Fn(Transaction, Received<OrderPlaced>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Transaction, countersign_consumer::Error>> + Send + 'static,
    {
        let consumer = Consumer::new("notes", &self.pool).on(handler);
        let consumer = consumer.subscribe(configuration).unwrap();
        let status = consumer.status();
        let (stop, stopped) = oneshot::channel::<()>();
        let running =
            tokio::spawn(async move { consumer.run(async { drop(stopped.await) }).await });
        RunningConsumer { status, stop, running }
    }

    /// The ids of every effect, in order.
    pub(crate) async fn effects(&self) -> Vec<String> {
        let effects = "SELECT event_id FROM effect ORDER BY number";
        sqlx::query_scalar(effects).fetch_all(&self.pool).await.unwrap()
    }

    /// The number of effects.
    pub(crate) async fn count(&self) -> i64 {
        let count = sqlx::query_scalar("SELECT count(*) FROM effect");
        count.fetch_one(&self.pool).await.unwrap()
    }

    /// Waits until there are this many effects in all, and asserts that there are no more.
    pub(crate) async fn await_applied(&self, events: i64) {
        eventually(&format!("{events} effects"), async || {
            (self.count().await >= events).then_some(())
        })
        .await;
        assert_eq!(self.count().await, events);
    }

    /// Asserts that each aggregate's effects are in sequence order.
    pub(crate) async fn assert_order(&self) {
        let out_of_order = "SELECT count(*) FROM (SELECT sequence, lag(sequence, 1, 0::bigint) OVER
            (PARTITION BY aggregate ORDER BY number) AS before FROM effect) AS pairs WHERE sequence <> before + 1";
        let out_of_order: i64 =
            sqlx::query_scalar(out_of_order).fetch_one(&self.pool).await.unwrap();
        assert_eq!(out_of_order, 0, "events out of order");
    }

    /// Makes the standard handler fail for this event.
    pub(crate) async fn mark_bad(&self, event_id: &str) {
        let bad = sqlx::query("INSERT INTO bad VALUES ($1)").bind(event_id);
        bad.execute(&self.pool).await.unwrap();
    }

    pub(crate) async fn clear_bad(&self) {
        self.pool.execute("TRUNCATE bad").await.unwrap();
    }

    pub(crate) async fn holds(&self) -> Vec<Hold> {
        self.store.holds(None, 100).await.unwrap()
    }

    pub(crate) async fn await_holds(&self, records: usize) -> Vec<Hold> {
        eventually(&format!("{records} holds"), async || {
            let holds = self.holds().await;
            (holds.len() >= records).then_some(holds)
        })
        .await
    }

    /// Retries or skips a held record, as an operator would.
    pub(crate) async fn resume(&self, hold: &Hold, how: Resume) {
        let id = format!("{}-{}", hold.record, hold.row_version);
        let request =
            ResumeRequest { record: hold.record.clone(), row_version: hold.row_version, how };
        let done = self.perform("ada", &id, &OperatorAction::Resume(request)).await;
        assert!(done.is_ok(), "{done:?}");
    }

    /// Performs an operator action. `id` is its idempotency key.
    pub(crate) async fn perform(
        &self,
        operator: &str,
        id: &str,
        action: &OperatorAction,
    ) -> Result<ActionOutcome, Refusal> {
        let context = ActionContext {
            operator: OperatorId::parse(operator).unwrap(),
            permission: "outbox:disposition",
            reason_code: ReasonCode::parse("test").unwrap(),
            reason: ReasonText::parse("it is a test").unwrap(),
            reference: ActReference::parse("change-1").unwrap(),
            approval: ActReference::parse("approval-1").ok(),
        };
        let id = CommandId::parse(id).unwrap();
        self.store.perform(&id, &context, action).await.unwrap()
    }

    /// Each partition's committed offset and end offset.
    pub(crate) async fn committed_and_end_offsets(&self) -> BTreeMap<i32, (i64, i64)> {
        let (brokers, topic) = (self.brokers.clone(), self.topic.clone());
        let partitions = self.partitions;

        let fetch_offsets = move || {
            let mut config = ClientConfig::new();
            config.set("bootstrap.servers", &brokers).set("group.id", &topic);
            let consumer: BaseConsumer = config.create().unwrap();
            let mut all = TopicPartitionList::new();
            all.add_partition_range(&topic, 0, partitions - 1);

            // A new broker rejects the request until it has loaded its offsets topic.
            let committed = testkit::wait::until("the group's coordinator answers", || {
                consumer.committed_offsets(all.clone(), LIMIT).ok()
            });
            let offsets = committed.elements().into_iter().map(|entry| {
                let (_, end) = consumer.fetch_watermarks(&topic, entry.partition(), LIMIT).unwrap();
                let next = match entry.offset() {
                    Offset::Offset(next) => next,
                    // The group has not committed in this partition.
                    _ => 0,
                };
                (entry.partition(), (next, end))
            });
            offsets.collect()
        };
        tokio::task::spawn_blocking(fetch_offsets).await.unwrap()
    }

    /// Waits until the group has committed the end of every partition.
    pub(crate) async fn await_caught_up(&self) {
        eventually("no lag", async || {
            let offsets = self.committed_and_end_offsets().await;
            offsets.values().all(|(next, end)| next == end).then_some(())
        })
        .await;
    }
}

/// The standard handler: inserts an effect, or fails if the event is marked as bad.
pub(crate) async fn record_effect(
    mut tx: Transaction,
    order: Received<OrderPlaced>,
) -> Result<Transaction, countersign_consumer::Error> {
    let event = &order.event;
    let insert = "INSERT INTO effect (event_id, aggregate, sequence) SELECT $1, $2, $3
                 WHERE NOT EXISTS (SELECT FROM bad WHERE event_id = $1)";
    let insert = sqlx::query(insert)
        .bind(event.event_id.as_str())
        .bind(event.aggregate.id().as_str())
        .bind(event.order.sequence().value());
    if insert.execute(&mut *tx).await?.rows_affected() == 0 {
        return Err("the business refuses it".into());
    }
    Ok(tx)
}

/// The JSON envelope of a `shop.order.placed` event, as the outbox writes it. `version` is the
/// payload's; [`OrderPlaced`] has version 2.
pub(crate) fn document(aggregate: &str, sequence: u32, version: u32, payload: &str) -> String {
    let id = format!("{aggregate}-{sequence}");
    format!(
        r#"{{"envelopeVersion":1,"eventId":"{id}","contractId":"shop.order.placed","payloadVersion":{version},"logicalDestination":"shop-events","aggregate":{{"type":"order","id":"{aggregate}","sequence":{sequence},"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"{id}","contentType":"application/json","payload":{payload}}}"#
    )
}

pub(crate) struct RunningConsumer {
    pub(crate) status: Arc<ConsumerStatus>,
    stop: oneshot::Sender<()>,
    running: JoinHandle<Result<(), ConsumerError>>,
}

impl RunningConsumer {
    /// Stops the consumer gracefully.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        self.running.await.unwrap().unwrap();
    }

    /// Waits until the consumer fails.
    pub(crate) async fn await_failure(self) -> ConsumerError {
        self.running.await.unwrap().unwrap_err()
    }

    /// Waits until the consumer owns this many partitions.
    pub(crate) async fn await_partitions(&self, partitions: usize) {
        let owned = async || (self.status.partitions().len() == partitions).then_some(());
        eventually(&format!("{partitions} partitions"), owned).await;
    }

    /// Waits until the consumer reports no problem.
    pub(crate) async fn await_healthy(&self) {
        let is_healthy = async || self.status.stall_reasons().is_empty().then_some(());
        eventually("the consumer is healthy", is_healthy).await;
    }

    /// Waits until the consumer reports a problem that contains `words`, and returns it.
    pub(crate) async fn await_problem(&self, words: &str) -> String {
        let reported = async || {
            let reasons = self.status.stall_reasons();
            reasons.into_iter().find(|reason| reason.contains(words))
        };
        eventually(words, reported).await
    }
}
