//! A released PostgreSQL database migrates with every row, and the released profile resumes its
//! work.
//!
//! `record/` wrote the fixtures. An event's id is its aggregate, named after the state that the
//! release left it in, and a sequence number: `failed-2` is parked behind `failed-1`. The relay
//! published `rejected-1` and `rejected-2`, but the webhook rejected the first, so its subscription
//! stores both. `cdc-1` was appended while Debezium was meant to publish.

use crate::app::{LIMIT, TestApp, eventually};
use crate::release::{Release, copy_directory, oldest_and_newest, read, releases};
use crate::service::{Receiver, WEBHOOK_URL, parse, query, run_action};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use outbound_persistence_postgres::PostgresStore;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use serde_json::Value;
use sqlx::AssertSqlSafe;
use testkit::releases::ROLES;

/// One query per table, which renders the columns that exist now. `migrate` has to rewrite its
/// digests of the schema, counts the discrepancies again, and drops two unused columns.
const ROW_QUERIES: &str = "
    SELECT format('SELECT %L || ROW(%s)::text COLLATE \"C\" FROM countersign.%1$I', relname, string_agg(quote_ident(attname), ', ' ORDER BY attnum))
      FROM pg_class t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0 AND NOT attisdropped
     WHERE relnamespace = 'countersign'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition
       AND (relname, attname) NOT IN (('installation', 'source_digest'), ('installation', 'catalog_digest'),
                                      ('outbox_development', 'offset_base'), ('outbox_worker', 'knows_formats'))
       AND relname <> 'outbox_discrepancy_count'
     GROUP BY relname";

#[tokio::test(flavor = "multi_thread")]
async fn released_database_migrates_whole_and_resumes() {
    for release in oldest_and_newest(releases()) {
        let app = restore(&release).await;
        migrate_whole(&app).await;
        resume(&app).await;
    }
}

/// Migrates, and asserts that every column of every row is unchanged, and that the tables are
/// those of a new database. It also keeps the restored dump from being refused as a copy.
pub(crate) async fn migrate_whole(app: &TestApp) {
    let rows = column(app, ROW_QUERIES).await.join(" UNION ALL ");
    let mut lost = column(app, &rows).await;
    app.run(&["migrate"]);
    let after = column(app, &rows).await;
    lost.retain(|row| !after.contains(row));
    assert!(lost.is_empty(), "rows lost or changed: {lost:#?}");

    // Newer releases record the database's identity, its `instance`, which includes object ids. A
    // restored dump has other ids, so it is reported as a copy that no relay may serve.
    if !column(app, "SELECT instance FROM countersign.outbox_served_instance").await.is_empty() {
        assert_eq!(column(app, "SELECT sign FROM countersign.reported_copy()").await, ["OBJECTS"]);

        // Makes the database look upgraded in place, which keeps its object ids and its address.
        // Accepting the copy with `outbox claim` instead would overwrite the ranks that the release
        // has stored, which decide between two databases in one consumer group.
        let in_place = "UPDATE countersign.outbox_served_instance
                           SET instance = '0/' || countersign.database_objects(), addresses = '{}'";
        execute(app, in_place).await;
    }

    // No table differs from what a new installation has.
    let store = PostgresStore::new(app.url.parse().unwrap(), 1);
    assert_eq!(store.table_changes().await.unwrap(), []);
    store.close().await;
}

/// Serves the migrated database. Only the pending events may be delivered at first; the others
/// follow, in order, once an operator has released them.
async fn resume(app: &TestApp) {
    let rejected_id = None;
    let receiver = Receiver::start(rejected_id);
    app.edit(WEBHOOK_URL, &receiver.url);
    app.run(&["contracts", "check"]);
    app.run(&["contracts", "publish"]);
    app.run(&["preflight"]);

    let relay = app.serve();
    let mut accepted = receiver.wait_for(&["pending-1", "pending-2"]).await;
    accepted.retain(|id| !id.starts_with("pending-"));
    assert!(accepted.is_empty(), "the upgrade released {accepted:?}");

    assert_released_states(app);
    resolve_unfinished_work(app);
    assert_delivers_the_rest_in_order(app, &receiver).await;
    assert_released_append_works(app, &receiver).await;
    assert_eq!(relay.stop().await, Some(0));

    // The release's queue of session commands continues, and so does the audit log's hash chain.
    crate::commands::resume(&PostgresStore::new(app.url.parse().unwrap(), 1)).await;
    std::fs::write(app.path().join("new.jsonl"), app.run(&["audit", "export"])).unwrap();
    app.run(&["audit", "verify", "audit.jsonl", "new.jsonl"]);
}

fn assert_released_states(app: &TestApp) {
    for (id, state) in [
        ("delivered-1", "DELIVERY_RECORDED"),
        ("failed-1", "EXHAUSTED"),
        ("failed-2", "READY"),
        ("held-1", "HOLD"),
        ("held-2", "READY"),
        ("paused-1", "READY"),
        ("invalid-1", "HOLD"),
        ("skipped-1", "SKIPPED"),
    ] {
        assert_eq!(field(app, &format!("events show {id}"), "state"), state, "{id}");
    }
    assert_eq!(field(app, "events show cdc-1", "eventId"), "cdc-1");
}

/// Frees the failed, held, paused and rejected events, and cancels the replay that never began.
fn resolve_unfinished_work(app: &TestApp) {
    // The release selected `failed-1` for a bulk requeue.
    run_action(app, &format!("bulk apply {}", field(app, "bulk list", "bulkId")));
    run_action(app, "events requeue held-1");
    run_action(
        app,
        &format!("aggregates unpause {}", field(app, "events show paused-1", "recordKey")),
    );
    run_action(app, &format!("inbox retry {}", field(app, "inbox list", "record")));
    run_action(app, &format!("replay cancel {}", field(app, "replay list", "id")));
}

