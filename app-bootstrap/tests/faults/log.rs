//! A production profile whose broker is PostgreSQL must account for every event. A seed chooses the
//! faults: killed and frozen processes, restarts and crashes of the database, a stalled receiver,
//! pauses, retention, erasures, replays and renames.
//!
//! Invariant: the oracle is the application's table of orders and the receiver's own record. Each
//! committed order is accepted, first in its key's order, and no other event is, not even one that
//! was erased unread.

use crate::app::{Serving, TestApp, environment, eventually, within};
use crate::server::{self, Server};
use crate::{Random, RunSettings, pass};
use serde_json::json;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::service::billing::{
    Billing, await_row_count, await_subscription, query_column, run_audited,
};
use testkit::service::receiver::append;
use testkit::service::second_operator::approve_erasure;

/// The bound of the random numbers that make names unique.
const UNIQUE_NUMBERS: usize = 1 << 30;
const WRITERS: usize = 3;
const RECOVERY_LIMIT: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Kills a `serve` process, and starts another.
    Kill,
    /// Suspends a `serve` process with SIGSTOP for a few seconds.
    Freeze,
    RestartDatabase,
    CrashDatabase,
    StallReceiver,
    /// Pauses the subscription, and runs retention while it lags.
    Pause,
    Retention,
    Erase,
    Replay,
    Rename,
}

/// How the subscription passes events to the receiver: by HTTP POST, or to a connected worker.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Webhook,
    Worker,
}

struct Run {
    /// Dropped before the app, which owns their logs.
    processes: Vec<Serving>,
    app: TestApp,
    database: Server,
    /// The subscription's receiver, which records the events that it accepts.
    billing: Billing,
    random: Random,
    /// The subscription's present name.
    name: String,
}

/// The slow tests, which run only before a release.
mod release_tier {
    use crate::RunSettings;

    /// `COUNTERSIGN_FAULT_SECONDS` and `COUNTERSIGN_FAULT_SEED` choose a longer or another run.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_production_log_accounts_for_every_event() {
        super::run(RunSettings::from_environment(), super::Delivery::Webhook).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_production_log_with_workers_accounts_for_every_event() {
        super::run(RunSettings::from_environment(), super::Delivery::Worker).await;
    }
}

