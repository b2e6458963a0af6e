//! `adopt apply` hands an outbox table over from Debezium to the relay, and reads the unsent rows
//! from the connector's replication slot; `adopt revert` hands it back. Each publishes every row or
//! refuses, whatever happened to the slot and the publication.

use crate::EXIT_REJECTED;
use crate::adopt_fixture::{
    adopt_command, connector_url, count, create_user, empty_app, execute, output, router_config,
    run_expecting_exit,
};
use crate::app::{Serving, TestApp, within};
use crate::connect::{CONNECT_LIMIT, Connect, records};
use application_core::debezium::ports::connect::{ConnectorConfig, KafkaConnect as _};
use serde_json::json;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;
const SIGKILL: i32 = 9;

/// An outbox table that is partitioned by the row's number `n`: 1, 2, and all the others.
const TABLE: &str = "CREATE TABLE outbox (id uuid DEFAULT gen_random_uuid(), aggregatetype text DEFAULT current_database(), \
        aggregateid text DEFAULT 'k', payload text, n integer) PARTITION BY RANGE (n); \
    CREATE TABLE outbox_1 PARTITION OF outbox FOR VALUES FROM (1) TO (2); \
    CREATE TABLE outbox_2 PARTITION OF outbox FOR VALUES FROM (2) TO (3); \
    CREATE TABLE outbox_3 PARTITION OF outbox FOR VALUES FROM (3) TO (100)";
const SLOTS: &str = "pg_replication_slots WHERE database = current_database()";

/// A partitioned table. Its topic, slot, publication and connector are named like the database.
struct Source {
    connect: Connect,
    app: TestApp,
}

impl Source {
    async fn new(setup: &str) -> Self {
        let app = empty_app().await;
        let connect = Connect::new(&app).await;
        let source = Self { connect, app };
        source.sql(&format!("{TABLE}; {setup}")).await;
        source
    }

    /// Runs statements in which `:name` stands for the database's name.
    async fn sql(&self, sql: &str) {
        execute(&mut self.app.connect().await, &sql.replace(":name", &self.app.topic)).await;
    }

    fn config(&self, properties: &[(&str, &str)]) -> ConnectorConfig {
        let properties = [&[(".route.topic.replacement", "${routedByValue}")], properties].concat();
        router_config(&self.app, &self.app.topic, "outbox.*", &properties)
    }

    /// Starts Debezium, and returns the connector's address.
    async fn start(&self, properties: &[(&str, &str)]) -> String {
        self.connect.start(&self.app.topic, &self.config(properties)).await;
        connector_url(&self.connect, &self.app.topic)
    }

