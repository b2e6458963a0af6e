//! Measures event search on a large outbox, and the cost of its index to writers. The index is a
//! table that `serve` fills in the background. `seed.sql` gives each aggregate ten events.
//! `--events N` sets the size.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot continue ends here")]

use app::{TestApp, environment, eventually, within};
use report::Report;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use testkit::report;
use testkit::service::app;

const APPEND: &str = r#"SELECT countersign.append('shop.order.placed', 'live-' || gen_random_uuid(),
    '{"customer": "Ada", "total": "19.90", "lines": [{"sku": "tea", "quantity": 2}]}')"#;
/// The events that one run of `seed.sql` inserts.
const SEED_BATCH: i64 = 250_000;
/// This must match `seed.sql`.
const EVENTS_PER_AGGREGATE: i64 = 10;

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let quick = arguments.iter().any(|item| item == "--quick");
    let given = arguments.iter().skip_while(|item| *item != "--events").nth(1);
    let events: i64 = match given {
        Some(events) => events.parse().expect("--events takes a number"),
        None if quick => 5_000,
        None => 10_000_000,
    };
    let app = TestApp::ready().await;
    // Enable the operator API, which serves the searches.
    app.edit("[kafka]", "[operators]\nlisten = \"127.0.0.1:0\"\n[kafka]");

    let mut database = app.connect().await;
    for first in (0..events).step_by(usize::try_from(SEED_BATCH).unwrap()) {
        // The parameters are the first and the last event of this batch, and the total.
        let seed = sqlx::query(include_str!("seed.sql"))
            .bind(first + 1)
            .bind(events.min(first + SEED_BATCH))
            .bind(events);
        seed.execute(&mut database).await.unwrap();
    }
    database.execute("ANALYZE").await.unwrap();

    let mut report = Report::default();
    let relay = app.serve();
    time_index_build(&mut database, events, &mut report).await;

    let line = eventually("the operator token is printed", async || {
        let log = relay.log();
        let line = log.lines().find(|item| item.starts_with("COUNTERSIGN_SERVER="));
        line.map(str::to_owned)
    });
    let requests = if quick { 3 } else { 200 };
    time_searches(&line.await, events, requests, &mut report).await;
    relay.stop().await;

    let (turns, appends) = if quick { (1, 1_000) } else { (20, 4_800) };
    time_appends_and_indexing(&app, turns, appends, &mut report).await;
    report.write("history");

    // The test app's database has the same name as its topic.
    let server = environment("COUNTERSIGN_TEST_POSTGRES_URL");
    let mut server = PgConnection::connect(&server).await.unwrap();
    let drop = AssertSqlSafe(format!("DROP DATABASE {} WITH (FORCE)", app.topic));
    server.execute(drop).await.unwrap();
}

/// Waits while `serve` indexes the existing events. A writer keeps appending.
async fn time_index_build(database: &mut PgConnection, events: i64, report: &mut Report) {
    let (start, mut slowest) = (Instant::now(), Duration::ZERO);
    within(Duration::from_hours(1), "the index is built", async || {
        let before = Instant::now();
        database.execute(APPEND).await.unwrap();
        slowest = slowest.max(before.elapsed());

        // Events are indexed in blocks of 960 positions, and the last block may be incomplete.
        let done = "SELECT EXISTS (SELECT FROM countersign.outbox_history_progress \
                    WHERE indexed_below > $1 - 960)";
        let done = sqlx::query_scalar::<_, bool>(done).bind(events);
        done.fetch_one(&mut *database).await.unwrap().then_some(())
    })
    .await;

    report.value("index_build", start.elapsed().as_secs_f64(), "s");
    report.value("slowest_append_during_build", millis(slowest), "ms");
    let size = "SELECT pg_total_relation_size('countersign.outbox_history_index')::float8";
    let size = query_number(database, size).await;
    report.value("index_size", size / f64::from(1 << 20), "MiB");
}

