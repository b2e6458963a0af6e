//! `adopt apply` hands an outbox table over from a Debezium connector to the relay, and
//! `adopt revert` hands it back. Neither may lose a row or reorder a key, even if the command is
//! killed, times out or finds the connector failed.

use crate::EXIT_REJECTED;
use crate::adopt_fixture::{
    OUTBOX, adopt_command, application_url, connector_url, count, create_user, empty_app, execute,
    output, router_config, run_expecting_exit,
};
use crate::app::{PARTITIONS, TestApp, consumer, eventually, within};
use crate::connect::{CONNECT_LIMIT, Connect, records};
use application_core::debezium::ports::connect::{ConnectorAction, KafkaConnect as _};
use rdkafka::message::{Headers as _, Message as _};
use serde_json::{Value, json};
use sqlx::{Connection as _, PgConnection};
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use uuid::Uuid;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;
const SIGKILL: i32 = 9;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Publisher {
    Debezium,
    Relay,
}

const GUIDE: &str = include_str!("../../../docs/guides/migrating-from-debezium.md");
const WRITERS: usize = 4;
/// Few accounts, so that the writers contend for them.
const ACCOUNTS: u128 = 5;

/// A connector on the usual table, and the topic that it writes to.
struct DebeziumDeployment {
    connect: Connect,
    app: TestApp,
    topic: String,
}

/// The running service and consumer. Neither knows of Countersign.
struct Load {
    stop_writing: Arc<AtomicBool>,
    writers: JoinSet<Vec<Written>>,
    consumed: Arc<Mutex<Vec<Consumed>>>,
}

/// A committed event. Sorting orders the events by account, and then by the account's version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Written {
    account: String,
    version: i64,
    id: String,
}

/// A record that the consumer has read.
#[derive(Clone)]
struct Consumed {
    key: String,
    id: String,
    publisher: Publisher,
}

/// A process that ends with the test.
struct Background(Child);

impl DebeziumDeployment {
    async fn new() -> Self {
        Self::with(&[]).await
    }

    async fn with(properties: &[(&str, &str)]) -> Self {
        let app = empty_app().await;
        let connect = Connect::new(&app).await;
        let topic = format!("outbox.event.{}", app.topic);
        app.create_topic(&topic, PARTITIONS).await;

        let accounts = format!(
            "{OUTBOX}; CREATE TABLE account AS SELECT n::text AS id, 0::bigint AS version FROM generate_series(0, {ACCOUNTS}) n; \
             ALTER TABLE account ADD PRIMARY KEY (id)"
        );
        execute(&mut app.connect().await, &accounts).await;

        // Debezium creates its default publication, which is for all tables.
        connect.start(&app.topic, &router_config(&app, &app.topic, "outbox", properties)).await;
        Self { connect, app, topic }
    }

    fn plan(&self, connector: &str) {
        let app = &self.app;
        app.run(&["adopt", "plan", "outbox", "--connector", connector, "--brokers", &app.brokers]);
        app.run(&["migrate"]);
    }

    async fn insert(&self, text: &str) {
        let insert = format!(
            "INSERT INTO outbox VALUES (gen_random_uuid(), '{}', 'k', 'T', '\"{text}\"')",
            self.app.topic
        );
        execute(&mut self.app.connect().await, &insert).await;
    }

    /// The topic's values, once it has this many.
    async fn wait_for_values(&self, count: usize) -> Vec<String> {
        let records = records(&self.app, &self.topic, count).await;
        records
            .iter()
            .map(|record| serde_json::from_slice(record.value.as_ref().unwrap()).unwrap())
            .collect()
    }

    /// A command of the guide, as its reader's shell runs it.
    fn guide_command(&self, line: &str) -> Command {
        let binary = Path::new(env!("CARGO_BIN_EXE_countersign")).parent().unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("exec {line}")])
            .current_dir(self.app.path())
            .env("PATH", format!("{}:{}", binary.display(), std::env::var("PATH").unwrap()))
            .env("DATABASE_URL", &self.app.url)
            .env("KAFKA", &self.app.brokers)
            .env("CONNECTOR", connector_url(&self.connect, &self.app.topic));
        bash
    }
}

