//! A production profile whose broker is PostgreSQL must account for every event. A seed chooses the
//! faults: killed and frozen processes, restarts and crashes of the database, a stalled receiver,
//! pauses and retention.
//!
//! Invariant: the oracle is the application's table of orders and the receiver's own record. Each
//! committed order is accepted, first in its key's order, and no other is.

use crate::app::{Serving, TestApp, environment, eventually, within};
use crate::server::{self, Server};
use crate::{Random, RunSettings, pass};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::service::billing::{Billing, query_column, run_audited};

const WRITERS: usize = 3;
const RECOVERY_LIMIT: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Freeze,
    RestartDatabase,
    CrashDatabase,
    StallReceiver,
    Pause,
    Retention,
}

struct Run {
    /// Dropped before the app, which owns their logs.
    processes: Vec<Serving>,
    app: TestApp,
    database: Server,
    billing: Billing,
    random: Random,
}

mod release_tier {
    use crate::RunSettings;

    /// `COUNTERSIGN_FAULT_SECONDS` and `COUNTERSIGN_FAULT_SEED` choose a longer or another run.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_production_log_accounts_for_every_event() {
        super::run(RunSettings::from_environment()).await;
    }
}

async fn run(settings: RunSettings) {
    use Fault::{CrashDatabase, Freeze, Kill, Pause, RestartDatabase, Retention, StallReceiver};

    println!("COUNTERSIGN_FAULT_SEED={}", settings.seed);
    let mut run = Run::start(Random(settings.seed)).await;
    let is_writing = Arc::new(AtomicBool::new(true));
    let writers = Vec::from_iter((0..WRITERS).map(|number| {
        tokio::spawn(write(run.app.url.clone(), number, run.random.branch(), is_writing.clone()))
    }));

    let (begun, mut faults) = (Instant::now(), 0);
    while faults == 0 || begun.elapsed() < settings.faults {
        let all = [Kill, Freeze, RestartDatabase, CrashDatabase, StallReceiver, Pause, Retention];
        for fault in run.random.shuffled(all) {
            run.random.pause(500, 4_000).await;
            run.inject(fault).await;
            faults += 1;
        }
    }

    is_writing.store(false, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    let events = run.check().await;
    println!("{events} events through {faults} faults in {:.0?}", begun.elapsed());
}

impl Run {
    async fn start(random: Random) -> Self {
        let mut database = Server::start("postgres", &[]);
        let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(database.url().await, brokers).await;
        app.use_log();
        app.prepare();

        // One request in twenty fails, so that records are stored and retried.
        let billing = Billing::subscribe(
            &app,
            "allow-http = true\nretry-schedule = ['1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s']",
        )
        .await;
        let mut failures = Random(random.0);
        billing.respond(move |_| if failures.one_in(20) { 503 } else { 200 });
        use_production(&app).await;

        let processes = vec![app.serve_fast(), app.serve_fast()];
        let started = "SELECT consumer_id FROM countersign.inbox_filter";
        eventually("the subscription starts", async || query_column(&app, started).await.pop())
            .await;
        Self { processes, app, database, billing, random }
    }

    async fn inject(&mut self, fault: Fault) {
        println!("{fault:?}");
        let victim = self.random.below(self.processes.len());
        match fault {
            Fault::Kill => {
                self.processes[victim].kill();
                self.processes[victim] = self.app.serve_fast();
            }
            Fault::Freeze => {
                server::stop(self.processes[victim].id()).await;
                self.random.pause(2_000, 14_000).await;
                server::resume(self.processes[victim].id());
            }
            Fault::RestartDatabase => {
                self.database.stop().await;
                self.database.start_again().await;
            }
            Fault::CrashDatabase => {
                self.database.kill().await;
                self.database.start_again().await;
            }
            Fault::StallReceiver => {
                self.billing.stall(true);
                self.random.pause(1_000, 5_000).await;
                self.billing.stall(false);
            }
            Fault::Pause => {
                run_audited(&self.app, "subscriptions pause billing");
                self.random.pause(1_000, 4_000).await;
                self.remove_old().await;
                run_audited(&self.app, "subscriptions unpause billing");
            }
            Fault::Retention => self.remove_old().await,
        }
    }

    /// Deletes every event that retention lets go.
    async fn remove_old(&self) {
        query_column(&self.app, "SELECT countersign.remove_old('0 s', 100000)::text").await;
    }

    /// Returns the number of events.
    async fn check(&self) -> usize {
        let orders = BTreeSet::from_iter(query_column(&self.app, "SELECT event FROM orders").await);
        within(RECOVERY_LIMIT, "every order is accepted", async || {
            orders.is_subset(&self.billing.ids()).then_some(())
        })
        .await;
        assert_eq!(self.billing.ids().len(), orders.len(), "an uncommitted event was posted");
        self.billing.assert_order();

        within(RECOVERY_LIMIT, "the status is healthy", async || {
            let status = self.app.output(&["status"]);
            println!("{}", String::from_utf8_lossy(&status.stdout));
            pass(Duration::from_secs(1)).await;
            status.status.success().then_some(())
        })
        .await;
        orders.len()
    }
}

/// Gives the profile a user for each role, and references to its secrets.
async fn use_production(app: &TestApp) {
    let users =
        "CREATE ROLE relay LOGIN PASSWORD 'test' IN ROLE countersign_relay, countersign_consumer;
                 CREATE ROLE operator LOGIN PASSWORD 'test' IN ROLE countersign_operator;
                 CREATE TABLE orders (event text)";
    app.connect().await.execute(users).await.unwrap();

    let secret = |name: &str, text: &str| {
        let file = app.path().join(name);
        std::fs::write(&file, text).unwrap();
        format!("secret://file{}", file.display())
    };
    // Production permits a connection without TLS on loopback.
    let (_, server) = app.url.split_once('@').unwrap();
    let url =
        |user: &str| secret(user, &format!("postgres://{user}:test@{server}?sslmode=disable"));

    let signing = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    app.edit(signing, &secret("signing", signing));
    app.edit("secret://env/DATABASE_URL", &url("relay"));
    app.edit("[kafka]", &format!("[operators]\ndatabase = '{}'", url("operator")));
    app.edit("\"development\"", "\"production\"");
}

/// Commits orders of this writer's own keys, and rolls one in ten back.
async fn write(url: String, writer: usize, mut random: Random, is_writing: Arc<AtomicBool>) {
    while is_writing.load(Ordering::Relaxed) {
        let Ok(mut connection) = PgConnection::connect(&url).await else {
            pass(Duration::from_millis(200)).await;
            continue;
        };

        while is_writing.load(Ordering::Relaxed) {
            let key = random.below(30);
            let end = if random.one_in(10) { "ROLLBACK" } else { "COMMIT" };
            let order = format!(
                r#"BEGIN; INSERT INTO orders SELECT countersign.append('shop.order.placed', 'order-{writer}-{key}',
                       '{{"customer": "Ada", "total": "1", "lines": []}}'); {end}"#
            );
            if connection.execute(AssertSqlSafe(order)).await.is_err() {
                break;
            }
            random.pause(10, 90).await;
        }
    }
}
