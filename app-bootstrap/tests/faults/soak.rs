//! A relay that works for as long as it is let, while secrets change, leaders move and old events go.
//!
//! Invariant checked: what it takes late in the run is what it took early on: memory, files, connections, and room
//! in the database. Only `outbox_window` grows, since it is kept: the record of who was told what.

use crate::app::{TestApp, leaders, seen_by, within};
use crate::evidence::number;
use crate::server::Server;
use crate::writers::{Writers, prepare};
use crate::{Bounds, Choices, pass};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_mins(10);
const WITH_ROOM: Duration = Duration::from_mins(10);
/// Some hundred events a second, which two hours have room for.
const BEAT: Duration = Duration::from_millis(200);
/// What a day does to retention.
const REMOVE: &str = "SELECT countersign.remove_old('10 seconds', 1000000)";
const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND application_name = 'countersign'";
const ROOM: &str = "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class
    WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r' AND relname <> 'outbox_window'";
const WAITING: &str = "SELECT count(*) FROM countersign.outbox_waiting";

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_takes_no_more_late_than_early() {
    let bounds = Bounds::of_environment();
    let mut choices = Choices(bounds.seed);
    let mut database = Server::start("postgres", &[]);
    let mut first = Server::start("kafka", &[]);
    let mut brokers = vec![first.url().await];
    let controller = (first.address().port() + 1).to_string();
    // Those that come and go; the first one tells who leads.
    let mut others = [2, 3].map(|id| {
        (
            id,
            Server::start("kafka", &["", &id.to_string(), &controller]),
        )
    });
    for (_, other) in &mut others {
        brokers.push(other.url().await);
    }
    let app = TestApp::on(database.url().await, brokers.join(",")).await;
    let admin = app.admin();
    app.prepare();
    prepare(&app).await;
    let relay = app.serve();
    let writers = Writers::start(&app, &mut choices, BEAT);

    // Starting a broker keeps a processor busy, so a long run does it some sixty times and no more.
    let between = (bounds.faults.as_secs() / 60).max(20);
    let (begun, mut samples, mut moved) = (Instant::now(), Vec::new(), 0);
    // Never so short that the parts to be compared are empty.
    while samples.is_empty() || moved == 0 || begun.elapsed() < bounds.faults {
        for _ in 0..between {
            pass(Duration::from_secs(1)).await;
            number(&app, REMOVE).await;
            samples.push(Sample::of(&app, relay.id()).await);
        }
        seen_by([&relay], "secrets reloaded", || relay.signal("-HUP")).await;
        others.rotate_left(1);
        let (id, broker) = &mut others[0];
        let led = |leaders: Vec<i32>| leaders.iter().filter(|leader| *leader == id).count();
        moved += led(leaders(&admin, &app.topic).unwrap());
        broker.stop().await;
        within(PATIENCE, "others lead", async || {
            (led(leaders(&admin, &app.topic)?) == 0).then_some(())
        })
        .await;
        broker.start_again().await;
    }
    let told = writers.stop().await;
    within(PATIENCE, "nothing waits", async || {
        (number(&app, WAITING).await == 0).then_some(())
    })
    .await;
    assert_eq!(relay.stop().await, Some(0));

    let quarter = samples.len() / 4;
    let (early, late) = (
        middle(&samples[quarter..quarter * 2]),
        middle(&samples[quarter * 3..]),
    );
    println!(
        "{} s: {early:?} early, {late:?} late; {told:?}; {moved} leaders moved",
        begun.elapsed().as_secs()
    );
    assert!(late.memory <= early.memory * 5 / 4 + 8_192);
    assert!(late.files <= early.files + 8);
    assert!(late.connections <= early.connections + 2);
    // The database gives room back about once a minute.
    assert!(bounds.faults < WITH_ROOM || late.room <= early.room * 5 / 4);
}

/// What a relay takes at one time.
#[derive(Debug, Clone, Copy)]
struct Sample {
    /// Resident, in KiB.
    memory: i64,
    files: i64,
    connections: i64,
    /// In bytes.
    room: i64,
}

impl Sample {
    async fn of(app: &TestApp, pid: u32) -> Self {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let memory = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap();
        let files = std::fs::read_dir(format!("/proc/{pid}/fd"))
            .unwrap()
            .count();
        Self {
            memory: memory.trim_end_matches("kB").trim().parse().unwrap(),
            files: files.try_into().unwrap(),
            connections: number(app, CONNECTIONS).await,
            room: number(app, ROOM).await,
        }
    }
}

/// The median of each.
fn middle(samples: &[Sample]) -> Sample {
    let median = |of: fn(&Sample) -> i64| {
        let mut all: Vec<_> = samples.iter().map(of).collect();
        all.sort_unstable();
        all[all.len() / 2]
    };
    Sample {
        memory: median(|one| one.memory),
        files: median(|one| one.files),
        connections: median(|one| one.connections),
        room: median(|one| one.room),
    }
}
