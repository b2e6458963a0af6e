//! Append cost and drain rate on real PostgreSQL and Kafka. The same run measures a bare producer
//! and, if a Connect worker is given, Debezium with its outbox router.
//!
//! Invariant: the relay runs as it does for users, as the `countersign` binary with a short
//! profile. Each ratio is reported with its baseline, and no figure fails the run.
//! `cargo xtask bench outbox` starts the services.
#![forbid(unsafe_code)]

mod append;
mod debezium;
mod drain;
mod formats;
mod latency;
mod live;
mod network;
mod producer;
mod scheduled;
mod setup;

use debezium::Worker;
use live::Length;
use report::Report;
use setup::{BenchOutbox, Load, Topology};
use sqlx::Executor as _;
use std::path::Path;
use std::time::Duration;
use testkit::report;

/// Delivered events already in the table during the large drain.
const DELIVERED_EVENTS: u32 = 10_000_000;
/// The fewest stored events in the part `--large`. Retention never takes it below five million.
const LARGE_OUTBOX_EVENTS: u32 = 5_100_000;

/// The writers of the append measurements that do not vary their number.
const CONCURRENT_WRITERS: usize = 16;

/// The sizes and parts that the command line selects.
struct Options {
    /// A backlog is drained once for each of these numbers of aggregates.
    aggregates: Vec<u32>,
    /// Appends are measured once for each of these numbers of concurrent writers.
    writers: Vec<usize>,
    /// The events of a backlog.
    events: u32,
    /// Delivered events in the table during the large drain. 0 skips the adverse conditions.
    recorded: u32,
    /// Events whose latency is measured, one at a time.
    latency_samples: u32,
    /// How long the writers run one variant of the append benchmark before the next has its turn.
    turn: Duration,
    /// The Kafka Connect worker that runs Debezium.
    worker: Option<Worker>,
    /// Measure only the cost of running without `TRUNCATE`.
    truncation: bool,
    /// Measure only this part: `--formats`, `--scheduled`, `--large` or `--appends`.
    part: Option<String>,
    /// Measure only live load.
    live: bool,
    /// Measure only these cases of live load.
    cases: Vec<String>,
    /// Measure only this live rate, with this topology and this many relay processes.
    rate: Option<u32>,
    topology: Topology,
    relays: u32,
    /// Delivered events that are in the table before that rate is measured.
    stored: u32,
    length: Length,
    /// Compare the live load, or only the drain, with the binary at this absolute path.
    baseline: Option<String>,
}

impl Options {
    fn from_arguments() -> Self {
        let mut options = Self {
            aggregates: vec![1, 100, 4_000, 100_000],
            writers: vec![1, 16, 64],
            events: 400_000,
            recorded: DELIVERED_EVENTS,
            latency_samples: 400,
            turn: Duration::from_millis(500),
            worker: None,
            truncation: false,
            part: None,
            live: false,
            cases: Vec::new(),
            rate: None,
            topology: Topology::LOCAL,
            relays: 1,
            stored: 0,
            length: Length::Turns(5),
            baseline: None,
        };
        let mut arguments = std::env::args().skip(1);
        let (mut address, mut pid) = (None, None);

        while let Some(argument) = arguments.next() {
            let mut number = || -> u32 {
                let value = arguments.next().and_then(|value| value.parse().ok());
                value.unwrap_or_else(|| panic!("{argument} needs a number"))
            };

            match argument.as_str() {
                "--formats" | "--scheduled" | "--large" | "--appends" => {
                    options.part = Some(argument)
                }
                "--baseline" => {
                    let path = arguments.next().filter(|path| path.starts_with('/'));
                    options.baseline =
                        Some(path.expect("--baseline needs the absolute path of a binary"));
                }
                "--live" => options.live = true,
                "--case" => options.cases.push(arguments.next().expect("--case needs a name")),
                "--rate" => options.rate = Some(number()),
                "--partitions" => options.topology.partitions = number().cast_signed(),
                "--round-trip" => {
                    options.topology.round_trip = Duration::from_millis(number().into())
                }
                "--short" => options.length = Length::Short,
                "--turns" => options.length = Length::Turns(number()),
                "--relays" => options.relays = number(),
                "--stored" => options.stored = number(),
                "--quick" => {
                    options.length = Length::Quick;
                    options.aggregates = vec![4_000];
                    options.writers = vec![16];
                    (options.events, options.recorded, options.latency_samples) =
                        (2_000, 2_000, 20);
                    options.turn = Duration::from_millis(30);
                }
                "--events" => options.events = number(),
                // Measures only the drains, over this many aggregates.
                "--scopes" => {
                    options.aggregates = vec![number()];
                    options.writers.clear();
                    options.recorded = 0;
                }
                "--truncation" => {
                    options.aggregates.clear();
                    options.writers.clear();
                    options.truncation = true;
                }
                "--recorded" => options.recorded = number(),
                "--connect" => address = arguments.next(),
                "--connect-pid" => pid = Some(number()),
                // Cargo adds this argument.
                "--bench" => {}
                other => panic!("{other} is not known"),
            }
        }

        options.worker = address.zip(pid).map(|(address, pid)| Worker { address, pid });
        options
    }
}

