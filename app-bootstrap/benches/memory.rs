//! The memory of `countersign serve` during a backlog, and its cost while idle.
//! `cargo xtask bench memory` runs it; name any of `backlog`, `relay`, `drain`, `busy`, `fetch`,
//! `idle` and `blocked` after `--` to run only those.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot continue ends here")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use testkit::report::Report;
use testkit::service::app::{Serving, TestApp};
use testkit::service::backlog::{Backlog, app, database_load, fetch_ratio, fetches_behind_backlog};
use testkit::service::billing::{await_row_count, query_column};
use testkit::service::receiver::Receiver;
use testkit::wait::pass;

/// The uncompressed size of the backlog in each case of the part `backlog`.
const BACKLOG_BYTES: usize = 148 << 20;
/// The partitions of the topic, unless a case has its own number.
const PARTITIONS: i32 = 12;
/// The codecs that the parts `busy` and `fetch` compare.
const CODECS: [&str; 3] = ["zstd", "lz4", "none"];
/// Adds no settings to a table of the fixture's configuration file.
const DEFAULT_SETTINGS: &str = "";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
const IDLE_TIME: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() {
    let named: Vec<_> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let runs = |part: &str| named.is_empty() || named.iter().any(|word| word == part);
    let mut report = Report::default();
    if std::env::args().any(|argument| argument == "--quick") {
        let (dead, records_per_partition) = (0, 100);
        let backlog = Backlog::new("key", 0..PARTITIONS, records_per_partition);
        drain(&mut report, "drain", dead, &backlog).await;
        return report.write("memory");
    }

    if runs("backlog") {
        buffered_backlog(&mut report).await;
    }
    if runs("relay") {
        report.value("relay_1_mb_events_300_partitions", relay_peak_mib().await, "MiB");
    }
    if runs("drain") {
        drain_beside_dead_receivers(&mut report).await;
    }
    if runs("busy") {
        busy_partition(&mut report).await;
    }

    if runs("fetch") {
        fetched_bytes(&mut report).await;
    }
    if runs("idle") {
        idle(&mut report).await;
    }
    if runs("blocked") {
        idle_with_blocked_records(&mut report).await;
    }
    report.write("memory");
}

/// One shape of a backlog that cannot be delivered.
#[derive(Clone, Copy)]
struct BufferCase {
    subscriptions: usize,
    partitions: i32,
    /// The size of each record.
    bytes: usize,
    compression: &'static str,
}

/// The peak memory while the receivers are down, so that each subscription buffers as much of the
/// backlog as it may.
async fn buffered_backlog(report: &mut Report) {
    let base =
        BufferCase { subscriptions: 6, partitions: PARTITIONS, bytes: 2_000, compression: "none" };
    for (name, case) in [
        ("backlog", base),
        ("backlog_60_partitions", BufferCase { partitions: 60, ..base }),
        ("backlog_30_subscriptions", BufferCase { subscriptions: 30, ..base }),
        ("backlog_200_kb_records", BufferCase { bytes: 200_000, ..base }),
        ("backlog_zstd", BufferCase { compression: "zstd", ..base }),
    ] {
        let BufferCase { subscriptions, partitions, bytes, compression } = case;
        let (app, serving) = serve(subscriptions, partitions).await;
        let peak = AnonymousPeak::watch(&serving);

        let records = BACKLOG_BYTES / bytes / (0..partitions).len();
        Backlog { bytes, compression, ..Backlog::new("key", 0..partitions, records) }.write(&app);
        report.value(name, peak.settled().await, "MiB");
    }
}

/// How much the subscriptions whose receivers are down slow a healthy one.
async fn drain_beside_dead_receivers(report: &mut Report) {
    let (none_dead, five_dead, records_per_partition) = (0, 5, 3_000);
    let backlog = Backlog::new("key", 0..PARTITIONS, records_per_partition);
    let alone = drain(report, "drain", none_dead, &backlog).await;
    let beside = drain(report, "drain_beside_5_dead_receivers", five_dead, &backlog).await;
    report.ratio("drain_beside_vs_alone", beside / alone);
}