    /// Leaves the slot of a connector that is down, and returns its file.
    async fn stopped_connector_file(&self) -> &'static str {
        self.sql("SELECT pg_create_logical_replication_slot(current_database(), 'pgoutput')").await;
        self.connector_file(&[])
    }

    /// Writes the connector's configuration to a file, and returns the file's name.
    fn connector_file(&self, properties: &[(&str, &str)]) -> &'static str {
        std::fs::write(
            self.app.path().join("c.json"),
            json!(self.config(properties).0).to_string(),
        )
        .unwrap();
        "c.json"
    }

    /// Runs `adopt plan`, asserts its exit code and returns its output.
    #[track_caller]
    fn plan(&self, code: i32, connector: &str) -> String {
        let mut plan = self.app.command(&["adopt", "plan", "outbox", "--connector", connector]);
        run_expecting_exit(
            code,
            plan.args(["--topic", &self.app.topic, "--brokers", &self.app.brokers]),
        )
    }

    fn serve(&self) -> Serving {
        self.app.run(&["migrate"]);
        self.app.serve_fast()
    }

    fn adopt(&self, action: &str) -> Command {
        adopt_command(&self.app, &[action, "outbox"])
    }

    #[track_caller]
    fn assert_refused(&self, action: &str, code: i32, reason: &str) {
        let printed = run_expecting_exit(code, &mut self.adopt(action));
        assert!(printed.contains(reason), "{printed}");
    }

    fn kill_after_step(&self, action: &str, step: &str) {
        let killed = output(self.adopt(action).env("COUNTERSIGN_TEST_KILL_AFTER", step));
        assert_eq!(killed.status.signal(), Some(SIGKILL), "{killed:?}");
    }

    /// Inserts the rows with these numbers, each of which is also its row's payload.
    async fn insert(&self, first: usize, last: usize) {
        self.sql(&format!(
            "INSERT INTO outbox (payload, n) SELECT n, n FROM generate_series({first}, {last}) n"
        ))
        .await;
    }

    /// Inserts the row `last`, and asserts that the topic has the rows from 1 to it, once and in
    /// order.
    async fn assert_published_through(&self, last: usize) {
        self.insert(last, last).await;
        let values = within(CONNECT_LIMIT, "the last row arrives", async || {
            let records = records(&self.app, &self.app.topic, 1).await;
            let values: Vec<usize> = records
                .iter()
                .map(|record| serde_json::from_slice(record.value.as_ref().unwrap()).unwrap())
                .collect();
            values.contains(&last).then_some(values)
        });
        assert_eq!(values.await, (1..=last).collect::<Vec<_>>());
    }

    async fn await_dropped_slot(&self) {
        let slot = format!("{SLOTS} AND slot_name = current_database()");
        let mut database = self.app.connect().await;
        within(CONNECT_LIMIT, "Debezium drops its slot", async || {
            (count(&mut database, &slot).await == 0).then_some(())
        })
        .await;
    }
}

