//! What Countersign and Debezium cost under live load, with default settings for Countersign.
//!
//! The systems run one after the other, each with the same writers and consumer. Every phase waits until all of its
//! events have arrived, so a lost event fails the run.

mod traffic;
mod usage;

use crate::debezium::{Pipeline, Worker};
use crate::place::{PARTITIONS, Scene, pause, resident_mib, settle, until};
use crate::report::Report;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::process::Child;
use std::time::{Duration, Instant};
use traffic::{APPEND, INSERT, Ledger, Rate, Traffic, random};
use usage::{GROUPS, Processes, Usage};

const PHASES: [(&str, Rate); 4] = [
    ("idle", Rate::Idle),
    ("100", Rate::PerSecond(100.0)),
    ("1000", Rate::PerSecond(1_000.0)),
    ("saturated", Rate::Saturated),
];

/// A phase's figures by name. A name ends with its unit.
type Figures = BTreeMap<String, f64>;

/// One system under load.
struct Subject {
    database: String,
    traffic: Traffic,
    processes: Processes,
    /// One second, or less in a quick run.
    second: Duration,
}

pub(crate) async fn measure(quick: bool, worker: Option<&Worker>, report: &mut Report) {
    let second = Duration::from_millis(if quick { 10 } else { 1_000 });
    let processes = Processes {
        relays: Vec::new(),
        connect: worker.map(|worker| worker.pid),
    };
    let ours = countersign(second, &processes, report).await;
    if let Some(worker) = worker {
        let theirs = debezium(worker, second, &processes, report).await;
        for name in [
            "saturated_delivered_per_s",
            "1000_cores",
            "100_cores",
            "idle_cores",
            "1000_wal_bytes_per_event",
            "memory_mib",
        ] {
            report.ratio(&format!("{name}_vs_debezium"), ours[name] / theirs[name]);
        }
    }
    // A quick run only checks that several relays work.
    let partitions = if quick { PARTITIONS } else { 600 };
    many_lanes(partitions, second, &processes, report).await;
}

/// Countersign alone at one rate, for a profiler.
pub(crate) async fn measure_rate(rate: u32, partitions: i32, relays: usize, report: &mut Report) {
    let scene = Scene::with_partitions(partitions).await;
    let mut subject = Subject::of(&scene, Duration::from_secs(1), &Processes::default()).await;
    let relays = subject.start_relays(&scene, relays);
    let figures = subject.phase(Rate::PerSecond(rate.into()), 15, 30).await;
    show(report, "countersign", &figures);
    stop(relays);
    subject.traffic.close();
    scene.remove().await;
}

async fn countersign(second: Duration, processes: &Processes, report: &mut Report) -> Figures {
    let scene = Scene::create().await;
    let mut subject = Subject::of(&scene, second, processes).await;
    let relays = subject.start_relays(&scene, 1);
    let mut figures = subject.all_phases().await;
    figures.insert("memory_mib".to_owned(), resident_mib(relays[0].id()));
    stop(relays);

    // Alternating turns cancel out changes in the machine's speed.
    let (mut alone, mut delivered) = (0.0, 0.0);
    for _ in 0..3 {
        alone += subject.commit_rate().await;
        let relays = subject.start_relays(&scene, 1);
        subject.traffic.settle().await;
        delivered += subject.phase(Rate::Saturated, 1, 5).await["delivered_per_s"];
        stop(relays);
    }
    figures.insert("no_relay_committed_per_s".to_owned(), alone / 3.0);
    figures.insert("saturated_vs_no_relay".to_owned(), delivered / alone);
    figures.extend(subject.retention(&scene).await);
    show(report, "countersign", &figures);
    subject.traffic.close();
    scene.remove().await;
    figures
}

async fn debezium(
    worker: &Worker,
    second: Duration,
    processes: &Processes,
    report: &mut Report,
) -> Figures {
    let pipeline = Pipeline::start(worker).await;
    let mut subject = Subject {
        database: pipeline.database.name.clone(),
        traffic: Traffic::open(&pipeline.database, &pipeline.topic, INSERT).await,
        processes: processes.clone(),
        second,
    };
    let mut figures = subject.all_phases().await;
    figures.insert("memory_mib".to_owned(), resident_mib(worker.pid));
    show(report, "debezium", &figures);
    subject.traffic.close();
    pipeline.remove().await;
    figures
}