/// One partition has a large backlog: its rate, and how long it delays the other partitions.
async fn busy_partition(report: &mut Report) {
    let (dead, records) = (0, 72_000);
    let backlog =
        Backlog { keys: 1_200, compression: "zstd", ..Backlog::new("key", 0..1, records) };
    drain(report, "drain_1_zstd_partition", dead, &backlog).await;

    // The helper reads a backlog in partition 0 of 24. Meanwhile it writes one late record to each
    // other partition, and counts the fetches until the last of those has arrived.
    for compression in CODECS {
        let fetches = fetches_behind_backlog(compression, &Backlog::new("late", 1..24, 1)).await;
        report.value(&format!("wait_behind_{compression}_backlog"), fetches as f64, "fetches");
    }
}

/// The bytes that a subscription fetches for a backlog in one partition, and its peak memory.
async fn fetched_bytes(report: &mut Report) {
    let records = 60_000;
    for compression in CODECS {
        let (ratio, memory) = fetch_ratio(records, compression).await;
        report.value(&format!("fetch_{compression}"), ratio, "times a plain consumer's bytes");
        report.value(&format!("fetch_{compression}_memory"), memory, "MiB");
    }
}

/// Whether the database's idle load grows with the number of blocked records.
async fn idle_with_blocked_records(report: &mut Report) {
    let ((few_app, _few_serving), (many_app, _many_serving)) =
        tokio::join!(blocked(200), blocked(20_000));
    let ([_, few_buffers], [_, many_buffers]) =
        tokio::join!(database_load(&few_app, IDLE_TIME), database_load(&many_app, IDLE_TIME));
    report.value("idle_with_200_blocked_records", few_buffers, "buffers/s");
    report.value("idle_with_20000_blocked_records", many_buffers, "buffers/s");
}

/// Addresses of webhook receivers on which nothing listens.
fn dead_receivers(count: usize) -> Vec<SocketAddr> {
    let [port] = testkit::ports::reserve();
    vec![([127, 0, 0, 1], port).into(); count]
}

/// Returns once each subscription has its partitions. No receiver is running.
async fn serve(subscriptions: usize, partitions: i32) -> (TestApp, Serving) {
    let app =
        app(partitions, &dead_receivers(subscriptions), DEFAULT_SETTINGS, DEFAULT_SETTINGS).await;
    let serving = app.serve();
    await_row_count(
        &app,
        "inbox_partition WHERE end_offset = 0",
        subscriptions * (0..partitions).len(),
    )
    .await;
    (app, serving)
}

/// A process's highest `RssAnon` in KiB. The kernel keeps no peak of it, so a thread samples it.
struct AnonymousPeak(Arc<AtomicU32>);

