//! The deployment under test, and the model of its state that decides which actions are allowed.
//!
//! Invariant: the model changes only through actions, never through timing, so a seed always yields
//! the same actions.

use super::application::{Ids, LEDGER, Ledger, PAID, PLACED, TABLES, Writers};
use super::database::{Backup, RestorableServer, Sql};
use super::kafka::{Kafka, delete_topics};
use super::webhook::{Behaviour, SECRET_FILE, Webhook};
use crate::Random;
use crate::app::{Serving, TestApp, environment, eventually};
use crate::evidence::KEEP_DISCREPANCIES;
use crate::server::Server;
use futures_util::future::join_all;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Instant;
use testkit::service::billing::run_audited;
use testkit::service::receiver::Receiver;

/// The index in `webhooks` of the subscription that has a dead-letter topic.
const DEAD_LETTERING: usize = 1;

pub(super) const PROFILE: &str = "countersign.toml";
const RELAY_ONLY: &str = "relay.toml";

/// The product runs with its documented roles.
/// One SCRAM iteration makes its many connections cheap.
const USERS: &str = "
    SET scram_iterations = 1;
    CREATE ROLE relay LOGIN PASSWORD 'test' IN ROLE countersign_relay, countersign_consumer;
    CREATE ROLE ledger LOGIN PASSWORD 'test' IN ROLE countersign_consumer;
    CREATE ROLE operator LOGIN PASSWORD 'test' IN ROLE countersign_operator";

/// Fields are dropped in order, so clients end before their servers.
pub(super) struct SystemUnderTest {
    pub(super) writers: Writers,
    pub(super) processes: Vec<Serving>,
    /// `None` while the consumers are stopped; `serve` then runs without subscriptions.
    ledger: Option<Ledger>,
    /// The first holds failed records, and the second has a dead-letter topic.
    pub(super) webhooks: Vec<Webhook>,
    /// Subscriptions that the profile no longer has, with the new name of those that were renamed.
    pub(super) former_names: BTreeMap<String, Option<String>>,
    pub(super) app: TestApp,
    pub(super) sql: Sql,
    pub(super) kafka: Kafka,
    pub(super) database: RestorableServer,
    pub(super) database_name: String,
    pub(super) other_cluster: Option<Server>,
    /// The latest backup, and `Losses::repaired` at its time.
    pub(super) backup: Option<(Backup, u32)>,
    pub(super) partitions: u16,
    /// Whether the relay may be holding new events back until the consumers have read the earlier
    /// ones, as it does after a change of partitions or topic.
    pub(super) is_handing_over: bool,
    pub(super) losses: Losses,
    pub(super) oracle_state: OracleState,
    /// The original definitions of the functions that were replaced to disable a rule.
    pub(super) disabled_rules: Vec<String>,
    /// Every topic that the run has created, and deletes at its end.
    topics: Vec<String>,
    /// How many names [`Self::unique_name`] has given out.
    names: u32,
}

/// Counts the actions that destroyed or bypassed records, so that events may need a repair.
#[derive(Default)]
pub(super) struct Losses {
    pub(super) caused: u32,
    pub(super) repaired: u32,
}

/// The state that the oracle keeps between checks.
#[derive(Default)]
pub(super) struct OracleState {
    /// Events that were committed before the latest loss.
    /// The product may report only these as missing.
    pub(super) exposed: Ids,
    pub(super) erased: Ids,
    /// Events that the Rust consumer may apply after later ones of their aggregate.
    pub(super) late_in_ledger: Ids,
    /// Records that reconciliation has listed as having no event.
    pub(super) reported_unexplained: Ids,
    pub(super) repaired_at: Option<Instant>,
    /// The size of the dead-letter topic at its last replay.
    pub(super) replayed_dead_letters: i64,
    /// Whether a reader that starts now may miss events or find them out of order, after a change
    /// of the topic.
    pub(super) topic_has_changed: bool,
}

/// The settings that differ between production's profile and that of a process started beside it.
pub(super) struct Site<'a> {
    /// A URL of the database, of which only the address and name are used.
    pub(super) database: &'a str,
    pub(super) brokers: &'a str,
    pub(super) topic: &'a str,
    pub(super) has_subscriptions: bool,
    /// Replaces the receivers of all subscriptions.
    pub(super) receiver: Option<&'a Receiver>,
}

