//! Measures how long writers are blocked by a *cutover*, which hands publishing from Countersign's
//! relay (`polling`) to Debezium (`cdc`) or back, and *freezes* appends meanwhile. It runs under
//! load, and without changing Kafka ACLs: `cargo xtask bench cutover`.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot continue ends here")]

use cutover_fixture::{Appended, Load, Outbox};
use report::Report;
use std::time::{Duration, Instant};
use testkit::debezium::cutover_fixture;
use testkit::report;

const WRITERS: u32 = 4;
/// The pause between a writer's appends.
const PAUSE: Duration = Duration::from_millis(10);

/// The measurements of one direction, with an entry for each round.
struct Direction {
    to: &'static str,
    /// The freeze by the database's clock, in milliseconds.
    freezes: Vec<f64>,
    /// The longest wait of a writer, in milliseconds.
    waits: Vec<f64>,
}

#[tokio::main]
async fn main() {
    let quick = std::env::args().any(|argument| argument == "--quick");
    let rounds = if quick { 1 } else { 5 };
    let outbox = Outbox::new().await;
    let (began, mut all) = (Instant::now(), Appended::default());

    let mut directions =
        ["cdc", "polling"].map(|to| Direction { to, freezes: Vec::new(), waits: Vec::new() });
    for _ in 0..rounds {
        for Direction { to, freezes, waits } in &mut directions {
            let load = Load::start(&outbox.app, WRITERS, PAUSE).await;
            let status = outbox.cut_over(&format!("--to {to}"));
            let appended = load.finish().await;
            freezes.push(status["freezeMillis"].as_f64().unwrap());
            waits.push(appended.longest_wait.as_secs_f64() * 1e3);
            all.ids.extend(appended.ids);
        }
    }

    let mut report = Report::default();
    let rate = all.ids.len() as f64 / began.elapsed().as_secs_f64();
    report.value("appends_per_second", rate, "/s");
    outbox.assert_delivered(&all).await;

    for Direction { to, mut freezes, waits } in directions {
        freezes.sort_by(f64::total_cmp);
        report.value(&format!("to_{to}_freeze_median"), freezes[rounds / 2], "ms");
        report.value(&format!("to_{to}_freeze_max"), freezes[rounds - 1], "ms");
        let longest = waits.into_iter().fold(0.0, f64::max);
        report.value(&format!("to_{to}_writer_wait_max"), longest, "ms");
    }
    report.write("cutover");
}