/// Times whole HTTP requests, each on a new connection and for another aggregate or time.
/// `credentials` is the line that `serve` prints: the server's URL and a token, as `NAME=VALUE`.
async fn time_searches(credentials: &str, events: i64, requests: i64, report: &mut Report) {
    let values = credentials.split(' ');
    let values: Vec<_> = values.map(|pair| pair.split_once('=').unwrap().1).collect();
    let (address, token) = (values[0].trim_start_matches("http://"), values[1]);
    let get = async |query: String| {
        pace().await;
        let (start, mut response) = (Instant::now(), String::new());
        let mut stream = TcpStream::connect(address.trim_end_matches('/')).unwrap();
        let request = format!(
            "GET /internal/operations/messaging/history?{query} HTTP/1.0\r\nHost: {address}\r\n\
             Authorization: Bearer {token}\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();

        let took = start.elapsed();
        let page: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        (took, page["events"].as_array().expect(&response).clone())
    };

    // The first request compiles the API's validators.
    get("limit=1".to_owned()).await;
    let (mut by_aggregate, mut by_time) = (Vec::new(), Vec::new());
    for request in 0..requests {
        let aggregate =
            format!("order-{}", request * (events / EVENTS_PER_AGGREGATE) / requests + 1);
        let (took, found) = get(format!("aggregate={aggregate}")).await;
        assert_eq!(found.len(), 10, "{aggregate}");
        by_aggregate.push(took);

        // A search from the time of a middle event returns a full page that starts with it.
        let since = found[5]["appendedAt"].as_str().unwrap();
        let (took, later) = get(format!("contract=shop.order.placed&since={since}")).await;
        assert_eq!((later.len(), &later[0]), (100, &found[5]));
        by_time.push(took);
    }

    for (name, mut times) in [("aggregate", by_aggregate), ("contract_and_time", by_time)] {
        times.sort();
        for (label, percent) in [("p50", 50), ("p99", 99), ("max", 100)] {
            let time = times[(times.len() - 1) * percent / 100];
            report.value(&format!("{name}_{label}"), millis(time), "ms");
        }
    }
}

/// Appends in turns, one event per transaction, and indexes each turn's events afterwards. The
/// index does no work in a writer's transaction, so running it in series is its worst case: a
/// server with no idle processor.
async fn time_appends_and_indexing(app: &TestApp, turns: u32, appends: u32, report: &mut Report) {
    let mut database = app.connect().await;
    // Waiting for the disk would hide the index's share.
    database.execute("SET synchronous_commit = off").await.unwrap();

    let wal = "SELECT (pg_current_wal_insert_lsn() - '0/0')::float8";
    // The totals of each phase.
    const APPENDING: usize = 0;
    const INDEXING: usize = 1;
    let (mut time, mut bytes) = ([Duration::ZERO; 2], [0.0; 2]);
    for _ in 0..turns {
        for phase in [APPENDING, INDEXING] {
            let (before, start) = (query_number(&mut database, wal).await, Instant::now());
            if phase == APPENDING {
                for _ in 0..appends {
                    sqlx::query(APPEND).execute(&mut database).await.unwrap();
                }
            } else {
                // Each call indexes a bounded number of events, and returns whether more are due.
                let step = "SELECT countersign.index_history(25)::integer::float8";
                while query_number(&mut database, step).await > 0.0 {}
            }

            time[phase] += start.elapsed();
            bytes[phase] += query_number(&mut database, wal).await - before;
        }
    }

    let events = f64::from(turns * appends);
    for (phase, name) in ["append", "indexing"].into_iter().enumerate() {
        let micros = time[phase].as_secs_f64() * 1e6 / events;
        report.value(&format!("{name}_time_per_event"), micros, "µs");
        report.value(&format!("{name}_wal_per_event"), bytes[phase] / events, "B");
    }

    let share = time[INDEXING].as_secs_f64() / time[APPENDING].as_secs_f64();
    report.ratio("append_time_with_indexing", 1.0 + share);
}

#[expect(clippy::disallowed_methods, reason = "stays below the API's rate limit")]
async fn pace() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

async fn query_number(database: &mut PgConnection, query: &'static str) -> f64 {
    sqlx::query_scalar(query).fetch_one(database).await.unwrap()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
