//! Three relays and three consumers on one database and one broker, all of which fail at random
//! while services write.
//!
//! Invariant checked: every committed event reaches the topic unchanged and, ignoring duplicates,
//! in its aggregate's commit order. Consumers apply it once and in that order. No outbox event
//! fails or needs an operator.

use crate::account::find_violations;
use crate::app::{Serving, TestApp, within};
use crate::consumers::{Consumers, run_if_child};
use crate::evidence::{
    KEEP_DISCREPANCIES, assert_no_discrepancy, committed_events, query_number, query_number_with,
    topic_records,
};
use crate::server::{Server, is_stopped, resume, stop};
use crate::writers::{BUSY, Writers, prepare};
use crate::{Random, RunSettings, pass};
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _, PgConnection, Row as _};
use std::time::{Duration, Instant};

/// The test's own name, which the consumer processes run.
const TEST: &str = "chaos::every_event_is_accounted_for_whatever_fails";
/// A broker outage longer than every relay and producer timeout.
/// Only runs of at least [`SHORTEST_RUN_WITH_OUTAGE`] have one.
const OUTAGE: Duration = Duration::from_secs(75);
const SHORTEST_RUN_WITH_OUTAGE: Duration = Duration::from_mins(4);
/// The deadline for draining after the last fault, and for replacing a suspended relay.
const TIMEOUT: Duration = Duration::from_mins(10);

/// Counts the events in the relay's queue, and those that are set aside (parked) behind a failure
/// or a pause.
pub(crate) const UNSENT: &str = "SELECT (SELECT count(*) FROM countersign.outbox_waiting)
                           + (SELECT count(*) FROM countersign.outbox_parked)";
/// Counts the lanes that the relay with process id `$1` owns.
const LANES_OF: &str = "SELECT count(*) FROM countersign.outbox_lane l
                          JOIN countersign.outbox_worker w ON w.token = l.owner WHERE w.worker LIKE '%:' || $1";
/// Counts the audited operator actions. `use_profile` is `serve` recording its own settings.
const AUDIT_ROWS: &str = "SELECT count(*) FROM countersign.outbox_audit WHERE act <> 'use_profile'";
/// `outbox_delivery` has a row only for an event that has needed an operator.
pub(crate) const FAILED_EVENTS: &str = "SELECT count(*) FROM countersign.outbox_delivery";
/// Counts the events that retention has deleted. The test's table `appended` still has them.
const DELETED: &str =
    "SELECT (SELECT count(*) FROM appended) - (SELECT count(*) FROM countersign.outbox_event)";
/// Counts the events for which Kafka's acknowledgement is not stored.
const NOT_RECORDED: &str =
    "SELECT count(*) FROM countersign.outbox_status WHERE state <> 'DELIVERY_RECORDED'";

#[derive(Debug, Clone, Copy)]
enum RelayFault {
    Killed,
    /// Suspended with SIGSTOP.
    Stopped,
    /// Its database connections are terminated.
    Cut,
}

#[derive(Debug, Clone, Copy)]
enum ServerFault {
    DatabaseRestarted,
    DatabaseKilled,
    /// Suspended for a few seconds, with its connections open.
    BrokerStopped,
    BrokerKilled,
}

/// Stops retention from deleting the delivery history, which the final check needs.
const KEEP_HISTORY: &str = "
    CREATE FUNCTION stay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
    CREATE TRIGGER stay BEFORE DELETE ON countersign.outbox_window FOR EACH ROW EXECUTE FUNCTION stay()";

