//! Failovers and restores that lose the latest commits after their events were published.
//!
//! Invariant checked: every event of the recovered database is in the topic, unchanged and in
//! order, without operator action. The lost events stay in the topic too.

use crate::account::find_violations;
use crate::app::{Serving, TestApp, environment, within};
use crate::chaos::UNSENT;
use crate::evidence::{committed_events, query_number, topic_records};
use crate::server::Server;
use crate::tcp_proxy::TcpProxy;
use crate::writers::{BUSY, Writers, prepare};
use crate::{Random, RunSettings};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(5);
/// The number of events between two steps of a test.
const STEP_EVENTS: i64 = 300;

/// The writers list each committed event in their table `written`.
const WRITTEN: &str = "SELECT count(*) FROM written";
/// Counts the events in batches whose result is stored.
const RECORDED: &str =
    "SELECT coalesce(sum(cardinality(countersign.numbers(positions))), 0)::bigint
       FROM countersign.outbox_window WHERE phase = 'SETTLED'";
const IN_RECOVERY: &str = "SELECT pg_is_in_recovery()::int::bigint";
const FAILED_EVENTS: &str = "SELECT count(*) FROM countersign.outbox_delivery";

/// Retains enough WAL for the standby and for point-in-time recovery.
const KEEP_WAL: &[&str] = &["-c", "wal_keep_size=1GB"];

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_lacks_the_last_commits_takes_over() {
    let mut deployment = Deployment::start().await;
    let copy = deployment.primary.copy().await;
    let (port, password) = (deployment.primary.address().port(), deployment.password());
    let follow = format!(
        "primary_conninfo = 'host=127.0.0.1 port={port} user=postgres password={password}'"
    );
    configure_recovery(&copy, "standby.signal", &follow);

    let mut replacement = Server::start_on(copy, "postgres", KEEP_WAL);
    let url = replacement.url().await;
    deployment.await_events(STEP_EVENTS).await;

    // Disconnect the standby, so that it misses the primary's later commits.
    let mut standby = PgConnection::connect(&url).await.unwrap();
    for stop in ["ALTER SYSTEM SET primary_conninfo = ''", "SELECT pg_reload_conf()"] {
        standby.execute(stop).await.unwrap();
    }

    let receivers = "SELECT count(*) FROM pg_stat_wal_receiver";
    within(TIMEOUT, "replication has stopped", async || {
        let receivers: i64 = sqlx::query_scalar(receivers).fetch_one(&mut standby).await.ok()?;
        (receivers == 0).then_some(())
    })
    .await;

    deployment.await_events(STEP_EVENTS).await;
    deployment.primary.kill().await;
    standby.execute("SELECT pg_promote()").await.unwrap();
    deployment.fail_over_and_verify(replacement).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_restored_to_a_point_in_time() {
    let mut deployment = Deployment::start().await;
    let copy = deployment.primary.copy().await;
    deployment.await_events(STEP_EVENTS).await;
    let mut session = deployment.app.connect().await;
    let point = "SELECT pg_create_restore_point('before the mistake')";
    session.execute(point).await.unwrap();
    deployment.await_events(STEP_EVENTS).await;

    // Completes the current WAL segment, so that recovery can read it.
    session.execute("SELECT pg_switch_wal()").await.unwrap();
    deployment.primary.kill().await;

    let log = deployment.primary.folder().join("data/pg_wal");
    let restore = format!(
        "restore_command = 'cp \"{}/%f\" \"%p\"'\nrecovery_target_name = 'before the mistake'\n\
         recovery_target_action = 'promote'",
        log.display()
    );
    configure_recovery(&copy, "recovery.signal", &restore);
    let replacement = Server::start_on(copy, "postgres", KEEP_WAL);
    deployment.fail_over_and_verify(replacement).await;
}

/// A logical restore brings back stale leases, and loads the tables in its own order.
#[tokio::test(flavor = "multi_thread")]
async fn a_dump_is_restored_into_a_new_server() {
    let mut deployment = Deployment::start().await;
    deployment.await_events(STEP_EVENTS).await;
    let mut replacement = Server::start("postgres", KEEP_WAL);
    let url = replacement.url().await;
    let mut session = PgConnection::connect(&url).await.unwrap();
    let (_, name) = deployment.app.url.rsplit_once('/').unwrap();

    // A dump has no roles: they belong to the server.
    for role in ["business", "relay", "operator", "reader", "consumer", "session", "executor"] {
        let create = AssertSqlSafe(format!("CREATE ROLE countersign_{role}"));
        session.execute(create).await.unwrap();
    }

    let create = AssertSqlSafe(format!("CREATE DATABASE {name}"));
    session.execute(create).await.unwrap();
    // The script dumps the first database, and restores it into the second.
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/services/restore.sh");
    let (server, _) = url.rsplit_once('/').unwrap();
    let to = format!("{server}/{name}");
    let restored = Command::new(program).args([&deployment.app.url, &to]).status();
    assert!(restored.unwrap().success());

    // The clients keep their credentials, so the new server needs the same password.
    let password = format!("ALTER ROLE postgres PASSWORD '{}'", deployment.password());
    session.execute(AssertSqlSafe(password)).await.unwrap();
    std::fs::copy(
        deployment.primary.folder().join("password"),
        replacement.folder().join("password"),
    )
    .unwrap();
    deployment.await_events(STEP_EVENTS).await;
    deployment.primary.kill().await;
    deployment.fail_over_and_verify(replacement).await;
}

/// Adds recovery settings and a signal file to a copied data directory.
/// `cp -a` gives the file the right owner.
fn configure_recovery(copy: &Path, signal: &str, settings: &str) {
    use std::io::Write as _;
    let data = copy.join("data");
    let made =
        Command::new("cp").arg("-a").args([data.join("PG_VERSION"), data.join(signal)]).status();
    assert!(made.unwrap().success());
    let file = data.join("postgresql.auto.conf");
    let mut file = std::fs::File::options().append(true).open(file).unwrap();
    writeln!(file, "{settings}").unwrap();
}

/// Writers and relays that reach a primary through a proxy, so that another server can replace it.
struct Deployment {
    // Fields drop in order, so the relays stop before their servers.
    relays: [Serving; 2],
    writers: Writers,
    app: TestApp,
    primary: Server,
    proxy: TcpProxy,
}

impl Deployment {
    async fn start() -> Self {
        let mut primary = Server::start("postgres", KEEP_WAL);
        let url = primary.url().await;
        let proxy = TcpProxy::to(primary.address()).await;
        let url = url.replace(&primary.address().to_string(), &proxy.address.to_string());
        let app = TestApp::on(url, environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await;
        app.prepare();
        prepare(&app).await;

        let mut random = Random(RunSettings::from_environment().seed);
        let deployment = Self {
            writers: Writers::start(&app, &mut random, BUSY),
            relays: [app.serve(), app.serve()],
            app,
            primary,
            proxy,
        };
        deployment.await_events(STEP_EVENTS).await;
        deployment
    }

    fn password(&self) -> String {
        let file = self.primary.folder().join("password");
        std::fs::read_to_string(file).unwrap()
    }

    /// Waits until this many more events have been written, and as many delivered.
    async fn await_events(&self, events: i64) {
        let app = &self.app;
        for query in [WRITTEN, RECORDED] {
            let before = query_number(app, query).await;
            within(TIMEOUT, query, async || {
                (query_number(app, query).await >= before + events).then_some(())
            })
            .await;
        }
    }

    /// Switches the clients to `replacement`, drains the outbox and checks the topic.
    async fn fail_over_and_verify(mut self, mut replacement: Server) {
        // `url` waits until the server accepts connections.
        replacement.url().await;
        self.proxy.cut().await;
        self.proxy.restore_to(replacement.address()).await;
        within(TIMEOUT, "the new server accepts writes", async || {
            (query_number(&self.app, IN_RECOVERY).await == 0).then_some(())
        })
        .await;
        self.await_events(STEP_EVENTS).await;

        let writes = self.writers.stop().await;
        let app = &self.app;
        within(TIMEOUT, "the outbox is drained", async || {
            (query_number(app, UNSENT).await == 0).then_some(())
        })
        .await;

        for relay in self.relays {
            assert_eq!(relay.stop().await, Some(0));
        }

        let events = committed_events(app).await;
        let known: HashSet<_> = events.iter().map(|event| event.id.clone()).collect();
        let (kept, lost): (Vec<_>, Vec<_>) =
            topic_records(app).await.into_iter().partition(|record| known.contains(&record.id));
        println!(
            "{} events, {} records of them, {} of lost events; {writes:?}",
            events.len(),
            kept.len(),
            lost.len()
        );
        assert!(!lost.is_empty(), "the database lost no commit");

        let violations = find_violations(&events, &kept);
        assert!(violations.is_empty(), "{:#?}", &violations[..violations.len().min(20)]);
        assert_eq!(query_number(app, FAILED_EVENTS).await, 0, "failed events");
    }
}