/// The fixed rates again, for three relay processes and a topic with many partitions.
async fn many_lanes(partitions: i32, second: Duration, processes: &Processes, report: &mut Report) {
    let scene = Scene::with_partitions(partitions).await;
    let mut subject = Subject::of(&scene, second, processes).await;
    let relays = subject.start_relays(&scene, 3);
    subject.phase(Rate::PerSecond(1_000.0), 0, 5).await;
    for (name, rate) in &PHASES[..3] {
        let lead_in = if matches!(rate, Rate::Idle) { 12 } else { 2 };
        let figures = subject.phase(*rate, lead_in, 10).await;
        show(report, &format!("lanes_{partitions}_{name}"), &figures);
    }
    stop(relays);
    subject.traffic.close();
    scene.remove().await;
}

impl Subject {
    async fn of(scene: &Scene, second: Duration, processes: &Processes) -> Self {
        Self {
            database: scene.database.name.clone(),
            traffic: Traffic::open(&scene.database, &scene.topic, APPEND).await,
            processes: processes.clone(),
            second,
        }
    }

    fn start_relays(&mut self, scene: &Scene, count: usize) -> Vec<Child> {
        let start = |_| scene.command(&["serve"]).spawn().expect("a relay");
        let relays: Vec<_> = (0..count).map(start).collect();
        self.processes.relays = relays.iter().map(Child::id).collect();
        relays
    }

    async fn all_phases(&mut self) -> Figures {
        // The JVMs compile what runs per event, and then what runs per request.
        self.phase(Rate::Saturated, 0, 30).await;
        self.phase(Rate::PerSecond(1_000.0), 0, 90).await;
        settle();
        let mut all = Figures::new();
        for (phase, rate) in PHASES {
            let mut figures = match rate {
                // An idle backend may report its last transactions ten seconds late.
                Rate::Idle => self.phase(rate, 15, 45).await,
                _ => self.phase(rate, 2, 30).await,
            };
            if matches!(rate, Rate::Idle) {
                figures.extend(self.first_events().await);
            }
            all.extend(
                figures
                    .into_iter()
                    .map(|(name, value)| (format!("{phase}_{name}"), value)),
            );
        }
        all
    }

