//! The relay keeps delivering in order with a busy aggregate, many or added partitions, and
//! thousands of failed events. The operator's pages stay fast too.
//!
//! `outbox_window` has a row for each batch when it is opened, and one when it is settled.

use crate::app::{LIMIT, PARTITIONS, TestApp, consumer, eventually, within};
use crate::operator::actions::{app, operator_api};
use rdkafka::Message as _;
use sqlx::{AssertSqlSafe, Executor as _, Row as _};
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The destination is added to the profile and then published, while the relay runs.
#[tokio::test(flavor = "multi_thread")]
async fn running_relays_pick_up_a_new_destination() {
    let app = TestApp::ready().await;
    let relay = app.serve();
    relay.logged("relay started").await;
    let topic = format!("{}.stock", app.topic);
    app.create_topic(&topic, 2).await;

    let binding =
        format!("[destinations.stock-events]\ntopic = \"{topic}\"\n\n[destinations.shop-events]");
    app.edit("[destinations.shop-events]", &binding);
    std::fs::write(app.path().join("sample.json"), "{\"sku\":\"tea\"}").unwrap();
    let add = ["contracts", "add", "--sample", "sample.json", "--name", "shop.stock.changed"];
    app.run(&[&add[..], &["--to", "stock-events", "--aggregate", "item"]].concat());
    app.run(&["contracts", "publish"]);

    let append = "SELECT countersign.append('shop.stock.changed', 'tea', '{\"sku\":\"tea\"}')";
    sqlx::query(append).execute(&mut app.connect().await).await.unwrap();
    eventually("it is sent", async || {
        let status = app.run(&["outbox", "status"]);
        status.contains("\nunresolved events: 0\n").then_some(())
    })
    .await;
    assert_eq!(relay.stop().await, Some(0));
}

