//! Three relays and three consumers on one database and one broker, all of which fail at random while services write.
//!
//! Invariant checked: whatever happened, every committed event is in the topic as it was written, in the order of
//! its aggregate where only the first record of each counts, and has its effect once and in that order; nothing of
//! the outbox is in trouble, and nobody acted.

use crate::account::account;
use crate::app::{Serving, TestApp, within};
use crate::consumers::{Consumers, is_one};
use crate::evidence::{
    KEEP_DISCREPANCIES, assert_no_discrepancy, committed, number, number_of, topic,
};
use crate::server::{Server, go_on, is_stopped, stop};
use crate::writers::{BUSY, Writers, prepare};
use crate::{Bounds, Choices, pass};
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _, PgConnection, Row as _};
use std::time::{Duration, Instant};

const TEST: &str = "chaos::every_event_is_accounted_for_whatever_fails";
/// Longer than any deadline of a relay and its producer; only runs that are long enough for it have one.
const OUTAGE: Duration = Duration::from_secs(75);
const WITH_OUTAGE: Duration = Duration::from_mins(4);
/// From the last fault to the last event, and from a stopped relay to its replacement.
const PATIENCE: Duration = Duration::from_mins(10);

pub(crate) const UNSENT: &str = "SELECT (SELECT count(*) FROM countersign.outbox_waiting)
                           + (SELECT count(*) FROM countersign.outbox_parked)";
const LANES_OF: &str = "SELECT count(*) FROM countersign.outbox_lane l
                          JOIN countersign.outbox_worker w ON w.token = l.owner WHERE w.worker LIKE '%:' || $1";
const ACTS: &str = "SELECT count(*) FROM countersign.outbox_audit";
pub(crate) const TROUBLE: &str = "SELECT count(*) FROM countersign.outbox_delivery";
const DELETED: &str =
    "SELECT (SELECT count(*) FROM appended) - (SELECT count(*) FROM countersign.outbox_event)";
const NOT_RECORDED: &str =
    "SELECT count(*) FROM countersign.outbox_status WHERE state <> 'DELIVERY_RECORDED'";

#[derive(Debug, Clone, Copy)]
enum RelayFault {
    Killed,
    Stopped,
    Cut,
}

#[derive(Debug, Clone, Copy)]
enum ServerFault {
    DatabaseRestarted,
    DatabaseKilled,
    BrokerStopped,
    BrokerKilled,
}

/// The account is made from them, long after retention would have removed them.
const WINDOWS_STAY: &str = "
    CREATE FUNCTION stay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
    CREATE TRIGGER stay BEFORE DELETE ON countersign.outbox_window FOR EACH ROW EXECUTE FUNCTION stay()";