impl SystemUnderTest {
    pub(super) async fn start(random: &mut Random) -> Self {
        let database = RestorableServer::start().await;
        let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(database.server_url.clone(), brokers).await;
        let contracts = app.path().join("messaging/contracts");
        for suffix in ["v1.toml", "v1.schema.json"] {
            let [from, to] = [PLACED, PAID].map(|name| contracts.join(format!("{name}.{suffix}")));
            std::fs::copy(from, to).unwrap();
        }

        std::fs::write(app.path().join(SECRET_FILE), "x-token: first").unwrap();
        app.run(&["migrate"]);
        let sql = Sql::to(&app.url);
        sql.execute(&format!("{USERS}; {TABLES}; {KEEP_DISCREPANCIES}")).await;
        tokio::spawn(super::operator::end_automatic_pauses(sql.clone()));

        let mut system = Self {
            writers: Writers::default(),
            processes: Vec::new(),
            ledger: None,
            webhooks: vec![
                Webhook::new("billing", &[PLACED, PAID]),
                Webhook::new("archive", &[PLACED]),
            ],
            former_names: BTreeMap::new(),
            sql,
            kafka: Kafka::at(&app.brokers),
            database,
            database_name: app.topic.clone(),
            other_cluster: None,
            backup: None,
            partitions: 3,
            is_handing_over: false,
            losses: Losses::default(),
            oracle_state: OracleState::default(),
            disabled_rules: Vec::new(),
            topics: vec![app.topic.clone()],
            names: 0,
            app,
        };

        system.app.topic = system.create_topic(system.partitions).await;
        system.webhooks[DEAD_LETTERING].dead_letter_topic = Some(system.create_topic(1).await);

        system.write_profiles();
        system.app.run(&["contracts", "publish"]);
        system.writers.start(&system.sql, random);
        let (processes, with_consumers) = (1, true);
        system.start_all(processes, with_consumers);
        system.await_delivery().await;
        system
    }

    /// Stops the product, which must exit cleanly, and deletes the topics.
    pub(super) async fn end(mut self) {
        self.stop_all().await;
        delete_topics(&self.app, &self.topics).await;
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.ledger.is_some()
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.losses.caused > self.losses.repaired
    }

    pub(super) fn has_failing_receiver(&self) -> bool {
        let mut webhooks = self.webhooks.iter();
        webhooks.any(|webhook| *webhook.behaviour() == Behaviour::Fail)
    }

    /// Whether new events must reach every receiver without an operator.
    pub(super) fn is_delivering(&self) -> bool {
        self.is_consuming() && !self.needs_repair() && !self.has_failing_receiver()
    }

    /// Whether new events must reach the topic without an operator.
    pub(super) fn is_publishing(&self) -> bool {
        !self.is_handing_over || self.is_delivering()
    }

