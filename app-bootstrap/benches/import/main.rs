//! Measures two imports of existing rows: an outbox table that another publisher polls, through
//! `adopt apply`, and *layout 1*, the tables of Countersign's first prototype, through `migrate`.
//! Each runs at two sizes, to show that memory does not grow with the table. `--rows N` sets the
//! larger size.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot continue ends here")]

use app::{PARTITIONS, TestApp, environment, within};
use report::Report;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::process::Stdio;
use std::time::{Duration, Instant};
use testkit::report;
use testkit::service::app;

/// Where the rows come from.
#[derive(Clone, Copy)]
enum Source {
    PolledTable,
    Layout1,
}

/// The cost of one import. Memory is in MiB.
#[derive(Default)]
struct Cost {
    seconds: f64,
    command_memory: f64,
    /// The most private memory of any of the database's backends; zero unless the server runs on
    /// this machine.
    backend_memory: f64,
    slowest_insert: Duration,
}

#[tokio::main]
async fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let given = arguments.iter().skip_while(|one| *one != "--rows").nth(1);
    let largest: u32 = match given {
        Some(rows) => rows.parse().expect("--rows takes a number"),
        None if arguments.iter().any(|one| one == "--quick") => 2_000,
        None => 1_000_000,
    };

    let mut report = Report::default();
    for (source, kind) in [("polled", Source::PolledTable), ("layout1", Source::Layout1)] {
        let mut memory = Vec::new();
        for rows in [largest / 10, largest] {
            let app = TestApp::ready().await;
            let cost = match kind {
                Source::PolledTable => import_polled_table(&app, rows).await,
                Source::Layout1 => import_layout1(&app, rows).await,
            };

            let mut value =
                |name, value, unit| report.value(&format!("{source}_{rows}_{name}"), value, unit);
            value("rate", f64::from(rows) / cost.seconds, "rows/s");
            value("duration", cost.seconds, "s");
            value("peak_rss", cost.command_memory, "MiB");
            if cost.backend_memory > 0.0 {
                value("backend_private_memory", cost.backend_memory, "MiB");
            }
            if !cost.slowest_insert.is_zero() {
                value("slowest_insert", cost.slowest_insert.as_secs_f64() * 1e3, "ms");
            }

            memory.push(cost.command_memory);

            // The test app's database has the same name as its topic.
            let server = environment("COUNTERSIGN_TEST_POSTGRES_URL");
            let mut server = PgConnection::connect(&server).await.unwrap();
            execute(&mut server, &format!("DROP DATABASE {} WITH (FORCE)", app.topic)).await;
        }
        report.ratio(&format!("{source}_peak_rss_at_ten_times_the_rows"), memory[1] / memory[0]);
    }
    report.write("import");
}

/// Rows of 300 bytes for 10,000 keys: the newest tenth pending, the rest published.
/// An application keeps inserting.
async fn import_polled_table(app: &TestApp, rows: u32) -> Cost {
    let (mut database, topic) = (app.connect().await, format!("{}.polled", app.topic));
    app.create_topic(&topic, PARTITIONS).await;
    let table = include_str!("../../tests/it/poller/table.sql").replace("TOPIC", &topic);
    let fill = format!(
        "{table} INSERT INTO outbox (aggregate, body, state) SELECT 'order-' || n % 10000, rpad(n::text, 300, 'x'), \
         CASE WHEN n <= {rows} * 0.9 THEN 'SENT' ELSE 'NEW' END FROM generate_series(1, {rows}) n; ANALYZE"
    );
    execute(&mut database, &fill).await;

    // Only `adopt apply` copies the rows, so these preparations are not timed.
    app.run(&words("adopt plan outbox --view outbox_records --quiet-seconds 0"));
    app.run(&["contracts", "publish"]);

    let relay = app.serve();
    let apply = "adopt apply outbox --reference BENCH --reason benchmark --approval BENCH";
    let insert = "INSERT INTO outbox (aggregate, body) VALUES ('live', 'new')";
    let cost = measure(app, apply, Some(insert), rows).await;
    relay.stop().await;
    cost
}

/// Creates and fills the prototype's tables, and times the `migrate` that imports them.
async fn import_layout1(app: &TestApp, rows: u32) -> Cost {
    let mut database = app.connect().await;
    let migrations = include_str!("../../tests/compat/layout1/13cdc63/postgres/migrations.sql");
    execute(&mut database, "CREATE TABLE countersign_migration ()").await;
    execute(&mut database, migrations).await;
    let fill = include_str!("layout1.sql").replace("ROWS", &rows.to_string());
    execute(&mut database, &fill).await;
    measure(app, "migrate", None, rows).await
}

/// Runs a command to its end, and asserts that it has imported at least `rows` events.
/// Every 50 ms it samples memory and, if there is one, times an application's insert.
async fn measure(app: &TestApp, arguments: &str, insert: Option<&str>, rows: u32) -> Cost {
    let (mut database, mut cost) = (app.connect().await, Cost::default());
    let started = Instant::now();

    let mut command = app.command(&words(arguments));
    let mut child = command.stdout(Stdio::null()).spawn().unwrap();
    let status = within(Duration::from_hours(2), arguments, async || {
        let peak = memory(child.id().cast_signed(), "countersign", "VmHWM:");
        cost.command_memory = cost.command_memory.max(peak);
        // Autovacuum workers are left out: ANALYZE and VACUUM take memory by the server's settings,
        // whatever wrote the rows.
        let backends = "SELECT pid FROM pg_stat_activity \
                         WHERE datname = current_database() \
                         AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
        for pid in sqlx::query_scalar(backends).fetch_all(&mut database).await.unwrap() {
            cost.backend_memory = cost.backend_memory.max(memory(pid, "postgres", "RssAnon:"));
        }

        if let Some(insert) = insert {
            let before = Instant::now();
            execute(&mut database, insert).await;
            cost.slowest_insert = cost.slowest_insert.max(before.elapsed());
        }
        child.try_wait().unwrap()
    })
    .await;

    cost.seconds = started.elapsed().as_secs_f64();
    assert!(status.success(), "{arguments}: {status}");
    let imported = sqlx::query_scalar("SELECT count(*) FROM countersign.outbox_event");
    let imported: i64 = imported.fetch_one(&mut database).await.unwrap();
    assert!(imported >= i64::from(rows), "{imported} of {rows} rows");

    cost
}

/// A memory field of `/proc/PID/status` in MiB, or zero if no such program has this id.
fn memory(pid: i32, program: &str, field: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let kib = value(field).filter(|_| value("Name:") == Some(program));
    kib.map_or(0.0, |kib| kib.trim_end_matches(" kB").parse::<f64>().unwrap() / 1024.0)
}

async fn execute(connection: &mut PgConnection, sql: &str) {
    connection.execute(AssertSqlSafe(sql)).await.unwrap();
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}