async fn run(settings: RunSettings, delivery: Delivery) {
    use Fault::{
        CrashDatabase, Erase, Freeze, Kill, Pause, Rename, Replay, RestartDatabase, Retention,
        StallReceiver,
    };

    println!("COUNTERSIGN_FAULT_SEED={}", settings.seed);
    let mut run = Run::start(Random(settings.seed), delivery).await;
    let is_writing = Arc::new(AtomicBool::new(true));
    let writers = Vec::from_iter((0..WRITERS).map(|number| {
        tokio::spawn(write_orders(
            run.app.url.clone(),
            number,
            run.random.branch(),
            is_writing.clone(),
        ))
    }));

    let (begun, mut faults) = (Instant::now(), 0);
    while faults == 0 || begun.elapsed() < settings.faults {
        let all = [
            Kill,
            Freeze,
            RestartDatabase,
            CrashDatabase,
            StallReceiver,
            Pause,
            Retention,
            Erase,
            Replay,
            Rename,
        ];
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
    async fn start(random: Random, delivery: Delivery) -> Self {
        let mut database = Server::start("postgres", &[]);
        let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(database.url().await, brokers).await;
        app.use_log();
        app.prepare();

        let billing = Billing::subscribe(
            &app,
            "allow-http = true\nretry-schedule = ['1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s']",
        )
        .await;
        fail_at_random(&billing, random.clone());
        use_production(&app).await;
        if delivery == Delivery::Worker {
            billing.switch_to_workers(&app).await;
        }

        let processes = vec![app.serve_fast(), app.serve_fast()];
        // A subscription records the event types that it accepts in `inbox_filter` when it starts.
        let started = "SELECT consumer_id FROM countersign.inbox_filter";
        eventually("the subscription starts", async || query_column(&app, started).await.pop())
            .await;
        Self { processes, app, database, billing, random, name: "billing".to_owned() }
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
                self.billing.withhold_responses();
                self.random.pause(1_000, 5_000).await;
                self.billing.release_responses();
            }
            Fault::Pause => {
                run_audited(&self.app, &format!("subscriptions pause {}", self.name));
                self.random.pause(1_000, 4_000).await;
                self.run_retention().await;
                run_audited(&self.app, &format!("subscriptions unpause {}", self.name));
            }
            Fault::Retention => self.run_retention().await,
            Fault::Erase => self.erase().await,
            Fault::Replay => self.replay().await,
            Fault::Rename => self.rename().await,
        }
    }

    /// Erases unread events that are not orders, so the oracle rejects them if they are posted.
    async fn erase(&mut self) {
        run_audited(&self.app, &format!("subscriptions pause {}", self.name));
        await_subscription(&self.app, json!({"state": "PAUSED"})).await;
        let id = format!("erasure{}", self.random.below(UNIQUE_NUMBERS));
        // The aggregate's name is `ID-0`.
        let (events, aggregates) = (5, 1);
        append(&self.app, &id, events, aggregates).await;

        run_audited(&self.app, &format!("events erase --aggregate {id}-0 --key {id}"));
        approve_erasure(&self.app, &id).await;
        run_audited(&self.app, &format!("erasures apply {id} --discard-undelivered"));
        run_audited(&self.app, &format!("subscriptions unpause {}", self.name));
    }

    /// Replays what retention has left. Later faults may hit it while it runs.
    async fn replay(&mut self) {
        let id = format!("replay{}", self.random.below(UNIQUE_NUMBERS));
        run_audited(
            &self.app,
            &format!("replay count {} --topic @shop-events --key {id}", self.name),
        );
        let counted = format!("inbox_replay WHERE replay_id = '{id}' AND matched IS NOT NULL");
        await_row_count(&self.app, &counted, 1).await;
        self.run_retention().await;
        run_audited(&self.app, &format!("replay begin {id}"));
    }

    /// Renames the subscription as the runbook says, while the writers go on: the new name starts
    /// where the former one stopped, which is then retired.
    async fn rename(&mut self) {
        // A stored record would be transferred behind later ones of its key.
        self.billing.respond(|_| 200);
        await_subscription(&self.app, json!({"stored": 0})).await;
        for process in self.processes.drain(..) {
            process.stop().await;
        }

        let former = std::mem::replace(
            &mut self.name,
            format!("billing{}", self.random.below(UNIQUE_NUMBERS)),
        );
        // Drop the `start` setting of an earlier rename, and start at the former name's offsets.
        let profile = self.app.path().join("countersign.toml");
        let text = std::fs::read_to_string(&profile).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("start = "));
        std::fs::write(profile, Vec::from_iter(lines).join("\n")).unwrap();
        let renamed = format!("[subscriptions.{}]\nstart = 'group:{former}'", self.name);
        self.app.edit(&format!("[subscriptions.{former}]"), &renamed);

        self.processes = vec![self.app.serve_fast(), self.app.serve_fast()];
        let started = format!("inbox_partition WHERE consumer_id = '{}'", self.name);
        await_row_count(&self.app, &started, 1).await;

        // A subscription can be retired only a minute after its last report.
        let age = format!(
            "UPDATE countersign.inbox_partition SET reported_at = now() - interval '1 minute' \
              WHERE consumer_id = '{former}' RETURNING topic"
        );
        query_column(&self.app, &age).await;
        let retire =
            format!("subscriptions retire {former} --transfer-to {} --approval CHG-1", self.name);
        run_audited(&self.app, &retire);
        fail_at_random(&self.billing, self.random.branch());
    }

    /// Runs retention with a period of zero.
    async fn run_retention(&self) {
        query_column(&self.app, "SELECT countersign.remove_old('0 s', 100000)::text").await;
    }

    /// Asserts that the receiver has exactly the committed orders, in order, and that the status
    /// becomes healthy. Returns the number of events.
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

/// One request in twenty fails, so that records are stored and retried.
fn fail_at_random(billing: &Billing, mut random: Random) {
    billing.respond(move |_| if random.one_in(20) { 503 } else { 200 });
}

/// Switches the profile to production, with a user for each role and references to its secrets.
/// Also creates the writers' table `orders`.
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

    // The signing secret that `Billing::subscribe` wrote into the profile.
    let signing = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    app.edit(signing, &secret("signing", signing));
    app.edit("secret://env/DATABASE_URL", &url("relay"));
    app.edit("[kafka]", &format!("[operators]\ndatabase = '{}'", url("operator")));
    app.edit("\"development\"", "\"production\"");
}

/// Commits orders of this writer's own keys, and rolls one in ten back.
async fn write_orders(url: String, writer: usize, mut random: Random, is_writing: Arc<AtomicBool>) {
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