/// Compares numbers of batches, which unlike times do not depend on the machine's load.
#[tokio::test(flavor = "multi_thread")]
async fn batches_a_busy_aggregate_like_many_and_serves_other_partitions() {
    const EVENTS: i32 = 10_000;
    const OTHERS: i32 = 100;
    let app = TestApp::ready().await;
    let _relay = app.serve();
    let mut connection = app.connect().await;

    // Appends in one transaction, the busy aggregate first.
    // Returns the number of batches that delivered the events.
    let mut deliver = async |busy: i32, others: i32| {
        let append = "
            SELECT countersign.append('shop.order.placed', CASE WHEN n <= $1 THEN 'busy' ELSE $1 || '-' || n END,
                                      '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}', n)
              FROM generate_series(1, $1 + $2) AS n";
        let append = sqlx::query(append).bind(busy).bind(others);
        append.execute(&mut connection).await.unwrap();

        let batches = "
            SELECT count(*) FROM countersign.outbox_window
             WHERE phase = 'SETTLED' AND sent > 0 AND written_at > (SELECT max(created_at) FROM countersign.outbox_event)
            HAVING NOT EXISTS (SELECT FROM countersign.outbox_waiting)";
        eventually("every event is delivered", async || {
            let batches = sqlx::query_scalar::<_, i64>(batches);
            batches.fetch_optional(&mut connection).await.unwrap()
        })
        .await
    };
    let many = deliver(0, EVENTS).await;
    let busy = deliver(EVENTS, OTHERS).await;

    println!("{many} batches for many aggregates, {busy} for a busy one");

    // The busy aggregate may need three times as many batches, of at least 100 events on average.
    assert!((1..=3 * many).contains(&busy), "{busy} batches against {many}");
    assert!(busy <= i64::from(EVENTS / 100), "{busy} batches");

    // The other partitions' events were appended last, and do not wait for the busy aggregate's
    // backlog.
    let served = "
        WITH batch AS (
            SELECT * FROM countersign.outbox_window
             WHERE phase = 'OPENED' AND written_at > (SELECT max(created_at) FROM countersign.outbox_event)
        ), busy AS (
            SELECT lane, max(written_at) AS last FROM batch GROUP BY lane ORDER BY count(*) DESC LIMIT 1
        )
        SELECT count(DISTINCT batch.lane) FROM batch, busy WHERE batch.lane <> busy.lane AND written_at < last";
    let served: i64 = connection.fetch_one(served).await.unwrap().get(0);
    assert_eq!(served, i64::from(PARTITIONS - 1));

    let mut records = app.records((2 * EVENTS + OTHERS) as usize).await;
    records.retain(|record| record["aggregate"]["id"] == "busy");
    let mut next = 1;
    for record in &records {
        let sequence = record["aggregate"]["sequence"].as_u64().unwrap();
        assert!(sequence <= next, "{sequence} came before {next}");
        next = next.max(sequence + 1);
    }
    assert!(next > 1, "the busy aggregate has no records");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_relay_carries_six_hundred_partitions() {
    const PARTITIONS: i32 = 600;
    let app = TestApp::migrated().await;
    let wide = format!("{}_wide", app.topic);
    app.create_topic(&wide, PARTITIONS).await;
    app.edit(&format!("\"{}\"", app.topic), &format!("\"{wide}\""));
    app.prepare();
    let _relay = app.serve();
    app.append(0..3_000).await;

    let mut connection = app.connect().await;
    eventually("everything is recorded, in every lane", async || {
        let recorded = "
            SELECT count(*), count(DISTINCT lane) FROM countersign.outbox_status \
            WHERE state = 'DELIVERY_RECORDED'";
        let recorded = connection.fetch_one(recorded).await.unwrap();
        let (events, lanes): (i64, i64) = (recorded.get(0), recorded.get(1));

        // By chance, a few partitions get none of the 3,000 keys.
        (events == 3_000 && lanes > 550).then_some(())
    })
    .await;

    let held = app.described()[0]["lanes"].as_array().map(Vec::len);
    assert_eq!(held, usize::try_from(PARTITIONS).ok());
}

/// When and where a record was written.
#[derive(Debug)]
struct Location {
    timestamp: i64,
    partition: i32,
    offset: i64,
}

/// Adding partitions stops neither writers nor the relay.
/// Each aggregate is sent in order, even if it changes partition.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_grows_under_load() {
    const EVENTS: u32 = 3_000;
    let app = Arc::new(TestApp::ready().await);
    let _relay = app.serve();
    let writer = Arc::clone(&app);
    let writing = tokio::spawn(async move {
        for _ in 0..EVENTS / 30 {
            writer.append(0..30).await;
        }
    });
    app.records(300).await;
    app.kafka().grow(9).await;

    let published =
        app.run(&["contracts", "publish", "--use-added-partitions", "--ignore-lagging-groups"]);
    assert!(published.contains("with 9 partitions"), "{published}");
    assert!(!writing.is_finished(), "too few events");
    writing.await.unwrap();

    let consumer = consumer(&app.brokers, &app.topic, 9);
    let mut sent = BTreeMap::new();
    let until = Instant::now() + LIMIT;
    while sent.len() < EVENTS as usize {
        assert!(Instant::now() < until, "{} records", sent.len());
        let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) else {
            continue;
        };

        let document: serde_json::Value =
            serde_json::from_slice(record.payload().unwrap()).unwrap();
        let aggregate = document["aggregate"]["id"].as_str().unwrap().to_owned();
        let sequence = document["aggregate"]["sequence"].as_u64().unwrap();
        let location = Location {
            timestamp: record.timestamp().to_millis().unwrap(),
            partition: record.partition(),
            offset: record.offset(),
        };
        sent.insert((aggregate, sequence), location);
    }

    // Compare each event with the next one of its aggregate.
    let mut moved = 0;
    for (((aggregate, _), earlier), ((next_aggregate, _), later)) in
        sent.iter().zip(sent.iter().skip(1))
    {
        if aggregate == next_aggregate {
            assert!(
                earlier.timestamp <= later.timestamp,
                "{aggregate}: {earlier:?}, then {later:?}"
            );
            if earlier.partition == later.partition {
                assert!(earlier.offset < later.offset, "{aggregate}: {earlier:?}, then {later:?}");
            } else {
                moved += 1;
            }
        }
    }
    assert!((1..=30).contains(&moved), "{moved} aggregates went to another partition, once each");
}

