//! Measures how fast `countersign serve` drains a backlog from the outbox into Kafka. An event is
//! *recorded* once the relay has stored Kafka's acknowledgement in the database.

use crate::report::Report;
use crate::setup::{BenchOutbox, Load, POLL_INTERVAL, Topology, resident_mib, settle, until};
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) struct Drained {
    /// Events per second.
    pub(crate) rate: f64,
    pub(crate) resident_mib: f64,
}

/// Times the drain of `load`, which must be in the outbox already, from the first record in the
/// topic to the last event recorded.
pub(crate) async fn measure(bench: &BenchOutbox, load: Load) -> Drained {
    let mut connection = bench.database.connect().await;
    // Flush earlier writes to disk, so that they do not slow the measurement.
    settle();
    let mut relay = bench.command(&["serve"]).spawn().expect("started");
    until("a first record", Duration::from_millis(1), async || bench.topic.records() > 0).await;
    // The records that arrived before the clock starts do not count.
    let (began, early) = (Instant::now(), bench.topic.records());

    // Polls the broker first, because polling for pending rows would load the database. Each poll
    // costs the broker a request per partition, so both the relay and Debezium are polled
    // infrequently.
    let all = u64::from(load.events);
    until("every record", POLL_INTERVAL, async || bench.topic.records() >= all).await;
    until("every event recorded", Duration::from_millis(5), async || {
        !bench.waiting(&mut connection).await
    })
    .await;

    let took = began.elapsed();
    let resident_mib = resident_mib(relay.id());
    let pid = Pid::from_child(&relay);
    kill_process(pid, Signal::TERM).expect("a running process");
    assert!(relay.wait().expect("waited").success(), "the relay exits cleanly");

    let records = bench.topic.records();
    assert!(records >= u64::from(load.events), "{records} records");
    Drained { rate: (f64::from(load.events) - early as f64) / took.as_secs_f64(), resident_mib }
}

/// Compares a build with its baseline in five turns. `binaries` has the build first.
pub(crate) async fn compare(
    binaries: [&Path; 2],
    topology: Topology,
    events: u32,
    report: &mut Report,
) {
    let load = Load { events, aggregates: 4_000 };
    let mut rates = [Vec::new(), Vec::new()];
    for turn in 0..5 {
        // The binaries take turns at going first.
        for index in [turn % 2, 1 - turn % 2] {
            let bench = BenchOutbox::with_binary(binaries[index], topology).await;
            bench.fill(load).await;
            rates[index].push(measure(&bench, load).await.rate);
            bench.remove().await;
        }
    }

    let [build, baseline] = rates;
    let build = report.median("drain", build, "events/s");
    let baseline = report.median("baseline_drain", baseline, "events/s");
    report.ratio("drain_vs_baseline", build / baseline);
}
