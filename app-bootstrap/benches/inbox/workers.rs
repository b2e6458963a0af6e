//! Compares a Countersign worker in Go with River, a Go job queue on PostgreSQL. Both drain a
//! backlog with one `INSERT`, the *effect*, in each transaction. At the start, the events are
//! already in Countersign's log in PostgreSQL, and the jobs in River's table.

use crate::app::TestApp;
use crate::receiver::append;
use crate::report::Report;
use sqlx::Executor as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::cpu;
use testkit::service::billing::{await_row_count, query_column};
use testkit::wait::pass;
use tokio::process::{Child, Command};

/// The number of events that each side handles at once.
pub(crate) const SLOTS: usize = 8;
const DRAIN_LIMIT: Duration = Duration::from_mins(10);
const IDLE_TIME: Duration = Duration::from_secs(20);

/// A backlog, and the circumstances in which it drains.
#[derive(Clone, Copy)]
struct Drain {
    events: usize,
    /// River has no order by key, so it gets one slot if there is one key.
    keys: usize,
    has_old_snapshot: bool,
}

#[derive(Clone, Copy)]
struct Drained {
    events_per_second: f64,
    database_micros_per_event: f64,
}

/// The Go program that runs both sides.
pub(crate) struct Program(pub(crate) PathBuf);

pub(crate) async fn measure(report: &mut Report, turns: usize) {
    let program = Program::build().await;
    let many_keys = Drain { events: 12_000, keys: 1_000, has_old_snapshot: false };

    for (name, drain) in [
        ("1000_keys", many_keys),
        ("old_snapshot", Drain { has_old_snapshot: true, ..many_keys }),
        ("one_key", Drain { events: 1_500, keys: 1, ..many_keys }),
    ] {
        let (mut worker, mut river) = (Vec::new(), Vec::new());
        for _ in 0..turns {
            worker.push(drain.with_worker(&program).await);
            river.push(drain.with_river(&program).await);
        }

        let worker = report_medians(report, &format!("worker_{name}"), &worker);
        let river = report_medians(report, &format!("river_{name}"), &river);
        report.ratio(&format!("worker_{name}_database_cpu_vs_river"), worker / river);
    }

    report.value("idle_worker_database_cpu", idle_millis_per_second(&program).await, "ms/s");
}

/// Returns the median of the database's CPU time.
fn report_medians(report: &mut Report, name: &str, turns: &[Drained]) -> f64 {
    let rates = turns.iter().map(|turn| turn.events_per_second).collect();
    report.median(name, rates, "events/s");
    let times = turns.iter().map(|turn| turn.database_micros_per_event).collect();
    report.median(&format!("{name}_database_cpu"), times, "µs/event")
}

impl Program {
    pub(crate) async fn build() -> Self {
        let binary = Path::new(env!("CARGO_TARGET_TMPDIR")).join("river");
        let mut build = Command::new("go");
        build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/inbox/river"));
        let built = build.args(["build", "-o"]).arg(&binary).status().await.unwrap();
        assert!(built.success(), "cannot build the comparison with River");
        Self(binary)
    }

    /// `number` is the count of jobs in the mode `enqueue`, and the count of slots in the others.
    pub(crate) fn start(&self, mode: &str, app: &TestApp, number: usize) -> Child {
        let mut command = Command::new(&self.0);
        command.args([mode, &app.url, &number.to_string()]).kill_on_drop(true).spawn().unwrap()
    }
}

impl Drain {
    async fn with_worker(self, program: &Program) -> Drained {
        let app = with_log().await;
        append(&app, "order", self.events, self.keys).await;
        let relay = app.serve();
        await_row_count(&app, "outbox_waiting", 0).await;
        relay.stop().await;

        subscribe(&app);
        self.time(&app, || (app.serve(), program.start("worker", &app, SLOTS))).await
    }

    async fn with_river(self, program: &Program) -> Drained {
        let app = TestApp::new().await;
        assert!(program.start("enqueue", &app, self.events).wait().await.unwrap().success());
        self.time(&app, || program.start("river", &app, SLOTS.min(self.keys))).await
    }

    /// Measures from the first effect to the last.
    async fn time<T>(self, app: &TestApp, start: impl FnOnce() -> T) -> Drained {
        let mut database = app.connect().await;
        let set_up =
            "CREATE TABLE public.effect (number bigserial PRIMARY KEY, event text); ANALYZE";
        database.execute(set_up).await.unwrap();
        let mut snapshot = app.connect().await;
        if self.has_old_snapshot {
            snapshot.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
        }

        // Returns the number of effects, the time and the database's CPU seconds. It polls at a
        // fixed interval, because a backoff would see the end late.
        let mut wait_for_effects = async |effects: usize| {
            let deadline = Instant::now() + DRAIN_LIMIT;
            loop {
                let last = sqlx::query_scalar("SELECT coalesce(max(number), 0) FROM public.effect");
                let last: i64 = last.fetch_one(&mut database).await.unwrap();
                if last >= effects as i64 {
                    return (last as f64, Instant::now(), database_seconds());
                }
                assert!(Instant::now() < deadline, "only {last} of {effects} effects are written");
                pass(Duration::from_millis(50)).await;
            }
        };
        let _running = start();
        let (first, began, cpu_before) = wait_for_effects(1).await;
        let (last, ended, cpu_after) = wait_for_effects(self.events).await;

        let applied = query_column(app, "SELECT DISTINCT event FROM public.effect").await;
        assert_eq!(applied.len(), self.events);
        Drained {
            events_per_second: (last - first) / (ended - began).as_secs_f64(),
            database_micros_per_event: (cpu_after - cpu_before) * 1e6 / (last - first),
        }
    }
}

/// Adds the subscription whose events the Go worker takes.
pub(crate) fn subscribe(app: &TestApp) {
    let subscription = "[subscriptions.bench]\ndestination = 'shop-events'\n\
                        contracts = ['shop.order.placed']\ndelivery = 'worker'\n\
                        [destinations.shop-events]";
    app.edit("[destinations.shop-events]", subscription);
}

async fn with_log() -> TestApp {
    let app = TestApp::new().await;
    app.use_log();
    app.prepare();
    app
}

/// The CPU time that a worker without events adds to the database server's.
async fn idle_millis_per_second(program: &Program) -> f64 {
    let millis_per_second = async || {
        pass(Duration::from_secs(5)).await;
        let before = database_seconds();
        pass(IDLE_TIME).await;
        (database_seconds() - before) * 1e3 / IDLE_TIME.as_secs_f64()
    };

    let app = with_log().await;
    let alone = millis_per_second().await;
    let mut worker = program.start("worker", &app, SLOTS);
    let with_worker = millis_per_second().await;
    assert_eq!(worker.try_wait().unwrap(), None, "the worker has ended");
    with_worker - alone
}

fn database_seconds() -> f64 {
    let backends = cpu::processes().filter(|process| process.name == "postgres");
    backends.map(|process| process.cpu_seconds).sum()
}