/// With `COUNTERSIGN_TEST_LARGE` set, 100,000 events fail, with ten parked behind each.
#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_failed_events_do_not_block_other_aggregates() {
    let large = std::env::var_os("COUNTERSIGN_TEST_LARGE").is_some();
    let (aggregates, behind, limit) =
        if large { (100_000, 10, Duration::from_hours(1)) } else { (2_000, 1, LIMIT) };
    let app = TestApp::ready().await;
    let relay = app.serve();

    // Each aggregate starts with an invalid event, followed by valid ones.
    let append = "
        SELECT countersign.append('shop.order.placed', 'broken-' || scope,
                                  CASE place WHEN 0 THEN '{\"nonsense\": 1}'
                                  ELSE '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}' END)
          FROM generate_series(1, $1) AS scope, generate_series(0, $2) AS place";

    let mut connection = app.connect().await;
    let append = sqlx::query(append).bind(aggregates).bind(behind);
    append.execute(&mut connection).await.unwrap();

    let appended = Instant::now();
    app.append(0..200).await;
    within(limit, "the failed events and their successors are parked", async || {
        let parked = "SELECT count(*) FROM countersign.outbox_parked";
        let parked: i64 = connection.fetch_one(parked).await.unwrap().get(0);
        (parked == i64::from(aggregates * (1 + behind))).then_some(())
    })
    .await;
    println!("parked after {:?}", appended.elapsed());

    let late = Instant::now();
    app.append(200..220).await;
    let records = app.records(220).await;
    println!("twenty more are read after {:?}", late.elapsed());
    let is_valid = |id: &str| id.starts_with("order-");
    assert!(records.iter().all(|record| is_valid(record["aggregate"]["id"].as_str().unwrap())));

    eventually("the descriptor counts the failed events", async || {
        // The count stops at 10,000.
        let reported = app.described()[0]["inTrouble"].as_i64()?;
        (reported == i64::from(aggregates.min(10_000))).then_some(())
    })
    .await;
    relay.logged("ERROR").await;

    // Logging is limited to one line a second for each kind of failure.
    let errors = relay.log().matches("ERROR").count();
    let most = 10 + usize::try_from(appended.elapsed().as_secs()).unwrap();
    assert!((1..most).contains(&errors), "{errors} lines");
}

/// Copies the only event: `RECORDED` delivered events with batches over the last hour, then
/// `TROUBLED` failed events, and then one parked event behind every tenth failed one.
const COPIES: &str = "
    SET search_path = countersign, pg_temp;
    SET synchronous_commit = off;
    INSERT INTO outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version,
                              vouched, contract_id, event_id, partition_key_text, envelope_sha256, envelope_bytes)
    SELECT position + n, n, created_at, 0, lane, payload_version, vouched, contract_id, 'copy-' || n,
           encode(sha256((CASE WHEN n <= RECORDED + TROUBLED THEN n ELSE (n - TROUBLED - RECORDED) * 10 + RECORDED END)
                         ::text::bytea), 'hex'), envelope_sha256, envelope_bytes
      FROM outbox_event, generate_series(1, RECORDED + TROUBLED * 11 / 10) AS n;
    UPDATE outbox_reconciliation SET start_position = (SELECT setval('outbox_position', max(position)) + 1 FROM outbox_event);
    INSERT INTO outbox_window (window_id, phase, lane, first_position, last_position, positions, sent, written_at)
    SELECT sha256(n::text::bytea), 'SETTLED', lane, n * 100, n * 100 + 99, '', 100,
           clock_timestamp() - interval '1 hour' * (1 - n * 100.0 / RECORDED)
      FROM (SELECT lane FROM outbox_event LIMIT 1) AS one, generate_series(1, RECORDED / 100) AS n;
    INSERT INTO outbox_parked SELECT partition_key_text, position, true FROM outbox_event WHERE aggregate_sequence > RECORDED;
    INSERT INTO outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                 tenant_scope, aggregate_id)
    SELECT position, CASE n % 9 WHEN 0 THEN 'HOLD' ELSE 'EXHAUSTED' END, 'NOT_ACCEPTED',
           (ARRAY['RECORD_TOO_LARGE', 'RECORD_REFUSED', 'INVALID_PAYLOAD'])[1 + n % 3], 'no', contract_id, 'shop-events',
           'tenant-' || n % 50, 'order-' || n
      FROM (SELECT position, contract_id, aggregate_sequence AS n FROM outbox_event
             WHERE aggregate_sequence > RECORDED AND aggregate_sequence <= RECORDED + TROUBLED) AS troubled";

