//! Webhook delivery through `countersign serve`, to a receiver that takes 200 ms, from a topic of
//! three partitions. `cargo xtask bench inbox` runs it together with the benchmark of Rust
//! handlers. `--https`, `--brokers` or `--workers` runs only the cases of that module.
//! `--workers --live` leaves out the backlogs, and `--turns N` replaces the three turns.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot continue ends here")]

mod brokers;
mod https;
mod live_workers;
mod workers;

use app::{TestApp, eventually};
use receiver::{Receiver, append};
use report::Report;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::report;
use testkit::service::{app, receiver};

/// How long the receiver takes to answer.
const RECEIVER_LATENCY: Duration = Duration::from_millis(200);

const WARM_UP_EVENTS: usize = 30;
/// The keys of the backlog whose throughput is measured.
const BACKLOG_KEYS: usize = 4_000;
/// The size of the burst of [`Arrival::AtOnce`].
const FAILING_EVENTS: usize = 500;
const FAILING_KEYS: usize = 200;

/// How the events that the receiver fails on arrive among the healthy ones.
#[derive(Clone, Copy)]
enum Arrival {
    Never,
    /// One for every two healthy events.
    Spread,
    /// In one burst, after a twentieth of the healthy events.
    AtOnce,
}

#[tokio::main]
async fn main() {
    let has = |flag: &str| std::env::args().any(|argument| argument == flag);
    let (quick, peers) = (has("--quick"), has("--peers"));
    // `--quick` only checks that the benchmark works. `--peers` also measures the job queues River
    // and pg-boss.
    let (turns, https_events) = if quick { (1, 5) } else { (3, 500) };
    let chosen = std::env::args().skip_while(|argument| argument != "--turns").nth(1);
    let turns = chosen.map_or(turns, |number| number.parse().expect("--turns needs a number"));
    let (backlog, latency_samples) = if quick { (5_000, 100) } else { (30_000, 1_500) };
    let size = brokers::Size { turns, backlog, latency_samples };
    let mut report = Report::default();

    match ["--workers", "--https", "--brokers"].into_iter().find(|part| has(part)) {
        Some("--workers") => {
            live_workers::measure(&mut report, turns).await;
            if !has("--live") {
                workers::measure(&mut report, turns).await;
            }
            return report.write("workers");
        }
        Some("--https") => https::measure(&mut report, https_events).await,
        Some(_) => brokers::measure(&mut report, &size, peers).await,
        None => {
            if peers {
                workers::measure(&mut report, turns).await;
            }
            https::measure(&mut report, https_events).await;
            // Even its smallest run takes a minute.
            if !quick {
                brokers::measure(&mut report, &size, peers).await;
            }
            slow_receiver(&mut report, quick).await;
        }
    }
    report.write("webhooks");
}

/// Measures throughput and memory, and how much failing keys delay the healthy ones.
async fn slow_receiver(report: &mut Report, quick: bool) {
    // Events to deliver per concurrent request, events in the backlog, and latency samples.
    let (rounds, backlog, samples) = if quick { (2, 512, 10) } else { (50, 30_000, 1_000) };
    let (default_concurrency, high_concurrency) = (32, 256);
    let memory_mib = throughput(report, default_concurrency, rounds, backlog).await;
    if !quick {
        throughput(report, high_concurrency, rounds, backlog).await;
        let memory_mib_at_ten_times =
            throughput(report, default_concurrency, rounds, backlog * 10).await;
        report.ratio("memory_at_ten_times_the_backlog", memory_mib_at_ten_times / memory_mib);
    }

    let unused_status = "";
    let normal = healthy_p99(samples, unused_status, Arrival::Never).await;
    report.value("p99", normal, "ms");
    if quick {
        return;
    }

    let cases = [
        ("rejected_keys", "422 Rejected", Arrival::Spread),
        ("unavailable_keys", "503 Unavailable", Arrival::Spread),
        ("rejected_keys_at_once", "422 Rejected", Arrival::AtOnce),
    ];

    for (name, status, arrival) in cases {
        let beside_failures = healthy_p99(samples, status, arrival).await;
        report.ratio(&format!("p99_beside_200_{name}"), beside_failures / normal);
    }
}