#[tokio::test(flavor = "multi_thread")]
async fn every_event_is_accounted_for_whatever_fails() {
    if is_one().await {
        return;
    }
    let bounds = Bounds::of_environment();
    let mut choices = Choices(bounds.seed);
    let mut database = Server::start("postgres", &[]);
    let mut broker = Server::start("kafka", &[]);
    let app = TestApp::on(database.url().await, broker.url().await).await;
    app.prepare();
    prepare(&app).await;
    app.connect().await.execute(WINDOWS_STAY).await.unwrap();
    app.connect()
        .await
        .execute(KEEP_DISCREPANCIES)
        .await
        .unwrap();
    let acts = number(&app, ACTS).await;

    let mut relays = [(); 3].map(|()| app.serve());
    let mut consumers = Consumers::start(&app, TEST).await;
    let writers = Writers::start(&app, &mut choices, BUSY);
    let until = Instant::now() + bounds.faults;
    let (to_relays, consumers_killed, to_servers) = tokio::join!(
        fail_relays(&app, &mut relays, choices.branch(), until),
        consumers.fail(choices.branch(), until),
        fail_servers(
            &app,
            &mut database,
            &mut broker,
            choices.branch(),
            bounds.faults
        ),
    );
    let told = writers.stop().await;
    within(PATIENCE, "nothing waits any more", async || {
        (number(&app, UNSENT).await == 0).then_some(())
    })
    .await;
    for relay in relays {
        assert_eq!(relay.stop().await, Some(0));
    }

    let (events, records) = (committed(&app).await, topic(&app).await);
    let wrong = account(&events, &records);
    println!(
        "seed {}: {} events, {} records, {} wrong; {told:?}; {to_relays:?}; {consumers_killed} consumers killed; {to_servers:?}",
        bounds.seed,
        events.len(),
        records.len(),
        wrong.len()
    );
    assert!(wrong.is_empty(), "{:#?}", &wrong[..wrong.len().min(20)]);
    assert_eq!(number(&app, TROUBLE).await, 0, "events in trouble");
    assert_eq!(
        number(&app, NOT_RECORDED).await,
        0,
        "events in another state"
    );
    assert_eq!(number(&app, ACTS).await, acts, "somebody acted");
    // The events that retention deleted are among those that were found in the topic above.
    let deleted = number(&app, DELETED).await;
    assert!(
        (1..=deleted).contains(&to_servers.removed),
        "{deleted} events are gone; {to_servers:?}"
    );
    let kinds = [
        told.committed,
        told.rolled_back,
        told.taken_back,
        told.interrupted,
    ];
    assert!(!kinds.contains(&0), "{told:?}");
    consumers.finish().await;
    assert_no_discrepancy(&app).await;
}

/// What happened to relays; each was seen to take effect.
#[derive(Debug, Default)]
struct ToRelays {
    killed: u32,
    stopped_past_the_lease: u32,
    connections_cut: i64,
}

async fn fail_relays(
    app: &TestApp,
    relays: &mut [Serving; 3],
    mut choices: Choices,
    until: Instant,
) -> ToRelays {
    let mut done = ToRelays::default();
    // Each kind once, however short the run is.
    while done.killed == 0 || Instant::now() < until {
        for fault in choices.shuffled([RelayFault::Killed, RelayFault::Stopped, RelayFault::Cut]) {
            choices.pause(200, 3_000).await;
            let relay = &mut relays[choices.below(3)];
            match fault {
                RelayFault::Killed => {
                    relay.kill();
                    choices.pause(0, 2_000).await;
                    *relay = app.serve();
                    done.killed += 1;
                }
                RelayFault::Stopped => {
                    stop_past_the_lease(app, relay).await;
                    done.stopped_past_the_lease += 1;
                }
                RelayFault::Cut => done.connections_cut += cut_connections(app).await,
            }
        }
    }
    done
}

/// Stops a relay that holds lanes until others have them, and lets it go on as if nothing had been.
async fn stop_past_the_lease(app: &TestApp, relay: &Serving) {
    let pid = relay.id().to_string();
    within(PATIENCE, "the relay holds lanes", async || {
        (number_of(app, LANES_OF, &pid).await > 0).then_some(())
    })
    .await;
    stop(relay.id()).await;
    within(
        PATIENCE,
        "others take over from a stopped relay",
        async || {
            assert!(is_stopped(relay.id()), "somebody let it go on");
            (number_of(app, LANES_OF, &pid).await == 0).then_some(())
        },
    )
    .await;
    go_on(relay.id());
}

/// Ends every connection of relays, and of writers; tells how many of relays.
async fn cut_connections(app: &TestApp) -> i64 {
    const CUT: &str = "
        WITH ended AS MATERIALIZED (
            SELECT application_name = 'countersign' AS relay, pg_terminate_backend(pid) AS ended
              FROM pg_stat_activity
             WHERE datname = current_database() AND pid <> pg_backend_pid() AND application_name <> 'old snapshot'
        )
        SELECT count(*) FROM ended WHERE relay AND ended";
    within(PATIENCE, "relays have connections", async || {
        Some(number(app, CUT).await).filter(|cut| *cut > 0)
    })
    .await
}

