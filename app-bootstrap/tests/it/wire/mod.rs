//! Tests of the wire formats, which decide how an event becomes a Kafka record's key, value and
//! headers. This file has the helpers that they and other tests share.

pub(crate) mod consumers;
mod headers;
mod keys;
mod partitioners;
mod records;
pub(crate) mod registry;
mod rejections;
mod sdks;
mod settings;

use crate::app::{LIMIT, TestApp, consumer, eventually, leaders};
use domain_core::lane::partition_of;
use rdkafka::message::{Headers as _, Message as _};
use sqlx::{AssertSqlSafe, Executor as _};
use std::time::{Duration, Instant};

pub(crate) const PAYLOAD: &str = r#"{"customer": "Adä", "total": "1.50", "lines": []}"#;
pub(crate) const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
/// The flags that an audited command needs. The first four suffice if it needs no approval.
pub(crate) const REASON: [&str; 6] =
    ["--reference", "INC-1", "--reason", "a test", "--approval", "CHG-1"];
const DESTINATION: &str = "[destinations.shop-events]";
const ANY_OBJECT: &str = r#"{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object", "additionalProperties": true}"#;

/// A record as a consumer without our libraries sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) partition: i32,
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
    pub(crate) headers: Vec<(String, Option<String>)>,
    pub(crate) timestamp: i64,
}

impl Sent {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(other, _)| other == name)?;
        value.as_deref()
    }

    /// The headers as `name=value`, separated by spaces.
    fn header_lines(&self) -> String {
        let headers = self.headers.iter();
        let lines =
            headers.map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or("NULL")));
        lines.collect::<Vec<_>>().join(" ")
    }

    /// Asserts that the record is in the partition that the default partitioner gives this key.
    fn assert_placed_by(&self, key: &str, partitions: i32) {
        assert_eq!(self.partition, partition_of(key.as_bytes(), partitions), "{self:?}");
    }
}

/// Waits for `count` records of a topic. Each partition's records are in order.
pub(crate) fn read(app: &TestApp, topic: &str, count: usize) -> Vec<Sent> {
    let partitions = leaders(&app.admin(), topic).unwrap().len();
    let consumer = consumer(&app.brokers, topic, partitions.try_into().unwrap());
    let text = |bytes: Option<&[u8]>| bytes.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());

    let (deadline, mut records) = (Instant::now() + LIMIT, Vec::new());
    while records.len() < count {
        assert!(Instant::now() < deadline, "expected {count}: {records:#?}");
        let Some(Ok(message)) =
            tokio::task::block_in_place(|| consumer.poll(Duration::from_millis(100)))
        else {
            continue;
        };

        let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
        records.push(Sent {
            partition: message.partition(),
            key: text(message.key()),
            value: text(message.payload()),
            headers: headers.map(|header| (header.key.to_owned(), text(header.value))).collect(),
            timestamp: message.timestamp().to_millis().unwrap(),
        });
    }
    records
}

/// Adds settings to the profile's `shop-events` destination.
pub(crate) fn configure(app: &TestApp, settings: &str) {
    app.edit(DESTINATION, &format!("{DESTINATION}\n{settings}"));
}

/// Adds and locks version 1 of a contract that accepts any object. `terms` are further lines for
/// its TOML file.
pub(crate) fn add_contract(app: &TestApp, name: &str, terms: &str) {
    let file = |ending| app.path().join(format!("messaging/contracts/{name}.v1.{ending}"));
    let terms = format!("destination = \"shop-events\"\naggregate = \"appointment\"\n{terms}");
    std::fs::write(file("toml"), terms).unwrap();
    std::fs::write(file("schema.json"), ANY_OBJECT).unwrap();
    app.run(&["contracts", "lock"]);
}

/// Replaces the topic's own settings, and waits until the broker reports them.
pub(crate) async fn alter_topic(app: &TestApp, settings: &[(&str, &str)]) {
    app.kafka().configure(settings).await;
}

pub(crate) async fn sql(app: &TestApp, statements: &str) {
    let statements = AssertSqlSafe(statements.to_owned());
    app.connect().await.execute(statements).await.unwrap();
}

/// Waits until a SQL condition is true.
pub(crate) async fn wait_for(app: &TestApp, condition: &str) {
    let mut connection = app.connect().await;
    eventually(condition, async || {
        let query =
            sqlx::query_scalar::<_, Option<bool>>(AssertSqlSafe(format!("SELECT {condition}")));
        query.fetch_one(&mut connection).await.unwrap().filter(|holds| *holds)
    })
    .await;
}

/// Waits until the relay's queue is empty. Failed events are not in it.
pub(crate) async fn wait_until_delivered(app: &TestApp) {
    wait_for(app, "NOT EXISTS (SELECT FROM countersign.outbox_waiting)").await;
}

async fn wait_for_state(app: &TestApp, id: &str, state: &str) {
    let status = format!(
        "(SELECT state = '{state}' FROM countersign.outbox_status WHERE event_id = '{id}')"
    );
    wait_for(app, &status).await;
}

pub(crate) async fn append(
    app: &TestApp,
    contract: &str,
    id: &str,
    aggregate: &str,
    payload: &str,
) {
    let append = sqlx::query("SELECT countersign.append($1, $2, $3, event_id => $4)");
    let append = append.bind(contract).bind(aggregate).bind(payload).bind(id);
    append.execute(&mut app.connect().await).await.unwrap();
}

/// Appends an event of `clinic.booked` with every optional field. Its event index is 2.
pub(crate) async fn append_full(app: &TestApp, id: &str, sequence: u32) {
    let append = format!(
        "SELECT countersign.append('clinic.booked', 'a \"ö\"', '{PAYLOAD}', {sequence}, 2, event_id => '{id}', \
         occurred_at => '2026-07-28T05:10:30.123Z', correlation_id => 'c-1', causation_id => 'e-0', tenant_id => 'acme', \
         traceparent => '{TRACEPARENT}', tracestate => 'a=b')"
    );
    sql(app, &append).await;
}

/// Switches the profile's format and publishes it once everything is delivered.
pub(crate) async fn switch_format(app: &TestApp, from: &str, to: &str) {
    wait_until_delivered(app).await;
    app.edit(&format!("format = \"{from}\""), &format!("format = \"{to}\""));
    app.run(&["contracts", "publish"]);
}

pub(crate) fn assert_fails(app: &TestApp, arguments: &[&str], expected: &str) {
    let output = app.output(arguments);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains(expected), "{message}");
}

/// Queues a delivered event for the relay again.
async fn resend(app: &TestApp, id: &str) {
    let resend = format!(
        "SELECT countersign.resend(array_agg(position)) FROM countersign.outbox_event WHERE event_id = '{id}'"
    );
    sql(app, &resend).await;
}