/// An application with a topic of three partitions and ten database connections, and its slow
/// receiver.
async fn app() -> (TestApp, Arc<Receiver>) {
    let app = TestApp::new().await;
    let topic = format!("{}.three", app.topic);
    app.create_topic(&topic, 3).await;
    app.edit(&app.topic, &topic);
    app.edit("[kafka]", "[postgres]\nmax-connections = 10\n[kafka]");
    app.prepare();
    (app, Receiver::start(RECEIVER_LATENCY))
}

/// Delivers the start of a backlog that is already in the topic.
/// It times `rounds` events per concurrent request, and returns the peak resident memory in MiB.
async fn throughput(report: &mut Report, concurrency: usize, rounds: usize, backlog: usize) -> f64 {
    let (app, receiver) = app().await;
    append(&app, "order", backlog, BACKLOG_KEYS).await;
    let mut database = app.connect().await;
    let mut count = async |sql: &'static str| -> i64 {
        sqlx::query_scalar(sql).fetch_one(&mut database).await.unwrap()
    };

    // Relay the whole backlog before there is a subscription, so that only delivery is timed.
    let relay = app.serve();
    eventually("the backlog is in the topic", async || {
        (count("SELECT count(*) FROM (TABLE countersign.outbox_waiting LIMIT 1) AS any_row").await
            == 0)
            .then_some(())
    })
    .await;
    relay.stop().await;

    receiver.subscribe(&app, "bench", &format!("concurrency = {concurrency}"));
    let (relay, events) = (app.serve(), concurrency * rounds);
    receiver.accepts(events).await;

    // Idle connections stay open for longer than a run, so this is the peak.
    let connections = count("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'countersign'").await;
    let memory = relay.peak_memory();
    receiver.assert_each_once_in_order();

    let requests = receiver.requests();
    let rate =
        events as f64 / (requests[events - 1].at - requests[0].at + RECEIVER_LATENCY).as_secs_f64();
    let name = format!("concurrency_{concurrency}_backlog_{backlog}");
    report.value(&name, rate, "events/s");
    // Ideally, each concurrent request delivers one event per `RECEIVER_LATENCY`.
    report.ratio(
        &format!("{name}_vs_ideal"),
        rate * RECEIVER_LATENCY.as_secs_f64() / concurrency as f64,
    );
    report.value(&format!("{name}_connections"), connections as f64, "");
    report.value(&format!("{name}_memory"), memory, "MiB");
    memory
}

/// Milliseconds from commit to response for 40 healthy events a second, beside events that always
/// get `status`.
async fn healthy_p99(samples: usize, status: &'static str, arrival: Arrival) -> f64 {
    let (app, receiver) = app().await;
    receiver.subscribe(&app, "bench", "");
    receiver.answer(
        move |aggregate, _| {
            if aggregate.starts_with("bad") { status } else { "200 OK" }
        },
    );

    let _relay = app.serve();
    append(&app, "warm", WARM_UP_EVENTS, WARM_UP_EVENTS).await;
    receiver.accepts(WARM_UP_EVENTS).await;

    let (mut database, mut committed) = (app.connect().await, HashMap::new());
    let mut tick = tokio::time::interval(Duration::from_millis(25));
    for number in 0..samples {
        tick.tick().await;
        let append_one = r#"SELECT countersign.append('shop.order.placed', $1, '{"customer": "Ada", "total": "1", "lines": []}')"#;
        match arrival {
            Arrival::AtOnce if number == samples / 20 => {
                append(&app, "bad", FAILING_EVENTS, FAILING_KEYS).await
            }
            Arrival::Spread if number % 2 == 0 => {
                let id = format!("bad-{}", number / 2 % FAILING_KEYS);
                sqlx::query(append_one).bind(id).execute(&mut database).await.unwrap();
            }
            _ => {}
        }

        let id = format!("good-{number}");
        sqlx::query(append_one).bind(&id).execute(&mut database).await.unwrap();
        committed.insert(id, Instant::now());
    }

    receiver.accepts(WARM_UP_EVENTS + samples).await;
    let requests = receiver.requests();
    let mut took: Vec<_> = requests
        .iter()
        .filter_map(|request| {
            Some(request.at - *committed.get(&request.aggregate)? + RECEIVER_LATENCY)
        })
        .collect();
    took.sort();
    took[took.len() * 99 / 100].as_secs_f64() * 1_000.0
}