impl Load {
    async fn start(deployment: &DebeziumDeployment) -> Self {
        let (url, stop_writing) =
            (application_url(&deployment.app).await, Arc::new(AtomicBool::new(false)));
        let mut writers = JoinSet::new();
        for number in 0..WRITERS {
            writers.spawn(write(
                url.clone(),
                deployment.app.topic.clone(),
                number,
                stop_writing.clone(),
            ));
        }

        let consumed = Arc::new(Mutex::new(Vec::new()));
        let (consumer, log) = (
            consumer(&deployment.app.brokers, &deployment.topic, PARTITIONS),
            Arc::downgrade(&consumed),
        );

        // The thread ends when the `Load` is dropped.
        std::thread::spawn(move || {
            while let Some(log) = log.upgrade() {
                let Some(Ok(record)) = consumer.poll(Duration::from_millis(100)) else {
                    continue;
                };

                let text =
                    |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().to_vec()).unwrap();
                let headers: Vec<_> = record.headers().unwrap().iter().collect();
                let id = text(headers.iter().find(|header| header.key == "id").unwrap().value);
                let value: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
                assert_eq!(value["event"], id);

                let is_from_debezium =
                    headers.iter().any(|header| header.key.starts_with("__debezium."));
                let publisher =
                    if is_from_debezium { Publisher::Debezium } else { Publisher::Relay };
                log.lock().unwrap().push(Consumed { key: text(record.key()), id, publisher });
            }
        });
        Self { stop_writing, writers, consumed }
    }

    /// Waits until the consumer has got 200 more records from this publisher.
    async fn wait_for_records(&self, publisher: Publisher) {
        let count = || {
            self.consumed
                .lock()
                .unwrap()
                .iter()
                .filter(|record| record.publisher == publisher)
                .count()
        };
        let before = count();
        within(CONNECT_LIMIT, "records flow", async || (count() >= before + 200).then_some(()))
            .await;
    }

    /// Checks that every committed event was consumed once, in the order of its account's versions.
    async fn verify(self) {
        self.stop_writing.store(true, Ordering::Relaxed);
        let mut written = self.writers.join_all().await.concat();
        written.sort();
        within(CONNECT_LIMIT, "every event is consumed", async || {
            (self.consumed.lock().unwrap().len() >= written.len()).then_some(())
        })
        .await;

        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for Consumed { key, id, .. } in self.consumed.lock().unwrap().iter().cloned() {
            by_key.entry(key).or_default().push(id);
        }

        let consumed: Vec<_> = by_key.into_values().flatten().collect();
        assert_eq!(consumed.len(), written.len());
        for (consumed, Written { account, version, id }) in consumed.iter().zip(&written) {
            assert_eq!(consumed, id, "account {account}, version {version}");
        }
        println!("{} events were consumed once and in order", written.len());
    }
}