/// `apply` copies the slot before it stops the connector, so it can still read rows 2 to 20 after
/// Debezium has dropped the original.
#[tokio::test(flavor = "multi_thread")]
async fn takes_over_from_a_connector_that_drops_its_slot() {
    let source = Source::new("").await;
    let connector = source
        .start(&[
            ("slot.drop.on.stop", "true"),
            ("publish.via.partition.root", "true"),
            ("table.include.list", "public.outbox"),
        ])
        .await;

    source.assert_published_through(1).await;
    assert!(source.plan(EXIT_SUCCESS, &connector).contains("? slot.drop.on.stop"));
    let _relay = source.serve();
    source.kill_after_step("apply", "stop-connector");
    source.await_dropped_slot().await;
    source.insert(2, 20).await;
    run_expecting_exit(EXIT_SUCCESS, &mut source.adopt("apply"));
    source.assert_published_through(21).await;
    assert_eq!(count(&mut source.app.connect().await, SLOTS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_restores_a_dropped_slot() {
    let source = Source::new("CREATE PUBLICATION :name FOR TABLE outbox").await;
    let connector = source.start(&[("slot.drop.on.stop", "true")]).await;
    source.assert_published_through(1).await;
    source.plan(EXIT_SUCCESS, &connector);

    let _relay = source.serve();
    source.kill_after_step("apply", "stop-connector");
    source.await_dropped_slot().await;
    source.insert(2, 5).await;
    source.kill_after_step("apply", "install-trigger");
    source.insert(6, 9).await;

    // The abort leaves only the connector's slot, from which Debezium publishes rows 2 to 9.
    source.app.run(&["cutover", "abort", "--reference", "CHG-1", "--reason", "test"]);
    assert_eq!(count(&mut source.app.connect().await, SLOTS).await, 1);

    source.assert_published_through(10).await;
}

/// Unless the publication publishes through the root table, Debezium sees rows under their
/// partitions' names. A table list with only `public.outbox` would skip them, so both `plan` and
/// `revert` refuse it.
#[tokio::test(flavor = "multi_thread")]
async fn the_table_list_must_match_the_partitions_in_both_directions() {
    let source = Source::new("").await;
    let heartbeats = format!("__debezium-heartbeat.{}", source.app.topic);
    source.app.create_topic(&heartbeats, 1).await;
    let connector = source.start(&[("heartbeat.interval.ms", "100")]).await;
    source.assert_published_through(1).await;

    let root = [("table.include.list", "public.outbox")];
    assert!(
        source
            .plan(EXIT_FAILURE, source.connector_file(&root))
            .contains("skip the rows of public.outbox_1, public.outbox_2")
    );

    source.plan(EXIT_SUCCESS, &connector);
    let _relay = source.serve();
    source.kill_after_step("apply", "stop-connector");
    source.insert(2, 19).await;
    run_expecting_exit(EXIT_SUCCESS, &mut source.adopt("apply"));
    source.assert_published_through(20).await;

    let config = source.config(&[root[0], (".table.field.event.key", "renamed")]);
    within(CONNECT_LIMIT, "the connector is changed", async || {
        source.connect.client.put_config(&source.app.topic, &config).await.ok()
    })
    .await;
    source.assert_refused("revert", EXIT_REJECTED, "skip the rows of public.outbox_1");
    source.assert_refused("revert", EXIT_REJECTED, "reads column renamed");
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_the_rows_of_dropped_and_detached_partitions() {
    let source = Source::new(
        "ALTER TABLE outbox_2 RENAME TO outbox_old; CREATE PUBLICATION :name FOR TABLE outbox",
    )
    .await;
    source.plan(EXIT_SUCCESS, source.stopped_connector_file().await);
    let _relay = source.serve();
    source.insert(1, 3).await;
    source.sql("DROP TABLE outbox_1; ALTER TABLE outbox DETACH PARTITION outbox_old").await;
    run_expecting_exit(EXIT_SUCCESS, &mut source.adopt("apply"));
    source.assert_published_through(4).await;
}

/// The slot has rows of dropped tables. `outbox_old` and `scratch` both had the outbox's columns,
/// so `apply` cannot tell which was a partition. For each, it stops and prints the SQL with which
/// the operator records the answer.
#[tokio::test(flavor = "multi_thread")]
async fn asks_about_relations_that_may_have_been_partitions() {
    let source = Source::new("ALTER TABLE outbox_2 RENAME TO outbox_old; CREATE TABLE scratch (LIKE outbox INCLUDING ALL); \
         CREATE TABLE orders (id integer); CREATE PUBLICATION :name FOR ALL TABLES").await;
    source.plan(EXIT_SUCCESS, source.stopped_connector_file().await);

    let _relay = source.serve();
    let owner = "GRANT countersign_operator, countersign_relay TO {user}; ALTER ROLE {user} REPLICATION; \
                 ALTER TABLE outbox OWNER TO {user}; ALTER TABLE outbox_3 OWNER TO {user}";
    let owner = create_user(&source.app, "owner", owner).await;
    source.insert(1, 3).await;
    source.sql("INSERT INTO scratch (payload) VALUES (0); INSERT INTO orders VALUES (0); DROP TABLE outbox_1, outbox_old, scratch, orders").await;

    for (relation, publish) in [("public.outbox_old", "true"), ("public.scratch", "false")] {
        let printed =
            run_expecting_exit(EXIT_FAILURE, source.adopt("apply").env("DATABASE_URL", &owner));
        let decision = printed
            .split('`')
            .find(|part| part.starts_with("INSERT") && part.contains(relation))
            .expect(&printed);
        source
            .sql(&format!("SET ROLE countersign_operator; {}", decision.replace("true", publish)))
            .await;
    }

    run_expecting_exit(EXIT_SUCCESS, source.adopt("apply").env("DATABASE_URL", &owner));
    source.assert_published_through(4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_an_offset_beyond_the_wal() {
    let source = Source::new("CREATE PUBLICATION :name FOR TABLE outbox").await;
    source.plan(EXIT_SUCCESS, source.stopped_connector_file().await);
    let _relay = source.serve();
    source.insert(1, 3).await;

    let far_future_lsn = 1_u64 << 60;
    let offset = json!({ "lsn": far_future_lsn, "lsn_commit": far_future_lsn }).to_string();
    assert!(
        run_expecting_exit(EXIT_REJECTED, source.adopt("apply").args(["--offset", &offset]))
            .contains("beyond the end of the WAL")
    );

    // An offset from Kafka Connect is checked when the slot is read.
    source.kill_after_step("apply", "install-trigger");
    let read = sqlx::query(
        "SELECT countersign.queue_unpublished_rows('public.outbox', 'FFFF/0', NULL, NULL, 0)",
    );
    let error = read.execute(&mut source.app.connect().await).await.unwrap_err();
    assert!(error.to_string().contains("beyond the end of the WAL"), "{error}");

    run_expecting_exit(EXIT_SUCCESS, &mut source.adopt("apply"));
    source.assert_published_through(4).await;
}

/// The publication or the trigger is damaged between two steps of a handover. The resumed command
/// must notice that before a step that it cannot undo, because rows would otherwise have no
/// publisher.
#[tokio::test(flavor = "multi_thread")]
async fn irreversible_steps_check_the_next_publisher() {
    let source = Source::new("CREATE PUBLICATION :name FOR TABLE outbox").await;
    source.plan(EXIT_SUCCESS, source.stopped_connector_file().await);
    let _relay = source.serve();
    source.kill_after_step("apply", "install-trigger");
    source.sql("ALTER PUBLICATION :name SET TABLE outbox_1, outbox_2").await;
    source.assert_refused("apply", EXIT_FAILURE, "does not carry the inserts of public.outbox_3");
    source.sql("ALTER PUBLICATION :name SET TABLE outbox").await;

    source.kill_after_step("apply", "catch-up");
    source.sql("DROP TRIGGER countersign_adopt ON outbox").await;
    source.assert_refused("apply", EXIT_FAILURE, "has been restored");

    // The connector's slot and the handover's copy of it both remain.
    assert_eq!(count(&mut source.app.connect().await, SLOTS).await, 2);
    run_expecting_exit(EXIT_SUCCESS, &mut source.adopt("apply"));

    source.kill_after_step("revert", "create-slot");
    source.sql("DROP PUBLICATION :name CASCADE").await;
    source.assert_refused("revert", EXIT_FAILURE, "does not carry the inserts");
    source.assert_published_through(1).await;
    assert_eq!(count(&mut source.app.connect().await, SLOTS).await, 0);
}

/// The relay does not forward `pg_logical_emit_message` events, so their consumers would silently
/// stop getting them. The plan passes if the connector's exclude list matches their prefix,
/// `audit`.
#[tokio::test(flavor = "multi_thread")]
async fn plan_refuses_a_connector_that_forwards_messages() {
    const REMARK: &str =
        "! message.prefix.include.list: the connector also forwards pg_logical_emit_message";
    let source = Source::new("CREATE PUBLICATION :name FOR TABLE outbox").await;
    let (app, connector_file) = (&source.app, source.stopped_connector_file().await);
    let topic = format!("{}.message", app.topic);
    app.create_topic(&topic, 1).await;

    let emit = "SELECT pg_logical_emit_message(true, 'audit', 'event')";
    source.sql(&format!("SET synchronous_commit = on; {emit}")).await;
    assert!(source.plan(EXIT_FAILURE, connector_file).contains(REMARK));

    source.plan(
        EXIT_SUCCESS,
        source.connector_file(&[("message.prefix.exclude.list", "a{1,2}udit")]),
    );
    assert_eq!(count(&mut app.connect().await, SLOTS).await, 1);

    // A user that cannot read the slot learns it from Kafka Connect.
    let connector = source.start(&[]).await;
    source.sql(emit).await;
    within(CONNECT_LIMIT, "the message is forwarded", async || {
        source.connect.client.topics(&app.topic).await.ok()?.contains(&topic).then_some(())
    })
    .await;

    let reader = create_user(app, "reader", "GRANT SELECT ON outbox TO {user}").await;
    let mut plan = app.command(&["adopt", "plan", "outbox", "--connector", &connector]);
    assert!(run_expecting_exit(EXIT_FAILURE, plan.env("DATABASE_URL", reader)).contains(REMARK));
}