#[tokio::main]
async fn main() {
    let options = Options::from_arguments();
    let mut report = Report::default();
    setup::describe(&mut report).await;
    match options.part.as_deref() {
        Some("--formats") => return formats::measure(options.events, &mut report).await,
        Some("--scheduled") => return scheduled::measure(&mut report).await,
        Some("--large") => {
            let (stored, second) = match options.length {
                Length::Quick => (options.recorded, Duration::from_millis(10)),
                _ => (LARGE_OUTBOX_EVENTS.max(options.stored), Duration::from_secs(1)),
            };
            live::large::measure(stored, second, &mut report).await;
            return report.write("large");
        }
        // `--appends`
        Some(_) => return appends(&options, CONCURRENT_WRITERS, &mut report).await,
        None => {}
    }

    let baseline = options.baseline.as_deref().map(Path::new);
    if let Some(baseline) = baseline.filter(|_| !options.live) {
        let binaries = [&testkit::binary(), baseline];
        return drain::compare(binaries, options.topology, options.events, &mut report).await;
    }

    if let Some(rate) = options.rate {
        let (topology, relays) = (options.topology, options.relays as usize);
        let stored = options.stored;
        return live::measure_rate(rate, topology, relays, stored, &mut report).await;
    }

    if options.live || options.length == Length::Quick {
        live::measure(
            options.length,
            &options.cases,
            options.worker.as_ref(),
            baseline,
            &mut report,
        )
        .await;
    }
    if options.live {
        return report.write("live");
    }

    for writers in &options.writers {
        appends(&options, *writers, &mut report).await;
    }

    let mut memory = Vec::new();
    for aggregates in &options.aggregates {
        memory.extend(drains(&options, *aggregates, &mut report).await);
    }

    if let Some(worst) = memory.into_iter().reduce(f64::max) {
        report.ratio("memory_vs_debezium", worst);
    }
    if options.recorded > 0 {
        adverse_conditions(&options, &mut report).await;
    }
    report.write("outbox");
}

/// A business transaction with our event, with a hand-written one, and with none.
async fn appends(options: &Options, writers: usize, report: &mut Report) {
    let bench = BenchOutbox::create().await;
    let rates = append::measure(&bench, writers, options.turn).await;
    bench.remove().await;

    for (name, value, unit) in [
        ("multixacts", rates.multixacts.into(), ""),
        ("business", rates.none, "transactions/s"),
        ("business_plain_outbox", rates.plain, "transactions/s"),
        ("business_append", rates.ours, "transactions/s"),
        ("append_vs_plain_outbox", rates.plain / rates.ours, "x"),
        ("append_vs_no_event", rates.none / rates.ours, "x"),
    ] {
        report.value(&format!("{name}_{writers}"), value, unit);
    }
}