/// Inserts the event before it locks the account, as Hibernate does. Odd writers delete the row
/// again, and every twentieth transaction rolls back. Any error fails the test.
async fn write(url: String, route: String, number: usize, stop: Arc<AtomicBool>) -> Vec<Written> {
    let mut connection = PgConnection::connect(&url).await.unwrap();
    let mut written = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        // The random id also chooses the account, a pause of up to 15 ms, and the rollback.
        let id = Uuid::new_v4();
        let account = (id.as_u128() % ACCOUNTS).to_string();
        let mut tx = connection.begin().await.unwrap();
        let insert = format!(
            "INSERT INTO outbox VALUES ('{id}', '{route}', '{account}', 'Changed', '{}')",
            json!({ "event": id.to_string() })
        );
        execute(&mut tx, &insert).await;
        crate::pass(Duration::from_millis(u64::from(id.as_bytes()[0] % 16))).await;

        let update = sqlx::query_scalar(
            "UPDATE account SET version = version + 1 WHERE id = $1 RETURNING version",
        );
        let version = update.bind(&account).fetch_one(&mut *tx).await.unwrap();
        if number % 2 == 1 {
            execute(&mut tx, &format!("DELETE FROM outbox WHERE id = '{id}'")).await;
        }

        if id.as_bytes()[1].is_multiple_of(20) {
            tx.rollback().await.unwrap();
        } else {
            tx.commit().await.unwrap();
            written.push(Written { account, version, id: id.to_string() });
        }
    }
    written
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The commands of the first `sh` block under a heading of the guide.
fn guide_commands(heading: &str) -> Vec<&'static str> {
    let (_, section) = GUIDE.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, block) = section.split_once("```sh\n").unwrap();
    block.lines().take_while(|line| *line != "```").collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_migrates_a_running_service_and_back() {
    let deployment = DebeziumDeployment::new().await;
    let load = Load::start(&deployment).await;
    load.wait_for_records(Publisher::Debezium).await;

    let migration = guide_commands("Migrate");
    // The guide's migration must stay short.
    assert!(migration.len() <= 5, "{migration:?}");
    let mut background = Vec::new();
    for line in migration {
        match line.strip_suffix(" &") {
            Some(line) => background.push(Background(
                deployment.guide_command(line).stderr(Stdio::null()).spawn().unwrap(),
            )),
            None => println!(
                "$ {line}\n{}",
                run_expecting_exit(EXIT_SUCCESS, &mut deployment.guide_command(line))
            ),
        }
    }

    load.wait_for_records(Publisher::Relay).await;
    let status = deployment.connect.client.status(&deployment.app.topic).await.unwrap().unwrap();
    assert!(status.is_stopped());

    let slots = "pg_replication_slots WHERE database = current_database()";
    assert_eq!(count(&mut deployment.app.connect().await, slots).await, 0);

    for line in guide_commands("Go back to Debezium") {
        println!(
            "$ {line}\n{}",
            run_expecting_exit(EXIT_SUCCESS, &mut deployment.guide_command(line))
        );
    }

    load.wait_for_records(Publisher::Debezium).await;
    load.verify().await;
    assert!(deployment.app.run(&["adopt", "status"]).contains("no table is adopted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_sigkill_at_every_step_with_least_privilege() {
    let deployment = DebeziumDeployment::new().await;
    let (app, load) = (&deployment.app, Load::start(&deployment).await);
    load.wait_for_records(Publisher::Debezium).await;
    deployment.plan(&connector_url(&deployment.connect, &app.topic));

    let relay = create_user(app, "relay", "GRANT countersign_relay TO {user}").await;
    let owner = "GRANT countersign_operator, countersign_relay TO {user}; ALTER TABLE outbox OWNER TO {user}";
    let owner = create_user(app, "owner", owner).await;
    let _relay = app.serve_with("countersign.toml", &[("DATABASE_URL", &relay)]);

    let adopt = |action: &str| {
        let mut command = adopt_command(app, &[action, "outbox"]);
        command.env("DATABASE_URL", &owner);
        command
    };
    assert!(
        run_expecting_exit(EXIT_REJECTED, &mut adopt("apply"))
            .contains("needs the REPLICATION attribute")
    );
    execute(&mut app.connect().await, &format!("ALTER ROLE {}_owner REPLICATION", app.topic)).await;

    let kill_after_step = |action: &str, step: &str| {
        let killed = output(adopt(action).env("COUNTERSIGN_TEST_KILL_AFTER", step));
        assert_eq!(killed.status.signal(), Some(SIGKILL), "{step}: {killed:?}");
    };

    // An abort discards the held rows, and the connector publishes them from its slot.
    kill_after_step("apply", "install-trigger");
    let abort = ["cutover", "abort", "--reference", "CHG-1", "--reason", "test"];
    run_expecting_exit(EXIT_SUCCESS, app.command(&abort).env("DATABASE_URL", &owner));
    load.wait_for_records(Publisher::Debezium).await;

    for step in [
        "await-relay",
        "stop-connector",
        "install-trigger",
        "catch-up",
        "drop-slot",
        "release-rows",
    ] {
        kill_after_step("apply", step);
    }

    run_expecting_exit(EXIT_SUCCESS, &mut adopt("apply"));
    load.wait_for_records(Publisher::Relay).await;
    // A failed event would keep the connector from starting after the point of no return.
    let failed = "INSERT INTO countersign.outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id)
                  SELECT -1, 'HOLD', contract_id, destination, 'system', 'a' FROM countersign.outbox_contract LIMIT 1";
    execute(&mut app.connect().await, failed).await;
    assert!(run_expecting_exit(EXIT_REJECTED, &mut adopt("revert")).contains("have failed events"));

    execute(
        &mut app.connect().await,
        "DELETE FROM countersign.outbox_delivery WHERE position = -1",
    )
    .await;

    for step in [
        "create-slot",
        "remove-trigger",
        "drain",
        "position-connector",
        "start-connector",
        "finish",
    ] {
        kill_after_step("revert", step);
    }

    run_expecting_exit(EXIT_SUCCESS, &mut adopt("revert"));
    load.wait_for_records(Publisher::Debezium).await;
    load.verify().await;
}

/// An open transaction keeps `apply` from locking the table, so it undoes the handover and the
/// connector publishes `meanwhile`. The row `slow` was inserted earlier but commits later, so it
/// follows that one.
#[tokio::test(flavor = "multi_thread")]
async fn resumes_the_connector_when_the_lock_deadline_passes() {
    let deployment = DebeziumDeployment::new().await;
    let app = &deployment.app;
    deployment.insert("before").await;
    deployment.wait_for_values(1).await;
    deployment.plan(&connector_url(&deployment.connect, &app.topic));

    let _relay = app.serve();
    let mut open = app.connect().await;
    let insert = format!(
        "BEGIN; INSERT INTO outbox VALUES (gen_random_uuid(), '{}', 'k', 'T', '\"slow\"')",
        app.topic
    );
    execute(&mut open, &insert).await;

    // On a busy machine the deadline can pass while the connector stops, before the lock is tried.
    eventually("the handover gives up on the lock", async || {
        let printed = run_expecting_exit(
            EXIT_FAILURE,
            &mut adopt_command(app, &["apply", "outbox", "--deadline", "8"]),
        );
        printed.contains("an open transaction holds a lock on public.outbox").then_some(())
    })
    .await;
    deployment.insert("meanwhile").await;
    assert_eq!(deployment.wait_for_values(2).await, ["before", "meanwhile"]);

    execute(&mut open, "COMMIT").await;
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", "outbox"]));
    deployment.insert("after").await;
    assert_eq!(deployment.wait_for_values(4).await, ["before", "meanwhile", "slow", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_the_rows_that_a_failed_connector_left() {
    // The large row exceeds the connector's limit, which is lower than the topic's.
    let deployment =
        DebeziumDeployment::with(&[("producer.override.max.request.size", "20000")]).await;
    let (app, client) = (&deployment.app, &deployment.connect.client);
    deployment.insert("before").await;
    deployment.wait_for_values(1).await;

    let large = "x".repeat(30_000);
    let row = |text: &str| format!("(gen_random_uuid(), '{}', 'k', 'T', '\"{text}\"')", app.topic);
    let insert = format!("INSERT INTO outbox VALUES {}, {}", row("first"), row(&large));
    execute(&mut app.connect().await, &insert).await;
    within(CONNECT_LIMIT, "the connector fails", async || {
        client.status(&app.topic).await.ok()??.failure().map(drop)
    })
    .await;
    deployment.insert("while failed").await;

    deployment.plan(&connector_url(&deployment.connect, &app.topic));
    let _relay = app.serve();
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", "outbox"]));
    deployment.insert("after").await;
    let values = eventually("the last row arrives", async || {
        Some(deployment.wait_for_values(5).await).filter(|values| values.last().unwrap() == "after")
    })
    .await;

    // A failed task need not have committed its last offset, so its own records may be repeated.
    let mut first_seen = values;
    let mut seen = std::collections::BTreeSet::new();
    first_seen.retain(|value| seen.insert(value.clone()));
    assert!(first_seen == ["before", "first", &large, "while failed", "after"]);
}

/// With a file instead of the REST API, the operator stops the connector and passes its last
/// offset. The handover then reads only the one row after that offset from the slot.
#[tokio::test(flavor = "multi_thread")]
async fn takes_over_from_a_connector_that_the_operator_stops() {
    let deployment = DebeziumDeployment::new().await;
    let (app, client) = (&deployment.app, &deployment.connect.client);
    deployment.insert("published").await;
    deployment.wait_for_values(1).await;

    let config = router_config(app, &app.topic, "outbox", &[]);
    let file = json!({ "name": app.topic, "config": config.0 });
    std::fs::write(app.path().join("connector.json"), file.to_string()).unwrap();
    deployment.plan("connector.json");
    let plan = std::fs::read_to_string(app.path().join("adoptions/public.outbox.json")).unwrap();
    assert!(!plan.contains(config.get("database.password").unwrap()));
    let _relay = app.serve();

    within(CONNECT_LIMIT, "the connector stops", async || {
        let stopped = client.status(&app.topic).await.ok()??.is_stopped();
        if !stopped {
            client.apply(&app.topic, ConnectorAction::Stop).await.ok()?;
            crate::pass(Duration::from_secs(1)).await;
        }
        stopped.then_some(())
    })
    .await;

    let offsets = eventually("the offsets", async || client.offsets(&app.topic).await.ok()).await;
    let offset = json!(offsets[0].offset).to_string();
    deployment.insert("unpublished").await;
    let printed = run_expecting_exit(
        EXIT_SUCCESS,
        &mut adopt_command(app, &["apply", "outbox", "--offset", &offset]),
    );
    assert!(printed.contains("queued 1 rows"), "{printed}");

    deployment.insert("after").await;
    assert_eq!(deployment.wait_for_values(3).await, ["published", "unpublished", "after"]);

    let replan = ["adopt", "plan", "outbox", "--set", "route.by.field=type"];
    assert!(
        run_expecting_exit(EXIT_FAILURE, &mut app.command(&replan))
            .contains("pass --connector again")
    );
    execute(&mut app.connect().await, "DROP TABLE outbox").await;
    run_expecting_exit(
        EXIT_SUCCESS,
        &mut adopt_command(app, &["revert", "public.outbox", "--without-connector"]),
    );
    assert!(app.run(&["adopt", "status"]).contains("no table is adopted"));
}
