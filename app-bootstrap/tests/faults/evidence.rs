//! Reads the results of a fault run: committed rows, delivery history and topic records. The
//! writers list each committed event in their table `written`, and `appended` keeps a copy of each
//! stored envelope.

use crate::account::{Event, Record};
use crate::app::{PARTITIONS, TestApp, within};
use crate::writers::is_injected_fault;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::{Offset, TopicPartitionList};
use serde::Deserialize;
use sqlx::{PgConnection, Row as _};
use std::time::{Duration, Instant};
use testkit::service::billing::query_column;

const TIMEOUT: Duration = Duration::from_mins(10);

/// Copies each discrepancy that reconciliation (the job that looks for lost events) finds to the
/// table `discrepancy`, where even a brief false alarm stays.
pub(crate) const KEEP_DISCREPANCIES: &str = "
    CREATE TABLE discrepancy (kind text, consumer_id text, event_id text);
    CREATE FUNCTION keep_discrepancy() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
    BEGIN
        INSERT INTO public.discrepancy VALUES (new.kind, new.consumer_id, new.event_id);
        RETURN NULL;
    END $$;
    CREATE TRIGGER keep AFTER INSERT ON countersign.outbox_discrepancy FOR EACH ROW EXECUTE FUNCTION keep_discrepancy()";

/// Lets reconciliation examine every remaining event, and asserts that it has found nothing since
/// [`KEEP_DISCREPANCIES`].
pub(crate) async fn assert_no_discrepancy(app: &TestApp) {
    // Runs one step of up to 10,000 events, for a topic that is not compacted (`false`). The loop
    // ends when a step returns false, as 0, and the status shows nothing behind or unchecked.
    const STEP: &str = "SELECT countersign.reconcile('shop-events', false, 10000)::int::bigint";
    const UNFINISHED: &str = "SELECT count(*) FROM countersign.reconciliation_status()
                               WHERE behind IS NOT NULL OR not_checked IS NOT NULL";
    within(TIMEOUT, "reconciliation examines every event", async || {
        (query_number(app, STEP).await + query_number(app, UNFINISHED).await == 0).then_some(())
    })
    .await;
    let found = "SELECT concat_ws(' ', kind, consumer_id, event_id) FROM discrepancy LIMIT 20";
    assert_eq!(query_column(app, found).await, [""; 0], "false alarms");
}

/// Runs a query that returns one number, and retries while the database is unavailable.
pub(crate) async fn query_number(app: &TestApp, query: &'static str) -> i64 {
    query_number_with(app, query, "").await
}

/// Like [`query_number`], and binds `name` as `$1` unless it is empty.
pub(crate) async fn query_number_with(app: &TestApp, query: &'static str, name: &str) -> i64 {
    let attempt = async || {
        let mut connection = <PgConnection as sqlx::Connection>::connect(&app.url).await?;
        let query = sqlx::query(query);
        let query = if name.is_empty() { query } else { query.bind(name) };
        query.fetch_one(&mut connection).await?.try_get(0)
    };

    within(TIMEOUT, query, async || match attempt().await {
        Ok(number) => Some(number),
        Err(error) => {
            assert!(is_injected_fault(&error), "{query}: {error}");
            None
        }
    })
    .await
}

/// Every committed event, with its recorded partition and offset. If a business row or its event is
/// missing, the missing side has placeholder values.
pub(crate) async fn committed_events(app: &TestApp) -> Vec<Event> {
    // A batch whose result is stored has a `SETTLED` row in `outbox_window`, with its events'
    // positions (their numbers in the outbox) and Kafka offsets, which `numbers` unpacks into
    // arrays. Its lane, the relay's queue for one partition, has the partition.
    let all = "
        WITH recorded AS MATERIALIZED (
            SELECT t.position, l.partition, t.place
              FROM countersign.outbox_window w JOIN countersign.outbox_lane l USING (lane),
                   unnest(countersign.numbers(w.positions), countersign.numbers(w.offsets)) AS t (position, place)
             WHERE w.phase = 'SETTLED'
        )
        SELECT event_id, coalesce(w.aggregate, ''), coalesce(w.sequence, 0), coalesce(w.payload, 'no row'),
               coalesce(a.envelope_bytes, ''), r.partition, r.place
          FROM written w FULL JOIN appended a USING (event_id) LEFT JOIN recorded r USING (position)";
    let rows = sqlx::query(all).fetch_all(&mut app.connect().await).await.unwrap();

    let event = |row: &sqlx::postgres::PgRow| {
        let partition: Option<i32> = row.get("partition");
        let offset: Option<i64> = row.get("place");
        Event {
            id: row.get(0),
            aggregate: row.get(1),
            sequence: row.get(2),
            payload: row.get(3),
            document: row.get(4),
            recorded: partition.zip(offset),
        }
    };
    rows.iter().map(event).collect()
}

/// All records of the topic.
pub(crate) async fn topic_records(app: &TestApp) -> Vec<Record> {
    let (brokers, topic) = (app.brokers.clone(), app.topic.clone());
    tokio::task::spawn_blocking(move || read_topic(&brokers, &topic)).await.unwrap()
}

fn read_topic(brokers: &str, topic: &str) -> Vec<Record> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Envelope {
        event_id: String,
    }

    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", "accountant");
    let consumer: BaseConsumer = config.create().unwrap();
    let mut all = TopicPartitionList::new();
    let mut unread = Vec::new();
    for partition in 0..PARTITIONS {
        all.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
        let (first, end) = consumer.fetch_watermarks(topic, partition, TIMEOUT).unwrap();
        assert_eq!(first, 0, "the topic's first records were deleted");
        unread.push(end);
    }

    consumer.assign(&all).unwrap();
    let deadline = Instant::now() + TIMEOUT;

    let mut records = Vec::new();
    while unread.iter().any(|unread| *unread > 0) {
        assert!(Instant::now() < deadline, "{unread:?} records are missing");
        let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) else {
            continue;
        };

        let value = record.payload().unwrap().to_vec();
        let envelope: Envelope = serde_json::from_slice(&value).unwrap();
        unread[usize::try_from(record.partition()).unwrap()] -= 1;
        records.push(Record {
            id: envelope.event_id,
            location: (record.partition(), record.offset()),
            value,
        });
    }
    records
}