#[tokio::test(flavor = "multi_thread")]
async fn every_event_is_accounted_for_whatever_fails() {
    // The consumer processes are copies of this test binary, and branch off here.
    if run_if_child().await {
        return;
    }

    let run_settings = RunSettings::from_environment();
    let mut random = Random(run_settings.seed);
    let mut database = Server::start("postgres", &[]);
    let mut broker = Server::start("kafka", &[]);
    let app = TestApp::on(database.url().await, broker.url().await).await;
    app.prepare();
    prepare(&app).await;
    app.connect().await.execute(KEEP_HISTORY).await.unwrap();
    app.connect().await.execute(KEEP_DISCREPANCIES).await.unwrap();
    let audit_rows = query_number(&app, AUDIT_ROWS).await;

    // Inject all three classes of fault at once, under load.
    let mut relays = [(); 3].map(|()| app.serve());
    let mut consumers = Consumers::start(&app, TEST).await;
    let writers = Writers::start(&app, &mut random, BUSY);
    let until = Instant::now() + run_settings.faults;
    let (relay_faults, consumers_killed, server_faults) = tokio::join!(
        fail_relays(&app, &mut relays, random.branch(), until),
        consumers.fail(random.branch(), until),
        fail_servers(&app, &mut database, &mut broker, random.branch(), run_settings.faults),
    );

    let writes = writers.stop().await;
    within(TIMEOUT, "the outbox is drained", async || {
        (query_number(&app, UNSENT).await == 0).then_some(())
    })
    .await;

    for relay in relays {
        assert_eq!(relay.stop().await, Some(0));
    }

    // Compare the topic with the committed events.
    let (events, records) = (committed_events(&app).await, topic_records(&app).await);
    let violations = find_violations(&events, &records);
    println!(
        "seed {}: {} events, {} records, {} wrong; {writes:?}; {relay_faults:?}; {consumers_killed} consumers killed; {server_faults:?}",
        run_settings.seed,
        events.len(),
        records.len(),
        violations.len()
    );

    assert!(violations.is_empty(), "{:#?}", &violations[..violations.len().min(20)]);
    assert_eq!(query_number(&app, FAILED_EVENTS).await, 0, "failed events");
    assert_eq!(query_number(&app, NOT_RECORDED).await, 0, "events in another state");
    assert_eq!(query_number(&app, AUDIT_ROWS).await, audit_rows, "unexpected operator actions");

    // Retention must have deleted events. It may have deleted more than the test counted, as when
    // a fault cut off the call's result. They are among those found in the topic above.
    let deleted = query_number(&app, DELETED).await;
    assert!(
        (1..=deleted).contains(&server_faults.removed),
        "{deleted} events are gone; {server_faults:?}"
    );

    // The run must have had every kind of write.
    let kinds =
        [writes.committed, writes.rolled_back, writes.savepoint_rollbacks, writes.interrupted];
    assert!(!kinds.contains(&0), "{writes:?}");

    consumers.finish().await;
    assert_no_discrepancy(&app).await;
}

/// Counts of the relay faults that took effect.
#[derive(Debug, Default)]
struct RelayFaultCounts {
    killed: u32,
    stopped_past_the_lease: u32,
    connections_cut: i64,
}

/// Kills, suspends and disconnects random relays until the deadline. Pauses are in milliseconds.
async fn fail_relays(
    app: &TestApp,
    relays: &mut [Serving; 3],
    mut random: Random,
    until: Instant,
) -> RelayFaultCounts {
    let mut counts = RelayFaultCounts::default();
    // Each kind once, however short the run is.
    while counts.killed == 0 || Instant::now() < until {
        for fault in random.shuffled([RelayFault::Killed, RelayFault::Stopped, RelayFault::Cut]) {
            random.pause(200, 3_000).await;
            let relay = &mut relays[random.below(3)];
            match fault {
                RelayFault::Killed => {
                    relay.kill();
                    random.pause(0, 2_000).await;
                    *relay = app.serve();
                    counts.killed += 1;
                }
                RelayFault::Stopped => {
                    stop_past_the_lease(app, relay).await;
                    counts.stopped_past_the_lease += 1;
                }
                RelayFault::Cut => counts.connections_cut += cut_connections(app).await,
            }
        }
    }
    counts
}

/// Suspends a relay until others have taken over its lanes, and then resumes it.
async fn stop_past_the_lease(app: &TestApp, relay: &Serving) {
    let pid = relay.id().to_string();
    within(TIMEOUT, "the relay holds lanes", async || {
        (query_number_with(app, LANES_OF, &pid).await > 0).then_some(())
    })
    .await;

    stop(relay.id()).await;
    within(TIMEOUT, "others take over from a stopped relay", async || {
        assert!(is_stopped(relay.id()), "the process was resumed unexpectedly");
        (query_number_with(app, LANES_OF, &pid).await == 0).then_some(())
    })
    .await;
    resume(relay.id());
}

/// Terminates every connection except the old snapshot's. Returns how many belonged to relays.
async fn cut_connections(app: &TestApp) -> i64 {
    const CUT: &str = "
        WITH ended AS MATERIALIZED (
            SELECT application_name = 'countersign' AS relay, pg_terminate_backend(pid) AS ended
              FROM pg_stat_activity
             WHERE datname = current_database() AND pid <> pg_backend_pid() AND application_name <> 'old snapshot'
        )
        SELECT count(*) FROM ended WHERE relay AND ended";

    within(TIMEOUT, "relays have connections", async || {
        Some(query_number(app, CUT).await).filter(|cut| *cut > 0)
    })
    .await
}