impl AnonymousPeak {
    #[expect(clippy::disallowed_methods, reason = "the interval between samples")]
    fn watch(serving: &Serving) -> Self {
        let path = format!("/proc/{}/status", serving.id());
        let sample = move || {
            let status = std::fs::read_to_string(&path).ok()?;
            let size = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
            size.trim_end_matches("kB").trim().parse().ok()
        };

        let peak = Arc::new(AtomicU32::new(0));
        let shared = Arc::clone(&peak);
        std::thread::spawn(move || {
            while let Some(size) = sample() {
                shared.fetch_max(size, Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Self(peak)
    }

    fn mib(&self) -> f64 {
        f64::from(self.0.load(Ordering::Relaxed)) / 1_024.0
    }

    /// The peak in MiB, once it has grown by less than 1% in ten seconds.
    async fn settled(&self) -> f64 {
        loop {
            let before = self.mib();
            pass(Duration::from_secs(10)).await;
            if self.mib() < before * 1.01 {
                return self.mib();
            }
        }
    }
}

/// The peak MiB while the relay sends 600 events of 1 MB to a topic of 300 partitions.
async fn relay_peak_mib() -> f64 {
    let app = TestApp::new().await;
    app.kafka().grow(300).await;
    app.prepare();
    let append = "SELECT count(countersign.append('shop.order.placed', 'order-' || n,
                      json_build_object('customer', repeat('x', 1000000), 'total', '1', 'lines', '[]'::json)::text))::text
                    FROM generate_series(1, 600) AS n";
    query_column(&app, append).await;

    let serving = app.serve();
    let peak = AnonymousPeak::watch(&serving);
    await_row_count(&app, "outbox_waiting", 0).await;
    await_row_count(&app, "outbox_parked", 0).await;
    peak.mib()
}

/// Starts `serve` on a backlog in a topic of 12 partitions, with one healthy subscription and
/// `dead` others whose receivers are down. Returns the healthy receiver's rate.
async fn drain(report: &mut Report, name: &str, dead: usize, backlog: &Backlog) -> f64 {
    let (receiver, mut addresses) = (Receiver::start(Duration::ZERO), dead_receivers(dead));
    addresses.push(receiver.address);
    let app = app(PARTITIONS, &addresses, DEFAULT_SETTINGS, DEFAULT_SETTINGS).await;
    backlog.write(&app);
    let serving = app.serve();
    let peak = AnonymousPeak::watch(&serving);

    // The subscriptions are named `s0`, `s1` and so on, and the healthy one is the last.
    // Timing from the first request would leave out the records that are decoded ahead of it.
    serving.logged(&format!("subscription=\"s{dead}\"}}: partitions assigned")).await;
    let start = std::time::Instant::now();
    receiver.accepts(backlog.partitions.len() * backlog.records).await;
    receiver.assert_each_once_in_order();

    let requests = receiver.requests();
    let rate = requests.len() as f64 / (requests[requests.len() - 1].at - start).as_secs_f64();
    report.value(name, rate, "events/s");
    report.value(&format!("{name}_memory"), peak.mib(), "MiB");
    rate
}

/// The cost of an idle `serve`.
struct IdleCost {
    transactions_per_second: f64,
    threads: f64,
    files: f64,
}

/// The idle cost for several numbers of subscriptions and partitions.
async fn idle(report: &mut Report) {
    let measure = async |(app, serving): &(TestApp, Serving)| {
        let [transactions, _] = database_load(app, IDLE_TIME).await;
        let count = |folder| {
            std::fs::read_dir(format!("/proc/{}/{folder}", serving.id())).unwrap().count() as f64
        };
        IdleCost {
            transactions_per_second: transactions,
            threads: count("task"),
            files: count("fd"),
        }
    };

    // They start one at a time, because 71 subscriptions that start together overload a small
    // machine.
    let running =
        [serve(1, 12).await, serve(20, 12).await, serve(20, 60).await, serve(30, 12).await];

    // The apps outlive the measurements, because dropping a database blocks this task until the
    // others' logins have ended.
    let [one, twenty, twenty_wide, thirty] = running.each_ref().map(measure);
    let (one, twenty, twenty_wide, thirty) = tokio::join!(one, twenty, twenty_wide, thirty);
    for (name, cost) in [
        ("idle_1_subscription", one),
        ("idle_20_subscriptions_12_partitions", twenty),
        ("idle_20_subscriptions_60_partitions", twenty_wide),
    ] {
        report.value(name, cost.transactions_per_second, "transactions/s");
    }
    report.value("idle_30_subscriptions_threads", thirty.threads, "");
    report.value("idle_30_subscriptions_files", thirty.files, "");
}

/// Returns once the records wait behind one held record in each of four partitions. A record that
/// cannot be applied is *held* in `inbox_hold`, together with the later records of its key.
async fn blocked(records: usize) -> (TestApp, Serving) {
    let app = app(4, &dead_receivers(1), DEFAULT_SETTINGS, "record-bytes = 8192").await;
    let blocked = Backlog { keys: 1, bytes: 100, ..Backlog::new("key", 0..4, records / 4) };
    // Each partition's first record exceeds `record-bytes`, so it is held and blocks its key.
    Backlog { records: 1, bytes: 10_000, ..blocked.clone() }.write(&app);
    blocked.write(&app);
    let serving = app.serve();
    await_row_count(&app, "inbox_hold", records + 4).await;
    query_column(&app, "VACUUM ANALYZE").await;
    (app, serving)
}