async fn assert_delivers_the_rest_in_order(app: &TestApp, receiver: &Receiver) {
    // This event follows `delivered-1` in its partition, so its arrival proves that the inbox
    // skipped the old record.
    let append = r#"SELECT countersign.append('shop.order.placed', 'delivered',
        '{"customer": "Ada", "total": "1", "lines": []}', event_id => 'delivered-2')"#;
    execute(app, append).await;

    let expected = [
        "delivered-2",
        "failed-1",
        "failed-2",
        "held-1",
        "held-2",
        "paused-1",
        "pending-1",
        "pending-2",
        "rejected-1",
        "rejected-2",
    ];
    let mut accepted = receiver.wait_for(&expected).await;

    // A stable sort keeps the arrival order within each aggregate.
    accepted.sort_by(|a, b| a.split('-').next().cmp(&b.split('-').next()));
    accepted.dedup();
    assert_eq!(accepted, expected);
}

/// The fixture's own append statement still adds an event, which is delivered.
async fn assert_released_append_works(app: &TestApp, receiver: &Receiver) {
    execute(app, &read(app.path().join("append.sql"))).await;
    let newest =
        column(app, "SELECT event_id FROM countersign.outbox_event ORDER BY position DESC").await;
    assert_ne!(newest[0], "delivered-2");

    receiver.wait_for(&[&newest[0]]).await;
}

/// Recreates the release's project directory, database and topic.
async fn restore(release: &Release) -> TestApp {
    let app = TestApp::new().await;
    std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
    copy_directory(&release.fixtures().join("postgres"), app.path());
    app.edit("localhost:9092", &app.brokers.replace(',', "\", \""));
    app.edit("shop.events", &app.topic);
    load(&app).await;
    execute(&app, include_str!("rename_topic.sql")).await;
    let records = parse(&read(app.path().join("topic.jsonl")));
    produce(&app, &app.topic, &records).await;
    app
}

/// Loads the app's `dump.sql`, and moves its timestamps forward by the fixture's age.
pub(crate) async fn load(app: &TestApp) {
    let dump = read(app.path().join("dump.sql"));
    for script in [ROLES, &dump, include_str!("redate.sql")] {
        execute(app, script).await;
    }
}

/// Sends recorded records, each with a `partition`, `key`, `headers` and `value`.
pub(crate) async fn produce(app: &TestApp, topic: &str, records: &[Value]) {
    let producer: FutureProducer =
        rdkafka::ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();
    for line in records {
        // Verification compares the headers' order, which only the list of pairs keeps.
        let headers: Vec<(String, Value)> = match line["headers"].clone() {
            Value::Object(headers) => headers.into_iter().collect(),
            pairs => serde_json::from_value(pairs).unwrap(),
        };

        let (key, value) = (bytes(&line["key"]), bytes(&line["value"]));
        let mut record = FutureRecord::to(topic)
            .partition(line["partition"].as_i64().unwrap().try_into().unwrap())
            .headers(headers.iter().fold(OwnedHeaders::new(), |all, (key, value)| {
                all.insert(Header { key, value: value.as_str() })
            }));
        (record.key, record.payload) = (key.as_ref(), value.as_ref());
        producer.send(record, LIMIT).await.unwrap();
    }
}

/// A recorded key or value: null, text or `{"base64": …}`.
fn bytes(field: &Value) -> Option<Vec<u8>> {
    match field["base64"].as_str() {
        Some(encoded) => Some(STANDARD.decode(encoded).unwrap()),
        None => field.as_str().map(Vec::from),
    }
}

/// A string field of the first document that a command prints.
pub(crate) fn field(app: &TestApp, command: &str, name: &str) -> String {
    let document = &query(app, command)[0];
    document[name].as_str().unwrap_or_else(|| panic!("no {name} in {document}")).to_owned()
}

pub(crate) async fn execute(app: &TestApp, script: &str) {
    sqlx::raw_sql(AssertSqlSafe(script)).execute(&mut app.connect().await).await.unwrap();
}

pub(crate) async fn column(app: &TestApp, sql: &str) -> Vec<String> {
    sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(&mut app.connect().await).await.unwrap()
}

/// Waits until a query returns this one text.
pub(crate) async fn wait_for_sql_value(app: &TestApp, sql: &str, expected: &str) {
    let mut database = app.connect().await;
    let mut last = None;
    eventually(&format!("{sql} returns {expected}"), async || {
        let query = sqlx::query_scalar::<_, Option<String>>(AssertSqlSafe(sql));
        let found = query.fetch_one(&mut database).await.unwrap();
        if found != last {
            eprintln!("waiting for {expected:?}, found {found:?}");
            last = found;
        }
        (last.as_deref() == Some(expected)).then_some(())
    })
    .await;
}

/// Appends a valid event, whose ID is its aggregate and a number.
pub(crate) async fn append(app: &TestApp, id: &str) {
    append_payload(app, id, r#"{"customer": "김하늘", "total": "19.90", "lines": []}"#).await;
}

pub(crate) async fn append_payload(app: &TestApp, id: &str, payload: &str) {
    let append = "SELECT countersign.append('shop.order.placed', split_part($1, '-', 1), $2, event_id => $1, \
                  traceparent => '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01')";
    sqlx::query(append).bind(id).bind(payload).execute(&mut app.connect().await).await.unwrap();
}
