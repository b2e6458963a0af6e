//! Compares webhook delivery through two brokers: Kafka, and the *log*, which is Countersign's
//! replacement for a topic inside PostgreSQL. Events go from the outbox to a receiver that answers
//! at once. A subscription has its default of 32 requests in flight.

use crate::app::{TestApp, within};
use crate::receiver::{Receiver, append};
use crate::report::Report;
use sqlx::Executor as _;
use std::collections::HashMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::service::billing::{await_row_count, query_column};

const KEYS: usize = 1_000;
/// The events of one transaction of a backlog.
const TRANSACTION_EVENTS: usize = 5 * KEYS;
const DRAIN_LIMIT: Duration = Duration::from_mins(10);
/// pg-boss is measured with each of these, and its best rate is compared. A single worker does not
/// fetch while it posts.
const PG_BOSS_SETTINGS: [PgBoss; 3] = [
    PgBoss { workers: 1, batch_size: 500 },
    PgBoss { workers: 2, batch_size: 250 },
    PgBoss { workers: 4, batch_size: 100 },
];

#[derive(Clone, Copy)]
struct PgBoss {
    workers: usize,
    batch_size: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Broker {
    Kafka,
    Log,
}

/// The size of a run.
pub(crate) struct Size {
    /// How often each broker is measured.
    pub(crate) turns: usize,
    /// The events to drain; a multiple of [`TRANSACTION_EVENTS`].
    pub(crate) backlog: usize,
    pub(crate) latency_samples: usize,
}

/// The circumstances in which a backlog drains.
#[derive(Clone, Copy)]
struct Drain {
    broker: Broker,
    backlog: usize,
    /// Delivered events that the outbox retains.
    history: usize,
    /// Whether an open transaction keeps vacuum from removing dead rows.
    has_old_snapshot: bool,
}

struct Drained {
    events_per_second: f64,
    peak_mebibytes: f64,
}

/// Reports throughput, latency and memory. `with_peers` adds pg-boss, a job queue in PostgreSQL.
pub(crate) async fn measure(report: &mut Report, size: &Size, with_peers: bool) {
    let plain =
        Drain { broker: Broker::Log, backlog: size.backlog, history: 0, has_old_snapshot: false };
    let drain_rate = async |drain: Drain| drain.run().await.events_per_second;

    let log_rate = compare(report, "drain", "events/s", size.turns, async |broker| {
        drain_rate(Drain { broker, ..plain }).await
    })
    .await;

    compare(report, "drain_beside_old_snapshot", "events/s", size.turns, async |broker| {
        drain_rate(Drain { broker, has_old_snapshot: true, ..plain }).await
    })
    .await;

    compare(report, "p99_at_100_a_second", "ms", size.turns, async |broker| {
        p99(broker, size.latency_samples).await
    })
    .await;

    let short = Drain { history: size.backlog, ..plain }.run().await;
    let long = Drain { history: size.backlog * 10, ..plain }.run().await;
    report.value("log_memory", short.peak_mebibytes, "MiB");
    report.ratio("log_memory_at_ten_times_the_history", long.peak_mebibytes / short.peak_mebibytes);

    if with_peers {
        let mut best = 0.0_f64;
        for settings in PG_BOSS_SETTINGS {
            let rate = pg_boss(size.backlog, settings).await;
            report.value(&format!("drain_pg_boss_{}_workers", settings.workers), rate, "events/s");
            best = best.max(rate);
        }
        report.ratio("drain_log_vs_pg_boss", log_rate / best);
    }
}

/// Measures the brokers in alternating turns, and returns the log's median.
async fn compare(
    report: &mut Report,
    name: &str,
    unit: &str,
    turns: usize,
    measure: impl AsyncFn(Broker) -> f64,
) -> f64 {
    let (mut kafka, mut log) = (Vec::new(), Vec::new());
    for _ in 0..turns {
        kafka.push(measure(Broker::Kafka).await);
        log.push(measure(Broker::Log).await);
    }

    let kafka = report.median(&format!("{name}_kafka"), kafka, unit);
    let log = report.median(&format!("{name}_log"), log, unit);
    report.ratio(&format!("{name}_log_vs_kafka"), log / kafka);
    log
}

/// An application with `history` retained events, and a subscription that starts after them.
async fn subscribed(broker: Broker, history: usize) -> (TestApp, Arc<Receiver>) {
    let (app, receiver) = (TestApp::new().await, Receiver::start(Duration::ZERO));
    if broker == Broker::Log {
        app.use_log();
    }
    app.prepare();

    append_backlog(&app, history).await;
    let relay = app.serve();
    within(DRAIN_LIMIT, "the history is relayed", async || {
        let pending = "SELECT '' FROM countersign.outbox_waiting LIMIT 1";
        query_column(&app, pending).await.is_empty().then_some(())
    })
    .await;
    relay.stop().await;

    // A short run fixes the subscription's start after the history. Its row in `inbox_filter`
    // shows that it has started.
    receiver.subscribe(&app, "bench", "start = 'latest'");
    let first_run = app.serve();
    await_row_count(&app, "inbox_filter", 1).await;
    first_run.stop().await;
    (app, receiver)
}

async fn append_backlog(app: &TestApp, events: usize) {
    for _ in 0..events / TRANSACTION_EVENTS {
        append(app, "order", TRANSACTION_EVENTS, KEYS).await;
    }
}

impl Drain {
    /// Starts `serve` on an outbox whose backlog is still pending.
    async fn run(self) -> Drained {
        let (app, receiver) = subscribed(self.broker, self.history).await;

        let mut snapshot = app.connect().await;
        if self.has_old_snapshot {
            snapshot.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
        }

        append_backlog(&app, self.backlog).await;
        let serving = app.serve();
        let events_per_second = rate(&receiver, self.backlog).await;
        Drained { events_per_second, peak_mebibytes: serving.peak_memory() }
    }
}

/// Waits for all events, and returns their rate from the first request to the last.
async fn rate(receiver: &Receiver, events: usize) -> f64 {
    within(DRAIN_LIMIT, "the backlog has arrived", async || {
        (receiver.requests().len() >= events).then_some(())
    })
    .await;
    receiver.assert_each_once_in_order();

    let requests = receiver.requests();
    (events - 1) as f64 / (requests[events - 1].at - requests[0].at).as_secs_f64()
}

/// Milliseconds from commit to request, at 100 events a second.
async fn p99(broker: Broker, samples: usize) -> f64 {
    const APPEND: &str = r#"SELECT countersign.append('shop.order.placed', $1, '{"customer": "Ada", "total": "1", "lines": []}')"#;
    const WARM_UP_EVENTS: usize = 100;

    let history = 0;
    let (app, receiver) = subscribed(broker, history).await;
    let _serving = app.serve();
    let warm_up_keys = WARM_UP_EVENTS;
    append(&app, "warm", WARM_UP_EVENTS, warm_up_keys).await;
    receiver.accepts(WARM_UP_EVENTS).await;

    let mut database = app.connect().await;
    let mut commits: HashMap<String, Vec<Instant>> = HashMap::new();
    let mut tick = tokio::time::interval(Duration::from_millis(10));
    for number in 0..samples {
        tick.tick().await;
        let key = format!("order-{}", number % KEYS);
        sqlx::query(APPEND).bind(&key).execute(&mut database).await.unwrap();
        commits.entry(key).or_default().push(Instant::now());
    }
    receiver.accepts(WARM_UP_EVENTS + samples).await;

    // A key's requests are in the order of its commits. The warm-up's keys are not in `commits`.
    let mut latencies =
        Vec::from_iter(receiver.requests().iter().filter_map(|request| {
            Some(request.at - commits.get_mut(&request.aggregate)?.remove(0))
        }));
    latencies.sort();
    latencies[latencies.len() * 99 / 100].as_secs_f64() * 1_000.0
}

/// The same backlog as jobs of pg-boss, with strict order per key.
async fn pg_boss(events: usize, PgBoss { workers, batch_size }: PgBoss) -> f64 {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/inbox/pg-boss");
    let mut install = Command::new("npm");
    install.args(["ci", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund"]);
    let installed = install.current_dir(&folder).stdout(Stdio::null()).status().unwrap();
    assert!(installed.success(), "cannot install pg-boss");

    let (app, receiver) = (TestApp::new().await, Receiver::start(Duration::ZERO));
    let mut worker = tokio::process::Command::new("node");
    worker.current_dir(&folder).kill_on_drop(true);
    worker.args(["main.mjs", &app.url, &format!("http://{}/events", receiver.address)]);
    worker.args([events, KEYS, batch_size, workers].map(|number| number.to_string()));

    let _worker = worker.spawn().unwrap();
    rate(&receiver, events).await
}
