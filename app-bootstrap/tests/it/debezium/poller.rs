//! `countersign adopt` takes over an outbox table from a team's own poller without losing a row or
//! failing an insert. It imports the rows, fences the table so that the poller cannot update it,
//! and switches to the relay. A later row that cannot become an event is quarantined.
//!
//! The table `outbox` and its view `outbox_records` are in `poller/table.sql`. Row ids count from 1
//! in order of insertion, and row N becomes the event `outbox-N`. Only rows of the default `kind`,
//! `order`, go to a topic that the adoption's plan knows.

use crate::app::{LIMIT, PARTITIONS, Serving, TestApp, consumer, eventually};
use rdkafka::Message as _;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const GUIDE: &str = include_str!("../../../../docs/guides/migrating-from-a-poller.md");
const AUDIT_FLAGS: &str = "--reference CHG-1 --reason test --approval CHG-1";
const EVENT_COUNT: &str = "SELECT count(*)::text FROM countersign.outbox_event";
const SIGKILL: i32 = 9;

/// An application with a polled outbox table, a plan for adopting it, and a running relay.
struct PolledTable {
    /// Declared first, so that it ends before its log is deleted.
    _relay: Serving,
    app: TestApp,
    admin: PgConnection,
    /// The role that owns the table, and with the suffix `_app` the one that may only insert.
    owner: String,
}

impl PolledTable {
    /// `rows` are the `(aggregate, body, state)` of the existing rows.
    async fn new(rows: &str) -> Self {
        let app = TestApp::ready().await;
        let (mut admin, owner) = (app.connect().await, app.topic.clone());
        let topic = format!("{owner}.polled");
        app.create_topic(&topic, PARTITIONS).await;

        let setup = format!(
            "CREATE ROLE {owner} LOGIN PASSWORD 'owner' IN ROLE countersign_operator; CREATE ROLE {owner}_app;
             GRANT CREATE ON SCHEMA public TO {owner}; SET ROLE {owner}; {}
             GRANT INSERT ON outbox TO {owner}_app; GRANT USAGE ON outbox_id_seq TO {owner}_app;
             INSERT INTO outbox (aggregate, body, state) {rows}; RESET ROLE",
            include_str!("../poller/table.sql").replace("TOPIC", &topic)
        );
        admin.execute(AssertSqlSafe(setup)).await.unwrap();
        plan(&app, NO_QUIET_PERIOD);
        let _relay = app.serve();
        Self { _relay, app, admin, owner }
    }

    /// A command that runs as the table's owner.
    fn command(&self, arguments: &str) -> Command {
        let mut url = url::Url::parse(&self.app.url).unwrap();
        url.set_username(&self.owner).unwrap();
        url.set_password(Some("owner")).unwrap();

        // Insert the option after the command's first word.
        let arguments = arguments.replacen(' ', " --database secret://env/OWNER_URL ", 1);
        let arguments = format!("{arguments} {AUDIT_FLAGS}");
        let mut command = self.app.command(&arguments.split(' ').collect::<Vec<_>>());
        command.env("OWNER_URL", url.as_str());
        command
    }

    /// Whether a command succeeded, and all of its output.
    fn outcome(&self, arguments: &str) -> (bool, String) {
        let output = self.command(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat());
        (output.status.success(), text.unwrap())
    }

    #[track_caller]
    fn assert_succeeds(&self, arguments: &str) -> String {
        let (succeeded, text) = self.outcome(arguments);
        assert!(succeeded, "{text}");
        text
    }

    #[track_caller]
    fn assert_fails(&self, arguments: &str, reason: &str) {
        let (succeeded, text) = self.outcome(arguments);
        assert!(!succeeded && text.contains(reason), "{text}");
    }

    fn start_apply(&self) -> Child {
        let mut apply = self.command("adopt apply outbox");
        apply.stderr(Stdio::null()).spawn().unwrap()
    }

    /// Runs `adopt apply` with a test hook that kills it after the named step.
    #[track_caller]
    fn apply_until_killed_after(&self, step: &str) {
        let mut apply = self.command("adopt apply outbox");
        let output = apply.env("COUNTERSIGN_TEST_KILL_AFTER", step).output().unwrap();
        assert_eq!(output.status.signal(), Some(SIGKILL), "{output:?}");
    }

