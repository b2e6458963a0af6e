//! Databases that forget what was committed last, while the topic still has it.
//!
//! Invariant checked: what the database has afterwards is in the topic, whole and in order, and nobody acted. What it
//! forgot is there too, and nothing can take it back.

use crate::account::account;
use crate::app::{Serving, TestApp, environment, within};
use crate::chaos::UNSENT;
use crate::evidence::{committed, number, topic};
use crate::line::Line;
use crate::server::Server;
use crate::writers::{BUSY, Writers, prepare};
use crate::{Bounds, Choices};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_mins(5);
/// Events between two things that happen.
const SOME: i64 = 300;

const WRITTEN: &str = "SELECT count(*) FROM written";
const RECORDED: &str =
    "SELECT coalesce(sum(cardinality(countersign.numbers(positions))), 0)::bigint
       FROM countersign.outbox_window WHERE phase = 'SETTLED'";
const FOLLOWS: &str = "SELECT pg_is_in_recovery()::int::bigint";
const TROUBLE: &str = "SELECT count(*) FROM countersign.outbox_delivery";

/// It keeps what others have to read from it.
const KEEPS_LOG: &[&str] = &["-c", "wal_keep_size=1GB"];

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_lacks_the_last_commits_takes_over() {
    let mut story = Story::begin().await;
    let copy = story.first.copy().await;
    let (port, password) = (story.first.address().port(), story.password());
    let follow = format!(
        "primary_conninfo = 'host=127.0.0.1 port={port} user=postgres password={password}'"
    );
    set(&copy, "standby.signal", &follow);
    let mut second = Server::start_on(copy, "postgres", KEEPS_LOG);
    let url = second.url().await;
    story.go_on(SOME).await;

    let mut standby = PgConnection::connect(&url).await.unwrap();
    for stop in [
        "ALTER SYSTEM SET primary_conninfo = ''",
        "SELECT pg_reload_conf()",
    ] {
        standby.execute(stop).await.unwrap();
    }
    let follows = "SELECT count(*) FROM pg_stat_wal_receiver";
    within(PATIENCE, "it follows no more", async || {
        let follows: i64 = sqlx::query_scalar(follows)
            .fetch_one(&mut standby)
            .await
            .ok()?;
        (follows == 0).then_some(())
    })
    .await;
    story.go_on(SOME).await;
    story.first.kill().await;
    standby.execute("SELECT pg_promote()").await.unwrap();
    story.end(second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_restored_to_a_point_in_time() {
    let mut story = Story::begin().await;
    let copy = story.first.copy().await;
    story.go_on(SOME).await;
    let mut session = story.app.connect().await;
    let point = "SELECT pg_create_restore_point('before the mistake')";
    session.execute(point).await.unwrap();
    story.go_on(SOME).await;
    // The log that is being written is read too.
    session.execute("SELECT pg_switch_wal()").await.unwrap();
    story.first.kill().await;

    let log = story.first.folder().join("data/pg_wal");
    let restore = format!(
        "restore_command = 'cp \"{}/%f\" \"%p\"'\nrecovery_target_name = 'before the mistake'\n\
         recovery_target_action = 'promote'",
        log.display()
    );
    set(&copy, "recovery.signal", &restore);
    let second = Server::start_on(copy, "postgres", KEEPS_LOG);
    story.end(second).await;
}

/// A dump knows neither leases nor the order in which its tables were filled.
#[tokio::test(flavor = "multi_thread")]
async fn a_dump_is_restored_into_a_new_server() {
    let mut story = Story::begin().await;
    story.go_on(SOME).await;
    let mut second = Server::start("postgres", KEEPS_LOG);
    let url = second.url().await;
    let mut session = PgConnection::connect(&url).await.unwrap();
    let name = story.app.url.rsplit_once('/').unwrap().1;
    // A dump has no roles: they belong to the server.
    for role in [
        "business", "relay", "operator", "reader", "consumer", "session", "executor",
    ] {
        let create = AssertSqlSafe(format!("CREATE ROLE countersign_{role}"));
        session.execute(create).await.unwrap();
    }
    let create = AssertSqlSafe(format!("CREATE DATABASE {name}"));
    session.execute(create).await.unwrap();
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/services/restore.sh");
    let (server, _) = url.rsplit_once('/').unwrap();
    let to = format!("{server}/{name}");
    let restored = Command::new(program).args([&story.app.url, &to]).status();
    assert!(restored.unwrap().success());
    // Whoever knew the lost server finds this one the same.
    let password = format!("ALTER ROLE postgres PASSWORD '{}'", story.password());
    session.execute(AssertSqlSafe(password)).await.unwrap();
    std::fs::copy(
        story.first.folder().join("password"),
        second.folder().join("password"),
    )
    .unwrap();
    story.go_on(SOME).await;
    story.first.kill().await;
    story.end(second).await;
}

/// Settings and a signal for a copy's next start, owned like everything there.
fn set(copy: &Path, signal: &str, settings: &str) {
    use std::io::Write as _;
    let data = copy.join("data");
    let made = Command::new("cp")
        .arg("-a")
        .args([data.join("PG_VERSION"), data.join(signal)])
        .status();
    assert!(made.unwrap().success());
    let file = data.join("postgresql.auto.conf");
    let mut file = std::fs::File::options().append(true).open(file).unwrap();
    writeln!(file, "{settings}").unwrap();
}

/// Services that write and relays that send, on a database that will be lost.
struct Story {
    // Relays end before what they run on.
    relays: [Serving; 2],
    writers: Writers,
    app: TestApp,
    first: Server,
    line: Line,
}

impl Story {
    async fn begin() -> Self {
        let mut first = Server::start("postgres", KEEPS_LOG);
        let url = first.url().await;
        let line = Line::to(first.address()).await;
        let url = url.replace(&first.address().to_string(), &line.address.to_string());
        let app = TestApp::on(url, environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")).await;
        app.prepare();
        prepare(&app).await;
        let mut choices = Choices(Bounds::of_environment().seed);
        let story = Self {
            writers: Writers::start(&app, &mut choices, BUSY),
            relays: [app.serve(), app.serve()],
            app,
            first,
            line,
        };
        story.go_on(SOME).await;
        story
    }

    fn password(&self) -> String {
        let file = self.first.folder().join("password");
        std::fs::read_to_string(file).unwrap()
    }

    /// Until so many more events are written, and as many recorded.
    async fn go_on(&self, events: i64) {
        let app = &self.app;
        for what in [WRITTEN, RECORDED] {
            let before = number(app, what).await;
            within(PATIENCE, what, async || {
                (number(app, what).await >= before + events).then_some(())
            })
            .await;
        }
    }

    /// Another server takes the place of the lost one, and everything has to come to a good end there.
    async fn end(mut self, mut second: Server) {
        second.url().await;
        self.line.cut().await;
        self.line.lead_to(second.address()).await;
        within(PATIENCE, "it takes writes", async || {
            (number(&self.app, FOLLOWS).await == 0).then_some(())
        })
        .await;
        self.go_on(SOME).await;
        let told = self.writers.stop().await;
        let app = &self.app;
        within(PATIENCE, "nothing waits any more", async || {
            (number(app, UNSENT).await == 0).then_some(())
        })
        .await;
        for relay in self.relays {
            assert_eq!(relay.stop().await, Some(0));
        }
        let events = committed(app).await;
        let known: HashSet<_> = events.iter().map(|event| event.id.clone()).collect();
        let (kept, forgotten): (Vec<_>, Vec<_>) = topic(app)
            .await
            .into_iter()
            .partition(|record| known.contains(&record.id));
        println!(
            "{} events, {} records of them, {} of forgotten ones; {told:?}",
            events.len(),
            kept.len(),
            forgotten.len()
        );
        assert!(!forgotten.is_empty(), "the database forgot nothing");
        let wrong = account(&events, &kept);
        assert!(wrong.is_empty(), "{:#?}", &wrong[..wrong.len().min(20)]);
        assert_eq!(number(app, TROUBLE).await, 0, "events in trouble");
    }
}
