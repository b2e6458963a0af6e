//! Measures the throughput and latency of the durable command service, with a handler that inserts
//! one row. Each caller has its own session, and waits for an outcome before it sends its next
//! command. The *subjects*, the implementations that are compared, take turns on one PostgreSQL
//! server.
//!
//! DBOS Transact needs Go, and `--quick` leaves it out. No figure can fail the benchmark.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends here")]

#[expect(dead_code, reason = "the tests use more of it")]
#[path = "../../tests/it/database.rs"]
mod database;
mod subjects;

use database::SessionDatabase;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use subjects::{Servers, Subject};
use tokio::task::JoinSet;

/// The numbers of concurrent callers.
const SESSIONS: [usize; 2] = [1, 64];
/// How often each subject is measured.
const TURNS: usize = 3;

struct Turn {
    commands_per_second: f64,
    median_latency: Duration,
}

#[tokio::main]
async fn main() {
    let is_quick = std::env::args().any(|argument| argument == "--quick");
    let duration = Duration::from_millis(if is_quick { 200 } else { 4_000 });
    let database = SessionDatabase::create().await;
    let mut servers = Servers::start(&database).await;

    let mut subjects = vec![Subject::WebSocket, Subject::RustClient, Subject::TwoCommits];
    if !is_quick {
        servers.start_dbos(&database);
        subjects.push(Subject::Dbos);
    }

    println!("The host's rate limit is raised, because all callers are one principal.");
    let mut figures = Vec::new();
    for sessions in SESSIONS {
        // The first turn warms the connections up.
        for subject in &subjects {
            measure(&database, &servers, *subject, sessions, duration / 4).await;
        }

        let mut turns = Vec::from_iter(subjects.iter().map(|_| Vec::new()));
        for _ in 0..TURNS {
            for (subject, turns) in subjects.iter().zip(&mut turns) {
                turns.push(measure(&database, &servers, *subject, sessions, duration).await);
            }
        }
        for (subject, turns) in subjects.iter().zip(turns) {
            figures.push(report(*subject, sessions, turns));
        }
    }

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("sessions.json"), format!("{:#}", json!(figures))).unwrap();

    drop(servers);
    database.remove().await;
}

async fn measure(
    database: &SessionDatabase,
    servers: &Servers,
    subject: Subject,
    sessions: usize,
    duration: Duration,
) -> Turn {
    database.execute("TRUNCATE orders").await;
    let mut callers = Vec::new();
    for _ in 0..sessions {
        callers.push(servers.caller(subject).await);
    }

    let started = Instant::now();
    let mut running = JoinSet::new();
    for mut caller in callers {
        running.spawn(async move {
            let mut latencies = Vec::new();
            while started.elapsed() < duration || latencies.is_empty() {
                let sent = Instant::now();
                caller.run_command().await;
                latencies.push(sent.elapsed());
            }
            latencies
        });
    }

    let mut latencies = running.join_all().await.concat();
    let elapsed = started.elapsed();
    let commands = u32::try_from(latencies.len()).unwrap();
    assert_eq!(database.count("orders").await, i64::from(commands), "{subject:?}");

    latencies.sort();
    Turn {
        commands_per_second: f64::from(commands) / elapsed.as_secs_f64(),
        median_latency: latencies[latencies.len() / 2],
    }
}

/// Prints and returns the figures of the turn with the median rate.
fn report(subject: Subject, sessions: usize, mut turns: Vec<Turn>) -> Value {
    turns.sort_by(|a, b| a.commands_per_second.total_cmp(&b.commands_per_second));
    let [lowest, rate, highest] =
        [0, TURNS / 2, TURNS - 1].map(|index| turns[index].commands_per_second);
    let p50_ms = turns[TURNS / 2].median_latency.as_secs_f64() * 1_000.0;

    let subject = format!("{subject:?}");
    println!(
        "{sessions:>2} sessions  {subject:<10} {rate:>6.0} commands/s ({lowest:.0}–{highest:.0}), \
         p50 {p50_ms:.1} ms"
    );
    json!({ "subject": subject, "sessions": sessions, "rate": rate, "p50_ms": p50_ms })
}
