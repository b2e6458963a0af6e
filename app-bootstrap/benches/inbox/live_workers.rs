//! Compares a Countersign worker in Go with River under live loads: the time from a commit to the
//! handler's first statement, the CPU time of the database, `serve` and the Go programs, and the
//! number of statements.
//!
//! `--baseline FOLDER` adds another build, whose binary `countersign` and Go program `river` are in
//! that folder.

use crate::app::{TestApp, environment};
use crate::report::Report;
use crate::workers::{Program, SLOTS, subscribe};
use sqlx::{Executor as _, PgConnection};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;
use testkit::cpu;
use testkit::server::Server;
use testkit::service::billing::query_column;
use testkit::wait::eventually;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    interval_millis: usize,
    /// The events before those that are measured.
    warm_up: usize,
    events: usize,
}

const LOADS: [Load; 3] = [
    Load { name: "single", interval_millis: 3_000, warm_up: 2, events: 7 },
    Load { name: "20_per_s", interval_millis: 50, warm_up: 80, events: 200 },
    Load { name: "200_per_s", interval_millis: 5, warm_up: 800, events: 2_000 },
];

struct Subject {
    name: &'static str,
    /// The Go program's mode.
    mode: &'static str,
    program: Program,
    binary: Option<PathBuf>,
}

/// The figures of one turn, in the order of [`FIGURES`].
type Turn = [f64; 4];

const FIGURES: [(&str, &str); 4] =
    [("p50", "ms"), ("p99", "ms"), ("cpu", "cores"), ("statements", "/s")];

/// Counters at one moment.
struct Usage {
    at: Instant,
    cpu_seconds: f64,
    statements: f64,
}

pub(crate) async fn measure(report: &mut Report, turns: usize) {
    let Program(program) = Program::build().await;
    let subject =
        |name, mode| Subject { name, mode, program: Program(program.clone()), binary: None };
    let mut subjects = vec![
        subject("worker", "worker"),
        subject("river_tuned", "river"),
        subject("river", "river-defaults"),
    ];

    let baseline = std::env::args().skip_while(|argument| argument != "--baseline").nth(1);
    subjects.extend(baseline.map(PathBuf::from).map(|folder| Subject {
        program: Program(folder.join("river")),
        binary: Some(folder.join("countersign")),
        ..subject("baseline", "worker")
    }));

    let mut server =
        Server::start("postgres", &["-c", "shared_preload_libraries=pg_stat_statements"]);
    let server_url = server.url().await;
    for load in LOADS {
        let mut results = vec![Vec::new(); subjects.len()];
        for _ in 0..turns {
            for (subject, results) in subjects.iter().zip(&mut results) {
                results.push(subject.run(&server_url, &program, load).await);
            }
        }

        let medians = subjects.iter().zip(&results).map(|(subject, turns)| {
            report_medians(report, &format!("{}_{}", load.name, subject.name), turns)
        });
        let medians = Vec::from_iter(medians);
        for (other, figures) in subjects.iter().zip(&medians).skip(1) {
            let name = |figure| format!("{}_{figure}_vs_{}", load.name, other.name);
            report.ratio(&name("p50"), medians[0][0] / figures[0]);
            report.ratio(&name("cpu"), medians[0][2] / figures[2]);
        }
    }
}

fn report_medians(report: &mut Report, name: &str, turns: &[Turn]) -> Turn {
    std::array::from_fn(|index| {
        let (figure, unit) = FIGURES[index];
        report.median(
            &format!("{name}_{figure}"),
            turns.iter().map(|turn| turn[index]).collect(),
            unit,
        )
    })
}

impl Subject {
    async fn run(&self, server: &str, producer: &Path, load: Load) -> Turn {
        let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let mut app = TestApp::on(server.to_owned(), brokers).await;
        app.binary.clone_from(&self.binary);
        let mut database = app.connect().await;
        let set_up = "CREATE EXTENSION pg_stat_statements; \
                      CREATE TABLE public.effect (event text, at timestamptz DEFAULT clock_timestamp())";
        database.execute(set_up).await.unwrap();

        let serving = if self.mode == "worker" {
            app.use_log();
            app.prepare();
            subscribe(&app);
            Some(app.serve())
        } else {
            assert!(self.program.start("enqueue", &app, 0).wait().await.unwrap().success());
            None
        };
        let _worker = self.program.start(self.mode, &app, SLOTS);

        // The producer prints each event's id and the Unix time of its commit, in microseconds.
        let mut producer = Command::new(producer)
            .args([&format!("produce-{}", self.mode), &app.url, &load.interval_millis.to_string()])
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(producer.stdout.take().unwrap()).lines();
        let mut commits = async |count: usize| {
            let mut commits = Vec::new();
            while commits.len() < count {
                commits.push(id_and_time(
                    &lines.next_line().await.unwrap().expect("the producer runs"),
                ));
            }
            commits
        };

        commits(load.warm_up).await;
        let before = Usage::read(&mut database).await;
        let commits = commits(load.events).await;
        let after = Usage::read(&mut database).await;
        producer.kill().await.unwrap();

        let millis = latencies(&app, &commits).await;
        drop(serving);
        let seconds = (after.at - before.at).as_secs_f64();
        [
            millis[millis.len() / 2],
            millis[millis.len() * 99 / 100],
            (after.cpu_seconds - before.cpu_seconds) / seconds,
            (after.statements - before.statements) / seconds,
        ]
    }
}

/// Waits for the effect of each commit, and returns their delays in milliseconds, sorted.
async fn latencies(app: &TestApp, commits: &[(String, i64)]) -> Vec<f64> {
    let effects =
        "SELECT event || ' ' || (extract(epoch FROM at) * 1000000)::bigint FROM public.effect";
    let mut millis: Vec<f64> = eventually("every event is handled", async || {
        let effects = query_column(app, effects).await;
        let handled: HashMap<_, _> = effects.iter().map(|line| id_and_time(line)).collect();
        commits.iter().map(|(id, at)| Some((handled.get(id)? - at) as f64 / 1e3)).collect()
    })
    .await;
    millis.sort_by(f64::total_cmp);
    millis
}

fn id_and_time(line: &str) -> (String, i64) {
    let (id, micros) = line.split_once(' ').unwrap();
    (id.to_owned(), micros.parse().unwrap())
}

impl Usage {
    async fn read(database: &mut PgConnection) -> Self {
        let count = sqlx::query_scalar("SELECT sum(calls)::float8 FROM pg_stat_statements(false)");
        let statements = count.fetch_one(database).await.unwrap();

        let is_measured = |name: &str| matches!(name, "postgres" | "countersign" | "river");
        let processes = cpu::processes().filter(|process| is_measured(&process.name));
        let cpu_seconds = processes.map(|process| process.cpu_seconds).sum();
        Self { at: Instant::now(), cpu_seconds, statements }
    }
}