    /// Runs statements as the administrator, and returns the first column of their rows.
    async fn sql(&mut self, sql: &str) -> Vec<String> {
        let rows = self.admin.fetch_all(AssertSqlSafe(sql)).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    async fn await_value(&mut self, sql: &str, expected: &str) {
        eventually(sql, async || (self.sql(sql).await == [expected]).then_some(())).await;
    }

    async fn is_fenced(&mut self, statement: &'static str) -> bool {
        let result = self.admin.execute(statement).await;
        result.is_err_and(|error| error.to_string().contains("Countersign publishes this table"))
    }

    /// Asserts that the topic has exactly the bodies of these rows under their keys, in order.
    async fn assert_delivered(&mut self, condition: &str) {
        let rows =
            format!("SELECT aggregate || ' ' || body FROM outbox WHERE {condition} ORDER BY id");
        let expected = self.sql(&rows).await;
        let acknowledged = "SELECT count(*)::text FROM countersign.outbox_status WHERE state = 'DELIVERY_RECORDED'";
        self.await_value(acknowledged, &expected.len().to_string()).await;

        let reader = consumer(&self.app.brokers, &format!("{}.polled", self.owner), PARTITIONS);
        let (mut found, deadline) = (Vec::new(), Instant::now() + LIMIT);
        while found.len() < expected.len() {
            assert!(Instant::now() < deadline, "{} records", found.len());
            if let Some(Ok(record)) = reader.poll(Duration::from_millis(100)) {
                let line = [record.key().unwrap(), record.payload().unwrap()].join(&b' ');
                found.push(String::from_utf8(line).unwrap());
            }
        }
        assert_eq!(by_key(&found), by_key(&expected));

        // Imported rows have no delivery history, which must not make reconciliation (the search
        // for lost events) report them as missing.
        let reconcile = "SELECT countersign.reconcile(destination, false, 10000)::text FROM countersign.outbox_destination";
        let result = "SELECT format('%s behind, %s missing', count(behind), sum(missing)) FROM countersign.reconciliation_status()";
        eventually("every event is accounted for", async || {
            self.sql(reconcile).await;
            (self.sql(result).await == ["0 behind, 0 missing"]).then_some(())
        })
        .await;
    }
}

const NO_QUIET_PERIOD: u32 = 0;

/// Plans the adoption. The table is fenced only after the poller has been idle for `quiet_seconds`.
fn plan(app: &TestApp, quiet_seconds: u32) {
    let plan = format!("adopt plan outbox --view outbox_records --quiet-seconds {quiet_seconds}");
    app.run(&plan.split(' ').collect::<Vec<_>>());
}

/// Groups lines of the form `KEY BODY` by key, and keeps their order.
fn by_key(lines: &[String]) -> BTreeMap<&str, Vec<&str>> {
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (key, body) in lines.iter().filter_map(|line| line.split_once(' ')) {
        keys.entry(key).or_default().push(body);
    }
    keys
}

/// Inserts as the application does, at every isolation level, until the flag is cleared.
/// No insert may fail.
async fn insert_continually(mut connection: PgConnection, role: String, running: Arc<AtomicBool>) {
    connection.execute(AssertSqlSafe(format!("SET ROLE {role}"))).await.unwrap();
    for number in (0..).take_while(|_| running.load(Ordering::Relaxed)) {
        let isolation =
            ["READ COMMITTED", "REPEATABLE READ", "READ COMMITTED", "SERIALIZABLE"][number % 4];
        let insert = format!(
            "BEGIN ISOLATION LEVEL {isolation}; \
             INSERT INTO outbox (aggregate, body) VALUES ('key-{}', 'new {number}'); SELECT pg_sleep(0.01); COMMIT",
            number % 7
        );
        connection.execute(AssertSqlSafe(insert)).await.unwrap();
    }
}

/// `adopt apply` is killed at several steps while the application inserts, and each run continues
/// the previous one. Rows that the poller sent are not sent again. Its `DEAD` and `SENDING` rows
/// become failed events, which block their aggregates until they are requeued.
#[tokio::test(flavor = "multi_thread")]
async fn adopts_under_load_despite_sigkill_and_hands_back() {
    // Rows 1 to 3000 share seven keys, and the poller has sent the first 1500. Rows 3001 and 3003
    // are dead and stuck in flight, and each has a new row of its key behind it.
    let mut polled = PolledTable::new(
        "SELECT 'key-' || n % 7, 'old ' || n, \
         CASE WHEN n <= 1500 THEN 'SENT' WHEN n % 10 = 0 THEN 'RETRY' ELSE 'NEW' END
           FROM generate_series(1, 3000) n
          UNION ALL VALUES ('dead', '1', 'DEAD'), ('dead', '2', 'NEW'), ('stuck', '1', \
          'SENDING'), ('stuck', '2', 'NEW')",
    )
    .await;

    let running = Arc::new(AtomicBool::new(true));
    let (connection, role) = (polled.app.connect().await, format!("{}_app", polled.owner));
    let writer = tokio::spawn(insert_continually(connection, role, Arc::clone(&running)));

    // An uncommitted row stops the import in the middle of a batch, where it is killed.
    let imported = "SELECT count(*)::text FROM countersign.outbox_polled_row";
    let mut blocker = polled.app.connect().await;

    // Each pair is the blocked row, and the number of rows that are imported before its batch.
    for (row, before) in [(1200, "1000"), (2900, "2499")] {
        let block = format!(
            "BEGIN; INSERT INTO countersign.outbox_polled_row VALUES ('{row}', 0, '', '', '')"
        );
        blocker.execute(AssertSqlSafe(block)).await.unwrap();

        let mut apply = polled.start_apply();
        polled.await_value(imported, before).await;
        apply.kill().unwrap();
        apply.wait().unwrap();
        blocker.execute("ROLLBACK").await.unwrap();

        if row == 1200 {
            // The poller still runs: it sends a row, a person queues one again, and cleanup deletes
            // another.
            let poller = "UPDATE outbox SET state = 'SENT' WHERE id = 1501; UPDATE outbox SET state = 'NEW' WHERE id = 5; \
                          DELETE FROM outbox WHERE id = 6";
            polled.sql(poller).await;
            polled.apply_until_killed_after("fence");
        }
    }

    assert!(polled.is_fenced("UPDATE outbox SET state = 'SENT' WHERE id = 2000").await);
    assert!(polled.is_fenced("DELETE FROM outbox WHERE id = 1").await);

    polled.apply_until_killed_after("import-rest");
    // The relay has sent no batch before the switch.
    assert_eq!(polled.sql("SELECT count(*)::text FROM countersign.outbox_window").await, ["0"]);
    polled.apply_until_killed_after("switch");
    polled.assert_succeeds("adopt apply outbox");

    // Let the application insert 20 more rows after the switch.
    let last = polled.sql("SELECT (max(id) + 20)::text FROM outbox").await.remove(0);
    polled.await_value(&format!("SELECT (max(id) > {last})::text FROM outbox"), "true").await;
    running.store(false, Ordering::Relaxed);
    writer.await.unwrap();

    // The poller's sent rows count as published without proof, and the deleted row 6 is gone.
    // Rows 3001 and 3003 have failed and may have been sent, so 3002 and 3004 are still pending.
    let states = "SELECT concat_ws(' ', event_id, state, certainty) FROM countersign.outbox_status \
                   WHERE event_id IN ('outbox-1', 'outbox-6', 'outbox-1501') OR event_id ~ '-300[1-4]$' ORDER BY position";
    assert_eq!(
        polled.sql(states).await,
        [
            "outbox-1 LEGACY_RECORDED_UNVERIFIED",
            "outbox-1501 LEGACY_RECORDED_UNVERIFIED",
            "outbox-3001 EXHAUSTED INDETERMINATE",
            "outbox-3002 READY",
            "outbox-3003 HOLD INDETERMINATE",
            "outbox-3004 READY",
        ]
    );

    let audited = "SELECT subject FROM countersign.outbox_audit WHERE act = 'hold_in_flight_row'";
    assert_eq!(polled.sql(audited).await, ["outbox-3003"]);
    assert_eq!(polled.sql(imported).await, ["0"]);

    polled.assert_delivered("state <> 'SENT' AND aggregate LIKE 'key-%'").await;
    for id in ["outbox-3001", "outbox-3003"] {
        polled.app.run(&["events", "requeue", id, "--reference", "CHG-1", "--reason", "test"]);
    }

    polled.assert_delivered("state <> 'SENT'").await;
    polled.app.run(&["adopt", "status"]);

    // Updates stay fenced after the adoption, but old rows can be deleted again.
    assert!(polled.is_fenced("UPDATE outbox SET state = 'SENT' WHERE id = 2000").await);
    polled.sql("DELETE FROM outbox WHERE id = 1").await;

    // Revert the adoption with the guide's SQL. The poller then finds only the row that the relay
    // never had.
    polled.assert_succeeds("adopt revert outbox");
    polled.sql("INSERT INTO outbox (aggregate, body) VALUES ('key-0', 'for the poller')").await;

    let (_, sql) = GUIDE.rsplit_once("```sql\n").unwrap();
    let sql = sql.split_once("```").unwrap().0;
    polled.sql(&format!("SET ROLE {}; {sql} RESET ROLE", polled.owner)).await;
    let poll = "UPDATE outbox SET state = 'SENDING' WHERE state <> 'SENT' RETURNING body";
    assert_eq!(polled.sql(poll).await, ["for the poller"]);

    // The revert leaves no trigger function behind.
    let functions = "SELECT proname::text FROM pg_proc WHERE pronamespace = 'public'::regnamespace";
    assert_eq!(polled.sql(functions).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_rows_that_it_cannot_import_and_an_abort_restores_the_poller() {
    let mut polled =
        PolledTable::new("VALUES ('a', '1', 'SENT'), ('a', '2', 'NEW'), ('a', '3', 'PAUSED')")
            .await;
    polled.sql("INSERT INTO outbox (kind, aggregate, body) VALUES ('invoice', 'b', '1')").await;
    polled.assert_fails("adopt apply outbox", r#"1 rows with the unknown status "PAUSED""#);
    polled.assert_fails(
        "adopt apply outbox",
        r#"1 rows for the topic "invoice", which is not in the plan"#,
    );
    assert_eq!(polled.sql(EVENT_COUNT).await, ["0"]);
    polled.sql("UPDATE outbox SET state = 'NEW', kind = 'order' WHERE id > 2").await;

    // A body that is too large for an event.
    polled.sql("UPDATE outbox SET body = repeat('x', 2000000) WHERE id = 4").await;
    polled.assert_fails(
        "adopt apply outbox",
        "row '4' of view public.outbox_records cannot be imported",
    );
    polled.assert_succeeds("cutover abort");
    polled.sql("UPDATE outbox SET body = '1' WHERE id = 4").await;

    polled.apply_until_killed_after("import-rest:recorded");
    polled.sql("INSERT INTO outbox (aggregate, body) VALUES ('a', '4')").await;
    // The replica role disables the fence's trigger, so an imported row changes.
    let behind_the_fence = "SET session_replication_role = replica; UPDATE outbox SET body = 'changed' WHERE id = 2; \
                            RESET session_replication_role";
    polled.sql(behind_the_fence).await;
    polled.assert_fails("adopt apply outbox", "has 4 rows and 4 were imported; row '2' differs");
    polled.assert_succeeds("cutover abort");

    // The abort removes everything that was imported, and the table's triggers.
    let leftovers = "SELECT ((SELECT count(*) FROM countersign.outbox_event) + (SELECT count(*) FROM countersign.outbox_parked) \
                      + (SELECT count(*) FROM countersign.outbox_delivery) + (SELECT count(*) FROM countersign.outbox_adopted_row) \
                      + (SELECT count(*) FROM pg_trigger WHERE tgrelid = 'outbox'::regclass))::text";
    assert_eq!(polled.sql(leftovers).await, ["0"]);

    // The poller is not fenced until it has been quiet for as long as the plan says.
    let quiet_seconds = 3600;
    plan(&polled.app, quiet_seconds);
    let mut apply = polled.start_apply();
    let waits_for_poller =
        "SELECT count(*)::text FROM countersign.cutover WHERE progress LIKE '%stop the poller%'";
    polled.await_value(waits_for_poller, "1").await;
    polled.sql("UPDATE outbox SET state = 'SENT' WHERE id = 2").await;

    apply.kill().unwrap();
    apply.wait().unwrap();
    polled.assert_succeeds("cutover abort");
    plan(&polled.app, NO_QUIET_PERIOD);
    polled.assert_succeeds("adopt apply outbox");
    polled.assert_delivered("state <> 'SENT'").await;
}

/// A row is published as it is at commit, so a draft that its transaction updates or deletes is
/// never sent. Three rows are quarantined instead of failing their inserts: one that is already
/// `SENT`, one for an unplanned topic, and one that is inserted while the view is missing.
#[tokio::test(flavor = "multi_thread")]
async fn no_insert_fails_after_the_adoption() {
    let mut polled = PolledTable::new("VALUES ('a', '1', 'NEW')").await;
    polled.assert_succeeds("adopt apply outbox");
    for transaction in [
        "INSERT INTO outbox (aggregate, body) VALUES ('a', 'draft'); UPDATE outbox SET body = '2' WHERE body = 'draft'",
        "SAVEPOINT s; INSERT INTO outbox (aggregate, body) VALUES ('a', 'draft'); RELEASE s; UPDATE outbox SET body = '3' WHERE body = 'draft'",
        "INSERT INTO outbox (aggregate, body) VALUES ('a', 'withdrawn'); DELETE FROM outbox WHERE body = 'withdrawn'",
        "INSERT INTO outbox (aggregate, body, state) VALUES ('b', '1', 'SENT')",
        "INSERT INTO outbox (aggregate, body, kind) VALUES ('c', '1', 'invoice')",
        "ALTER VIEW outbox_records RENAME TO gone; INSERT INTO outbox (aggregate, body) VALUES ('d', '1')",
        "ALTER VIEW gone RENAME TO outbox_records; DROP TRIGGER countersign_adopt ON outbox",
    ] {
        polled.sql(&format!("BEGIN; {transaction}; COMMIT")).await;
    }

    let quarantined =
        "SELECT count(*)::text FROM countersign.outbox_adopted_row WHERE state = 'QUARANTINED'";
    polled.await_value(quarantined, "3").await;
    let status = String::from_utf8(polled.app.output(&["adopt", "status"]).stdout).unwrap();
    for reason in [r#"status "PUBLISHED""#, r#""invoice" is not in the plan"#, "SQLSTATE 42P01"] {
        assert!(status.contains(reason), "{status}");
    }

    // Row 5 is the one that was inserted as `SENT`. The last transaction above dropped the trigger.
    polled.assert_succeeds("adopt discard outbox 5");
    assert!(polled.assert_succeeds("adopt apply outbox").contains("restored its trigger"));
    polled.sql("INSERT INTO outbox (aggregate, body) VALUES ('a', '4')").await;
    polled.assert_delivered("aggregate = 'a'").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_the_source_rows_and_the_quarantined_ones() {
    let mut polled =
        PolledTable::new("VALUES ('a', 'Secret Name', 'SENT'), ('b', 'Public Name', 'NEW')").await;
    polled.assert_succeeds("adopt apply outbox");
    let rows = "INSERT INTO outbox (aggregate, body, kind) VALUES ('a', 'Secret Name', 'order'), ('a', 'Secret Name', 'invoice')";
    polled.sql(rows).await;

    let quarantined =
        "SELECT count(*)::text FROM countersign.outbox_adopted_row WHERE state = 'QUARANTINED'";
    polled.await_value(quarantined, "1").await;
    let result = crate::history::erasure::erase(&polled.app, "--aggregate a").await;
    // The aggregate's three rows in `outbox`, and the quarantined copy of the last.
    assert_eq!(result["erased"]["sourceRows"], 4, "{result}");
    assert!(!crate::history::erasure::dump_contains(&polled.app, "Secret Name"));
    assert_eq!(polled.sql("SELECT body FROM outbox").await, ["Public Name"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn inserts_survive_a_renamed_id_column() {
    let mut polled = PolledTable::new("VALUES ('a', '1', 'PENDING')").await;
    polled.assert_succeeds("adopt apply outbox");
    polled.sql("ALTER TABLE outbox RENAME id TO number").await;
    polled.sql("INSERT INTO outbox (aggregate, body) VALUES ('b', '2')").await;
    assert_eq!(
        polled.sql("SELECT state FROM countersign.outbox_adopted_row").await,
        ["QUARANTINED"]
    );

    polled.app.run(&["adopt", "plan", "outbox", "--rename-column", "id=number"]);
    polled.assert_succeeds("adopt apply outbox");
    polled.sql("INSERT INTO outbox (aggregate, body) VALUES ('a', '3')").await;
    polled.sql("ALTER TABLE outbox RENAME number TO id").await;
    polled.assert_delivered("aggregate = 'a'").await;
}