/// With `COUNTERSIGN_TEST_LARGE` set, there are a million failed and ten million delivered events,
/// and each page's median response time must be within 300 ms.
#[tokio::test(flavor = "multi_thread")]
async fn operator_pages_stay_fast_with_many_failed_events() {
    let large = std::env::var_os("COUNTERSIGN_TEST_LARGE").is_some();
    let (recorded, failed, limit) = if large {
        (10_000_000, 1_000_000, Duration::from_millis(300))
    } else {
        (10_000, 20_000, Duration::from_secs(5))
    };
    let app = app().await;
    let relay = app.serve();
    let api = operator_api(&relay).await;
    app.append(0..1).await;
    app.records(1).await;

    let copies = COPIES.replace("RECORDED", &recorded.to_string());
    let copies = copies.replace("TROUBLED", &failed.to_string());
    let mut connection = app.connect().await;
    connection.execute(AssertSqlSafe(copies)).await.unwrap();
    connection.execute("VACUUM ANALYZE").await.unwrap();

    let last = recorded + failed - 1;
    let mut slow = Vec::new();
    for path in [
        "/console".to_owned(),
        "/console/events".to_owned(),
        format!("/console/events?cursor={}", recorded + failed / 2),
        "/console/events?state=HOLD".to_owned(),
        "/console/events?failure=RECORD_REFUSED&tenant=tenant-7".to_owned(),
        "/console/events?failure=TOO_OLD".to_owned(),
        format!("/console/events?aggregate=order-{last}"),
        format!("/console/events/copy-{last}"),
        "/console/events/copy-1".to_owned(),
        "/console/scopes".to_owned(),
        "/console/select/requeue?failure=RECORD_REFUSED".to_owned(),
        "/internal/operations/messaging/outbox?limit=1000".to_owned(),
        "/internal/operations/messaging/causes".to_owned(),
        "/internal/operations/messaging/standing".to_owned(),
        "/internal/operations/messaging/throughput".to_owned(),
    ] {
        let mut times = [(); 5].map(|()| {
            let started = Instant::now();
            let response = http_get(&api, &path);
            assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
            started.elapsed()
        });
        times.sort();
        println!("{path}: {times:?}");
        let median = times[times.len() / 2];
        if median > limit {
            slow.push(path);
        }
    }
    assert!(slow.is_empty(), "more than {limit:?}: {slow:?}");

    // Following the cursor yields every failed event once, oldest first.
    let (mut expected, mut cursor) = (recorded + 1..=recorded + failed, Some("0".to_owned()));
    while let Some(after) = cursor {
        let path = format!("/internal/operations/messaging/outbox?limit=1000&cursor={after}");
        let response = eventually("the rate limit admits a request", async || {
            Some(http_get(&api, &path)).filter(|response| !response.starts_with("HTTP/1.1 429"))
        })
        .await;
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        let page: serde_json::Value = serde_json::from_str(body).unwrap();
        for event in page["events"].as_array().unwrap() {
            assert_eq!(event["eventId"], format!("copy-{}", expected.next().unwrap()));
        }
        cursor = page["next_cursor"].as_str().map(str::to_owned);
    }
    assert_eq!(expected.next(), None);
}

/// Sends an authenticated GET to the API or the console, and returns the raw response.
/// `api` has the variables for the server's URL and the token, as `operator_api` returns them.
pub(crate) fn http_get(api: &[(String, String)], path: &str) -> String {
    let ((_, url), (_, token)) = (&api[0], &api[1]);
    let address = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\nCookie: countersign={token}\r\n\
         Sec-Fetch-Site: same-origin\r\nConnection: close\r\n\r\n"
    )
    .unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}
