//! A long relay run with secret reloads, leader changes and retention.
//!
//! Invariant checked: memory, open files, connections and database size do not grow between the
//! early and the late part of the run. The delivery history (`outbox_window`) is not counted.

use crate::app::{TestApp, leaders, seen_by, within};
use crate::evidence::query_number;
use crate::server::Server;
use crate::writers::{Writers, prepare};
use crate::{Random, RunSettings, pass};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(10);
const SIZE_CHECK_AFTER: Duration = Duration::from_mins(10);
/// Starting a broker keeps a processor busy, so even a long run restarts only about this many.
const MAX_RESTARTS: u64 = 60;
const MIN_SECONDS_BETWEEN_RESTARTS: u64 = 20;
// The growth that counts as noise. Memory and database size may also grow by a quarter.
const MEMORY_SLACK_KIB: i64 = 8_192;
const FILES_SLACK: i64 = 8;
const CONNECTIONS_SLACK: i64 = 2;
/// Gives a few hundred events a second, so that a two-hour run fits on the disk.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Retention with a period of seconds instead of days.
const RUN_RETENTION: &str = "SELECT countersign.remove_old('10 seconds', 1000000)";
const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND application_name = 'countersign'";
const DATABASE_SIZE: &str = "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class
    WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r' AND relname <> 'outbox_window'";
const PENDING_EVENTS: &str = "SELECT count(*) FROM countersign.outbox_waiting";

#[tokio::test(flavor = "multi_thread")]
async fn resource_usage_does_not_grow_over_time() {
    let run_settings = RunSettings::from_environment();
    let mut random = Random(run_settings.seed);
    let mut database = Server::start("postgres", &[]);
    let mut first = Server::start("kafka", &[]);
    let mut brokers = vec![first.url().await];
    let controller_port = (first.address().port() + 1).to_string();

    // These brokers are restarted in turn. The first is the controller and stays up.
    // The arguments are a topic to create (none), the node id and the controller's port.
    let mut others =
        [2, 3].map(|id| (id, Server::start("kafka", &["", &id.to_string(), &controller_port])));
    for (_, other) in &mut others {
        brokers.push(other.url().await);
    }

    let app = TestApp::on(database.url().await, brokers.join(",")).await;
    let admin = app.admin();
    app.prepare();
    prepare(&app).await;
    let relay = app.serve();
    let writers = Writers::start(&app, &mut random, WRITE_INTERVAL);

    let run_length = run_settings.faults;
    let seconds_between_restarts =
        (run_length.as_secs() / MAX_RESTARTS).max(MIN_SECONDS_BETWEEN_RESTARTS);
    let (begun, mut samples, mut leaders_moved) = (Instant::now(), Vec::new(), 0);

    // Even a short run needs samples to compare, and at least one leader change.
    while samples.is_empty() || leaders_moved == 0 || begun.elapsed() < run_length {
        for _ in 0..seconds_between_restarts {
            pass(Duration::from_secs(1)).await;
            query_number(&app, RUN_RETENTION).await;
            samples.push(Sample::measure(&app, relay.id()).await);
        }

        seen_by([&relay], "secrets reloaded", || relay.signal("-HUP")).await;

        // Restart the next broker, once its partitions have new leaders.
        others.rotate_left(1);
        let (id, broker) = &mut others[0];
        let count_led = |leaders: Vec<i32>| leaders.iter().filter(|leader| *leader == id).count();
        leaders_moved += count_led(leaders(&admin, &app.topic).unwrap());
        broker.stop().await;
        within(TIMEOUT, "other brokers are the leaders", async || {
            (count_led(leaders(&admin, &app.topic)?) == 0).then_some(())
        })
        .await;
        broker.start_again().await;
    }

    let writes = writers.stop().await;
    within(TIMEOUT, "the outbox is drained", async || {
        (query_number(&app, PENDING_EVENTS).await == 0).then_some(())
    })
    .await;
    assert_eq!(relay.stop().await, Some(0));

    // Compare the second quarter of the run with the last. The first is the warm-up.
    let quarter = samples.len() / 4;
    let (early, late) = (medians(&samples[quarter..quarter * 2]), medians(&samples[quarter * 3..]));
    println!(
        "{} s: {early:?} early, {late:?} late; {writes:?}; {leaders_moved} leaders moved",
        begun.elapsed().as_secs()
    );
    assert!(late.memory <= early.memory * 5 / 4 + MEMORY_SLACK_KIB);
    assert!(late.files <= early.files + FILES_SLACK);
    assert!(late.connections <= early.connections + CONNECTIONS_SLACK);

    // PostgreSQL reclaims space about once a minute, so only long runs compare the size.
    assert!(run_length < SIZE_CHECK_AFTER || late.database_size <= early.database_size * 5 / 4);
}

/// One measurement of the relay's resource usage.
#[derive(Debug, Clone, Copy)]
struct Sample {
    /// Resident, in KiB.
    memory: i64,
    files: i64,
    connections: i64,
    /// The size of the product's tables in bytes.
    database_size: i64,
}

impl Sample {
    async fn measure(app: &TestApp, pid: u32) -> Self {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        Self {
            memory: memory.trim_end_matches("kB").trim().parse().unwrap(),
            files: files.try_into().unwrap(),
            connections: query_number(app, CONNECTIONS).await,
            database_size: query_number(app, DATABASE_SIZE).await,
        }
    }
}

/// The median of each field.
fn medians(samples: &[Sample]) -> Sample {
    let median = |field: fn(&Sample) -> i64| {
        let mut all: Vec<_> = samples.iter().map(field).collect();
        all.sort_unstable();
        all[all.len() / 2]
    };
    Sample {
        memory: median(|sample| sample.memory),
        files: median(|sample| sample.files),
        connections: median(|sample| sample.connections),
        database_size: median(|sample| sample.database_size),
    }
}