/// Drains the same events with the relay, the bare producer and Debezium. Returns the relay's
/// memory relative to Debezium's.
async fn drains(options: &Options, aggregates: u32, report: &mut Report) -> Option<f64> {
    let load = Load { events: options.events, aggregates };
    let bench = BenchOutbox::create().await;
    bench.fill(load).await;

    // The bare producer runs twice, because its first run warms the broker up.
    let bare = producer::rate(&bench).await.max(producer::rate(&bench).await);
    let copy = producer::copy_rate(&bench).await;
    let drained = drain::measure(&bench, load).await;
    bench.remove().await;

    let name = format!("drain_{aggregates}");
    report.value(&name, drained.rate, "events/s");
    report.value(&format!("{name}_memory"), drained.resident_mib, "MiB");
    report.value(&format!("bare_producer_{aggregates}"), bare, "records/s");
    report.ratio(&format!("drain_vs_bare_producer_{aggregates}"), drained.rate / bare);
    report.value(&format!("bare_copy_{aggregates}"), copy, "records/s");
    report.ratio(&format!("drain_vs_bare_copy_{aggregates}"), drained.rate / copy);

    let peer = debezium::measure(options.worker.as_ref()?, load).await;
    let name = format!("debezium_{aggregates}");
    report.value(&name, peer.rate, "events/s");
    report.value(&format!("{name}_memory"), peer.resident_mib, "MiB");
    report.ratio(&format!("drain_vs_{name}"), drained.rate / peer.rate);
    Some(drained.resident_mib / peer.resident_mib)
}

/// Measures drain, latency and appends: undisturbed, and with an old snapshot, an open writer or
/// large tables. Each measurement sees the dead rows of the earlier ones. The worst open writer is
/// older than the backlog, because the `outbox_waiting` partition whose truncation it prevents has
/// filled up while no relay ran.
async fn adverse_conditions(options: &Options, report: &mut Report) {
    const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM pg_class";
    const WRITER: &str =
        "BEGIN; SELECT countersign.append('bench.order.placed', 'another', '{}', 1)";
    let load = Load { events: options.events, aggregates: 4_000 };

    // Each row has the suffix of its figures' names, the delivered events in the table, and the SQL
    // that opens a transaction before or after the backlog is appended. The first row is the
    // undisturbed one, with which the others are compared.
    let mut plain = None;
    for (suffix, recorded, before_backlog, after_backlog) in [
        ("", 0, "", ""),
        ("_old_snapshot", 0, SNAPSHOT, ""),
        ("_no_truncate", 0, "", ""),
        ("_no_truncate_old_snapshot", 0, SNAPSHOT, ""),
        ("_open_writer", 0, "", WRITER),
        ("_older_writer", 0, WRITER, ""),
        ("_recorded", options.recorded, "", ""),
    ] {
        if options.truncation && (recorded > 0 || [before_backlog, after_backlog].contains(&WRITER))
        {
            continue;
        }

        let bench = BenchOutbox::create().await;
        // The default cadence would hide the cost of a poll in the latency.
        bench.configure("[relay]\npoll-interval = \"4ms\"\n");
        if suffix.starts_with("_no_truncate") {
            bench.configure("[postgres]\ntruncate = \"never\"\n");
        }

        bench.add_recorded(recorded).await;
        let mut open_transaction = bench.database.connect().await;
        open_transaction.execute(before_backlog).await.expect("held");
        bench.fill(load).await;
        open_transaction.execute(after_backlog).await.expect("held");

        let drained = drain::measure(&bench, load).await;
        let [p50, p99] = latency::measure(&bench, options.latency_samples).await;
        let rates = append::measure(&bench, CONCURRENT_WRITERS, options.turn).await;
        drop(open_transaction);
        bench.remove().await;

        let figures = [
            ("drain", drained.rate, "events/s"),
            ("memory", drained.resident_mib, "MiB"),
            ("latency_p50", p50, "ms"),
            ("latency_p99", p99, "ms"),
            ("append", rates.plain / rates.ours, "x"),
        ];
        let plain = *plain.get_or_insert(figures);

        for ((name, value, unit), (_, plain, _)) in figures.into_iter().zip(plain) {
            report.value(&format!("{name}{suffix}"), value, unit);
            if !suffix.is_empty() {
                report.ratio(&format!("{name}{suffix}_vs_plain"), value / plain);
            }
        }
    }
}