/// Counts of the server faults that took effect.
#[derive(Debug, Default)]
struct ServerFaultCounts {
    database_restarted: u32,
    database_killed: u32,
    broker_stopped: u32,
    broker_killed: u32,
    outages_beyond_every_deadline: u32,
    /// Long-lived snapshots that were held until the database stopped or the run ended.
    old_snapshots: u32,
    /// Events that retention deleted between the faults.
    removed: i64,
}

/// Fails the database and the broker in random order for this long, and runs retention in between.
/// An old snapshot is held throughout.
async fn fail_servers(
    app: &TestApp,
    database: &mut Server,
    broker: &mut Server,
    mut random: Random,
    time: Duration,
) -> ServerFaultCounts {
    // Deletes up to 100,000 events with a retention period of five seconds.
    const RUN_RETENTION: &str = "SELECT countersign.remove_old('5 seconds', 100000)";
    const ALL: [ServerFault; 4] = [
        ServerFault::DatabaseRestarted,
        ServerFault::DatabaseKilled,
        ServerFault::BrokerStopped,
        ServerFault::BrokerKilled,
    ];

    let until = Instant::now() + time;
    let mut counts = ServerFaultCounts::default();

    let mut snapshot = OldSnapshot::hold(app).await;
    while counts.broker_killed == 0 || Instant::now() < until {
        for fault in random.shuffled(ALL) {
            random.pause(500, 6_000).await;
            counts.removed += query_number(app, RUN_RETENTION).await;

            match fault {
                ServerFault::DatabaseRestarted | ServerFault::DatabaseKilled => {
                    snapshot.assert_held(app).await;
                    counts.old_snapshots += 1;
                    if matches!(fault, ServerFault::DatabaseKilled) {
                        database.kill().await;
                        counts.database_killed += 1;
                    } else {
                        database.stop().await;
                        counts.database_restarted += 1;
                    }

                    database.start_again().await;
                    snapshot = OldSnapshot::hold(app).await;
                }
                ServerFault::BrokerStopped => {
                    let hang_millis = 1_000 + random.below(7_000);
                    broker.hang(Duration::from_millis(u64::try_from(hang_millis).unwrap())).await;
                    counts.broker_stopped += 1;
                }
                ServerFault::BrokerKilled => {
                    broker.kill().await;
                    if time >= SHORTEST_RUN_WITH_OUTAGE && counts.outages_beyond_every_deadline == 0
                    {
                        pass(OUTAGE).await;
                        assert!(
                            query_number(app, UNSENT).await > 0,
                            "no event is pending after the outage"
                        );
                        counts.outages_beyond_every_deadline += 1;
                    }

                    broker.start_again().await;
                    counts.broker_killed += 1;
                }
            }
        }
    }

    // In a short run, no event may have been old enough so far.
    // Writers and relays are still running.
    within(TIMEOUT, "retention deletes events", async || {
        counts.removed += query_number(app, RUN_RETENTION).await;
        (counts.removed > 0).then_some(())
    })
    .await;

    snapshot.assert_held(app).await;
    counts.old_snapshots += 1;
    counts
}

/// A transaction that stays open, whose snapshot keeps every dead row that comes after it.
struct OldSnapshot {
    connection: PgConnection,
    events: i64,
}

impl OldSnapshot {
    /// The writers list each committed event in `written`.
    const EVENTS: &str = "SELECT count(*) FROM written";

    async fn hold(app: &TestApp) -> Self {
        // `cut_connections` spares this application name, so it must be set when connecting.
        let options: PgConnectOptions = app.url.parse().unwrap();
        let options = options.application_name("old snapshot");
        let mut connection = options.connect().await.unwrap();
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        connection.execute(begin).await.unwrap();
        let events = connection.fetch_one(Self::EVENTS).await.unwrap().get(0);
        Self { connection, events }
    }

    /// Asserts that the snapshot is unchanged while other sessions see newer rows.
    async fn assert_held(&mut self, app: &TestApp) {
        let events: i64 = self.connection.fetch_one(Self::EVENTS).await.unwrap().get(0);
        assert_eq!(events, self.events, "the snapshot moved");
        within(TIMEOUT, "services write beside an old snapshot", async || {
            (query_number(app, Self::EVENTS).await > events).then_some(())
        })
        .await;
    }
}