    pub(super) fn unique_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}-{}", self.names)
    }

    pub(super) async fn create_topic(&mut self, partitions: u16) -> String {
        let topic = self.unique_name(&self.database_name.clone());
        self.app.create_topic(&topic, partitions.into()).await;
        self.topics.push(topic.clone());
        topic
    }

    pub(super) fn site(&self) -> Site<'_> {
        Site {
            database: &self.app.url,
            brokers: &self.app.brokers,
            topic: &self.app.topic,
            has_subscriptions: true,
            receiver: None,
        }
    }

    pub(super) fn write_profile(&self, file: &str, site: &Site<'_>) {
        let mut text = format!(
            r#"environment = "development"
database = "{}"
runtime-directory = "run"
operators.database = "{}"
relay.poll-interval = "300ms"
kafka.brokers = ["{}"]

[destinations.shop-events]
topic = "{}"
consumer-groups = ["{}.{LEDGER}"]
"#,
            as_user(site.database, "relay"),
            as_user(site.database, "operator"),
            site.brokers,
            site.topic,
            self.database_name,
        );
        if let Ok(bytes) = std::env::var("COUNTERSIGN_ADMIN_MEMORY") {
            text.insert_str(0, &format!("kafka.consumer-memory = {bytes}\n"));
        }

        for webhook in self.webhooks.iter().filter(|_| site.has_subscriptions) {
            let receiver = site.receiver.unwrap_or(&webhook.receiver);
            text += &webhook.table(self.app.path(), receiver);
        }
        testkit::replace_file(self.app.path().join(file), text);
    }

    pub(super) fn write_profiles(&self) {
        let mut site = self.site();
        self.write_profile(PROFILE, &site);
        site.has_subscriptions = false;
        self.write_profile(RELAY_ONLY, &site);
    }

    pub(super) fn serve(&self, profile: &str) -> Serving {
        // Caps the intervals of periodic jobs at two seconds and no lower, because most of a run's
        // CPU time goes into polling.
        let (max_interval_variable, _) = TestApp::SHORT_INTERVALS;
        self.app.serve_with(profile, &[(max_interval_variable, "2000")])
    }

    pub(super) fn start_process(&mut self) {
        let profile = if self.is_consuming() { PROFILE } else { RELAY_ONLY };
        self.processes.push(self.serve(profile));
    }

    pub(super) fn start_all(&mut self, processes: usize, with_consumers: bool) {
        self.write_profiles();
        let (database, app) = (as_user(&self.app.url, LEDGER), &self.app);
        self.ledger = with_consumers.then(|| Ledger::start(&database, &app.brokers, &app.topic));
        for _ in 0..processes {
            self.start_process();
        }
    }

    /// Stops `serve` and the Rust consumer. Returns the arguments for [`Self::start_all`].
    pub(super) async fn stop_all(&mut self) -> (usize, bool) {
        let before = (self.processes.len(), self.is_consuming());
        self.await_startup().await;
        let ledger = self.ledger.take().map(Ledger::stop);
        let processes = self.processes.drain(..).map(Serving::stop);
        let (codes, _) = tokio::join!(join_all(processes), join_all(ledger));
        assert!(codes.iter().all(|code| *code == Some(0)), "{codes:?}");
        before
    }

    /// Stops everything, makes a change, and starts the same processes again.
    pub(super) async fn while_stopped(&mut self, change: impl AsyncFnOnce(&mut Self)) {
        let (processes, with_consumers) = self.stop_all().await;
        change(self).await;
        self.start_all(processes, with_consumers);
    }

    /// Waits until every process answers, and therefore handles signals.
    pub(super) async fn await_startup(&self) {
        for process in &self.processes {
            eventually("serve starts", async || self.readiness(process)).await;
        }
    }

    /// Waits until every consumer has received an event that was committed after this call.
    pub(super) async fn await_delivery(&mut self) {
        let earlier = self.writers.submitted();
        let is_new = |ids: Vec<String>| ids.iter().any(|id| !earlier.contains(id));
        for webhook in &self.webhooks {
            let condition = format!("{} receives a new event", webhook.name);
            eventually(&condition, async || is_new(webhook.received()).then_some(())).await;
        }

        eventually("the Rust consumer applies a new event", async || {
            is_new(self.effects().await).then_some(())
        })
        .await;
        self.is_handing_over = false;
    }

    /// The events that the Rust consumer has applied, in order.
    pub(super) async fn effects(&self) -> Vec<String> {
        let effects = "SELECT event_id FROM effect ORDER BY number";
        self.sql.texts(effects).await
    }

    /// The events whose commits have survived.
    pub(super) async fn committed(&self) -> Ids {
        self.sql.texts("SELECT event_id FROM written").await
    }

    /// Notes that events which a consumer has not received by now may need a repair, and then
    /// arrive late.
    pub(super) async fn expect_loss(&mut self) {
        // This includes an event whose commit is in flight.
        let exposed = self.writers.submitted();
        let unreceived = |received: Vec<String>| &exposed - &Ids::from_iter(received);
        let late = unreceived(self.effects().await);
        self.oracle_state.late_in_ledger.extend(late);
        for webhook in &mut self.webhooks {
            webhook.late.extend(unreceived(webhook.received()));
        }
        self.oracle_state.exposed = exposed;
        self.losses.caused += 1;
    }

    /// Runs an audited command, which must succeed.
    pub(super) fn run_audited(&self, command: &str) -> String {
        run_audited(&self.app, command)
    }

    /// Publishes a new topic, which is refused until the leases of killed relays have expired.
    pub(super) async fn publish_move(&self, profile: &str) {
        eventually("the new topic is published", async || {
            let output = self.app.output(&["--profile", profile, "contracts", "publish"]);
            print!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success().then_some(())
        })
        .await;
    }

    /// The lines that a command prints with `--json`, whatever its exit code.
    pub(super) fn query(&self, command: &str) -> Vec<Value> {
        let arguments: Vec<_> = ["--json"].into_iter().chain(command.split(' ')).collect();
        let output = String::from_utf8(self.app.output(&arguments).stdout).unwrap();
        let lines = output.lines().map(serde_json::from_str);
        lines.collect::<Result<_, _>>().unwrap()
    }

    /// A process's `/readyz` response. Asking its socket costs far less than running `describe`.
    pub(super) fn readiness(&self, process: &Serving) -> Option<Value> {
        let socket = self.app.path().join(format!("run/{}.sock", process.id()));
        let mut stream = UnixStream::connect(socket).ok()?;
        write!(stream, "GET /readyz HTTP/1.0\r\nHost: relay\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
    }

    /// Waits until a process reports a finding with this code.
    pub(super) async fn await_finding(&self, process: &Serving, code: &str) {
        eventually(&format!("the finding {code}"), async || {
            let readiness = self.readiness(process)?;
            let mut reasons = readiness["reasons"].as_array()?.iter();
            reasons.any(|reason| reason["code"] == code).then_some(())
        })
        .await;
    }
}

fn as_user(url: &str, user: &str) -> String {
    testkit::postgres::with_login(url, user, "test")
}