    /// Offers `rate` for `lead_in` seconds, and measures it for `seconds` more.
    async fn phase(&mut self, rate: Rate, lead_in: u32, seconds: u32) -> Figures {
        self.traffic.start(rate);
        pause(self.second * lead_in).await;
        let before = Usage::read(&self.database, &self.processes).await;
        pause(self.second * seconds).await;
        let after = Usage::read(&self.database, &self.processes).await;
        self.traffic.stop().await;
        let ledger = self.traffic.settle().await;

        let (period, elapsed) = (before.at..after.at, (after.at - before.at).as_secs_f64());
        let cores = |group| (after.groups[group] - before.groups[group]) / elapsed;
        // The Connect worker also runs during Countersign's turn, without a connector.
        let unused = match self.processes.relays.is_empty() {
            true => 0.0,
            false => cores("connect"),
        };
        let mut figures = vec![
            ("cores", (after.machine - before.machine) / elapsed - unused),
            (
                "transactions_per_s",
                (after.transactions - before.transactions) / elapsed,
            ),
        ];
        let latencies = latencies(&ledger, |committed| period.contains(committed));
        if !latencies.is_empty() {
            let delivered = ledger.arrived.values().filter(|at| period.contains(*at));
            let rank = |share: f64| latencies[((latencies.len() - 1) as f64 * share) as usize];
            figures.extend([
                ("delivered_per_s", delivered.count() as f64 / elapsed),
                (
                    "wal_bytes_per_event",
                    (after.wal_bytes - before.wal_bytes) / latencies.len() as f64,
                ),
                ("p50_ms", rank(0.5)),
                ("p99_ms", rank(0.99)),
            ]);
        }
        let groups = GROUPS.map(|group| (format!("cores_{group}"), cores(group)));
        let figures = figures
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value));
        figures.chain(groups).collect()
    }

    /// The latency of the first event after the idle phase, and the worst of ten more after shorter silences.
    async fn first_events(&mut self) -> Figures {
        let mut each = Vec::new();
        for _ in 0..=10 {
            self.traffic.write_one().await;
            each.extend(latencies(&self.traffic.settle().await, |_| true));
            pause(self.second.mul_f64(1.5 + random() / 4.0)).await;
        }
        let worst = each[1..].iter().copied().fold(0.0, f64::max);
        Figures::from([
            ("first_event_ms".to_owned(), each[0]),
            ("worst_single_event_ms".to_owned(), worst),
        ])
    }

    /// Commits per second of saturated writers. Their events stay pending.
    async fn commit_rate(&mut self) -> f64 {
        self.traffic.start(Rate::Saturated);
        pause(self.second).await;
        let (began, before) = (Instant::now(), self.traffic.started());
        pause(self.second * 5).await;
        let rate = (self.traffic.started() - before) as f64 / began.elapsed().as_secs_f64();
        self.traffic.stop().await;
        rate
    }

    /// Ages every delivered event past the retention period, and times its removal beside saturated writers.
    async fn retention(&mut self, scene: &Scene) -> Figures {
        let mut connection = scene.database.connect().await;
        let stored = "SELECT count(*)::float8, max(position), pg_total_relation_size('countersign.outbox_event')::float8, \
                             (SELECT pg_total_relation_size('countersign.outbox_window') / count(*) FROM countersign.outbox_window)::float8 \
                        FROM countersign.outbox_event";
        let stored = sqlx::query_as(stored).fetch_one(&mut connection).await;
        let (events, last, bytes, batch_row_bytes): (f64, i64, f64, f64) =
            stored.expect("the table sizes");
        let age = "UPDATE countersign.outbox_event SET created_at = created_at - interval '90 days'; \
                   UPDATE countersign.outbox_window SET written_at = written_at - interval '90 days'";
        scene.database.run(age.to_owned()).await;
        scene.database.run("VACUUM ANALYZE".to_owned()).await;
        settle();
        self.traffic.start(Rate::Saturated);
        let (began, before) = (Instant::now(), self.traffic.started());
        let relays = self.start_relays(scene, 1);
        until(
            "retention has finished",
            Duration::from_millis(100),
            async || {
                let gone =
                    "SELECT NOT EXISTS (SELECT FROM countersign.outbox_event WHERE position = $1)";
                let gone = sqlx::query_scalar(gone).bind(last);
                gone.fetch_one(&mut connection).await.expect("a lookup")
            },
        )
        .await;
        let (elapsed, appended) = (
            began.elapsed().as_secs_f64(),
            self.traffic.started() - before,
        );
        self.traffic.stop().await;
        self.traffic.settle().await;
        stop(relays);
        Figures::from([
            ("stored_bytes_per_event".to_owned(), bytes / events),
            ("stored_bytes_per_batch".to_owned(), 2.0 * batch_row_bytes),
            ("retention_removed_per_s".to_owned(), events / elapsed),
            (
                "retention_appended_per_s".to_owned(),
                appended as f64 / elapsed,
            ),
        ])
    }
}

/// Milliseconds from commit to arrival of the selected events, in ascending order.
fn latencies(ledger: &Ledger, selected: impl Fn(&Instant) -> bool) -> Vec<f64> {
    let committed = ledger.committed.iter().filter(|(_, at)| selected(at));
    let mut latencies: Vec<_> = committed
        .map(|(serial, at)| ledger.arrived[serial].saturating_duration_since(*at))
        .map(|latency| latency.as_secs_f64() * 1_000.0)
        .collect();
    latencies.sort_by(f64::total_cmp);
    latencies
}

fn stop(relays: Vec<Child>) {
    for mut relay in relays {
        kill_process(Pid::from_child(&relay), Signal::TERM).expect("a running relay");
        assert!(relay.wait().expect("an exit status").success());
    }
}

fn show(report: &mut Report, prefix: &str, figures: &Figures) {
    for (name, value) in figures {
        report.value(&format!("{prefix}_{name}"), *value, "");
    }
}