/// What happened to the servers; each was seen to take effect.
#[derive(Debug, Default)]
struct ToServers {
    database_restarted: u32,
    database_killed: u32,
    broker_stopped: u32,
    broker_killed: u32,
    outages_beyond_every_deadline: u32,
    /// Snapshots from before that were held until the database went or the run ended.
    old_snapshots: u32,
    /// Events that retention took between the faults.
    removed: i64,
}

async fn fail_servers(
    app: &TestApp,
    database: &mut Server,
    broker: &mut Server,
    mut choices: Choices,
    time: Duration,
) -> ToServers {
    const REMOVE: &str = "SELECT countersign.remove_old('5 seconds', 100000)";
    const ALL: [ServerFault; 4] = [
        ServerFault::DatabaseRestarted,
        ServerFault::DatabaseKilled,
        ServerFault::BrokerStopped,
        ServerFault::BrokerKilled,
    ];
    let until = Instant::now() + time;
    let mut done = ToServers::default();
    let mut snapshot = OldSnapshot::hold(app).await;
    while done.broker_killed == 0 || Instant::now() < until {
        for fault in choices.shuffled(ALL) {
            choices.pause(500, 6_000).await;
            done.removed += number(app, REMOVE).await;
            match fault {
                ServerFault::DatabaseRestarted | ServerFault::DatabaseKilled => {
                    snapshot.was_held(app).await;
                    done.old_snapshots += 1;
                    if matches!(fault, ServerFault::DatabaseKilled) {
                        database.kill().await;
                        done.database_killed += 1;
                    } else {
                        database.stop().await;
                        done.database_restarted += 1;
                    }
                    database.start_again().await;
                    snapshot = OldSnapshot::hold(app).await;
                }
                ServerFault::BrokerStopped => {
                    let time = 1_000 + choices.below(7_000);
                    broker
                        .hang(Duration::from_millis(u64::try_from(time).unwrap()))
                        .await;
                    done.broker_stopped += 1;
                }
                ServerFault::BrokerKilled => {
                    broker.kill().await;
                    if time >= WITH_OUTAGE && done.outages_beyond_every_deadline == 0 {
                        pass(OUTAGE).await;
                        assert!(number(app, UNSENT).await > 0, "services wrote meanwhile");
                        done.outages_beyond_every_deadline += 1;
                    }
                    broker.start_again().await;
                    done.broker_killed += 1;
                }
            }
        }
    }
    // In a short run, no event may have been old enough so far. Writers and relays are still running.
    within(PATIENCE, "retention deletes events", async || {
        done.removed += number(app, REMOVE).await;
        (done.removed > 0).then_some(())
    })
    .await;
    snapshot.was_held(app).await;
    done.old_snapshots += 1;
    done
}

/// A transaction that stays open, whose snapshot keeps every dead row that comes after it.
struct OldSnapshot {
    connection: PgConnection,
    events: i64,
}

impl OldSnapshot {
    const EVENTS: &str = "SELECT count(*) FROM written";

    async fn hold(app: &TestApp) -> Self {
        // Whoever cuts connections knows it by its name, from the first moment on.
        let options: PgConnectOptions = app.url.parse().unwrap();
        let options = options.application_name("old snapshot");
        let mut connection = options.connect().await.unwrap();
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        connection.execute(begin).await.unwrap();
        let events = connection.fetch_one(Self::EVENTS).await.unwrap().get(0);
        Self { connection, events }
    }

    /// It still sees what it saw, and others see more.
    async fn was_held(&mut self, app: &TestApp) {
        let events: i64 = self
            .connection
            .fetch_one(Self::EVENTS)
            .await
            .unwrap()
            .get(0);
        assert_eq!(events, self.events, "the snapshot moved");
        within(
            PATIENCE,
            "services write beside an old snapshot",
            async || (number(app, Self::EVENTS).await > events).then_some(()),
        )
        .await;
    }
}
