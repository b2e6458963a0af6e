//! `countersign migrate` imports a database with layout 1 (the tables of commit 13cdc63). Every
//! event keeps its bytes, and delivery resumes in order. The tests write the old rows with that
//! commit's own statements, whose arguments are separated by ` | `. An event's id is its aggregate,
//! named after its intended state, and its sequence.

use super::{Event, PAYLOAD, SCHEMA_HASH, fixture, statement};
use crate::app::{TestApp, eventually};
use crate::release::read;
use crate::service::{query, run_action};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

/// The old relay's claim token.
const CLAIM_TOKEN: &str = "'0123456789abcdef'";
/// The audit arguments of an operator's action: operator, reason code, reason and reference.
const AUDIT_ARGUMENTS: &str = "'ada' | 'TEST' | 'before the upgrade' | 'INC-1'";
/// How long the old relay may retry or requeue an event: 15 minutes.
const RETRY_WINDOW_MICROS: u32 = 900_000_000;
/// A lease that has expired by the next statement.
const EXPIRED_LEASE_MICROS: u32 = 1;
/// A lease that lasts until an attempt's outcome is recorded.
const ATTEMPT_LEASE_MICROS: u32 = 60_000_000;
/// A lease that outlasts the test.
const LONG_LEASE_MICROS: u32 = 200_000_000;

/// The old events that the new table lacks, or has with other content.
const CHANGED_EVENTS: &str = "
    SELECT event_id FROM (
        SELECT event_id, partition_key_text, envelope_bytes, envelope_sha256, created_at FROM outbox_event
        EXCEPT SELECT event_id, partition_key_text, envelope_bytes, envelope_sha256, created_at FROM countersign.outbox_event
    ) AS changed";

/// A database with layout 1, and the old release's way of writing to it.
struct Layout1Database {
    app: TestApp,
    connection: PgConnection,
}

impl Layout1Database {
    async fn new() -> Self {
        let app = TestApp::new().await;
        std::fs::remove_file(app.path().join("countersign.toml")).unwrap();
        std::fs::remove_dir_all(app.path().join("messaging")).unwrap();
        let profile = fixture("config/profiles/local-kafka-window.toml");
        app.run(&["config", "convert", profile.to_str().unwrap()]);

        let converted = read(app.path().join("countersign.toml"));
        let brokers = converted.lines().find(|line| line.starts_with("brokers"));
        app.edit(brokers.unwrap(), &format!("brokers = [{:?}]", app.brokers));
        app.edit("portfolio.domain-events.v1", &app.topic);
        let connection = app.connect().await;
        let mut old = Self { app, connection };
        old.install(r#""Old outbox""#).await;
        old
    }

    /// Creates the layout 1 tables in a new schema, which becomes the connection's default.
    async fn install(&mut self, schema: &str) {
        self.run(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}")).await;
        self.run("CREATE TABLE countersign_migration (version bigint PRIMARY KEY)").await;
        self.run(&read(fixture("postgres/migrations.sql"))).await;
    }

    async fn run(&mut self, sql: &str) {
        self.connection.execute(AssertSqlSafe(sql)).await.unwrap();
    }

    /// Runs SQL that must fail, and returns the error.
    async fn error(&mut self, sql: &str) -> String {
        let result = self.connection.execute(AssertSqlSafe(sql)).await;
        result.unwrap_err().to_string()
    }

    async fn column(&mut self, sql: &str) -> Vec<String> {
        let rows = self.connection.fetch_all(AssertSqlSafe(sql)).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    async fn append(&mut self, ids: &str) {
        let appends: String = ids.split(' ').map(|id| append(&Event::named(id))).collect();
        self.run(&appends).await;
    }

    /// Claims an event and records how the attempt ended.
    async fn attempt(&mut self, id: &str, state: &str, outcome: &str) {
        self.run(&(claim(id, ATTEMPT_LEASE_MICROS) + &record_outcome(id, state, outcome))).await;
    }

    /// An operator's action that moves an event from one state to another. `rest` is two arguments:
    /// the approval, and the id of the compensating event.
    async fn dispose(&mut self, id: &str, from: &str, to: &str, disposition: &str, rest: &str) {
        let arguments = format!(
            "{} | '{from}' | '{to}' | false | NULL | '{disposition}' | {AUDIT_ARGUMENTS} | {rest}",
            current(id)
        );
        self.run(&statement("postgres/dispose", &arguments)).await;
    }

    /// Pauses the delivery of an event or of an ordering key, which layout 1 calls a fence.
    async fn fence(&mut self, kind: &str, subject: &str) {
        let audit = format!("'FENCE_RAISED' | '{subject}' | {AUDIT_ARGUMENTS} | NULL");
        let raise = statement("postgres/raise_fence", &format!("'{kind}' | '{subject}'"));
        self.run(&(raise + &statement("postgres/audit_authority", &audit))).await;
    }

    fn show(&self, id: &str) -> Value {
        query(&self.app, &format!("events show {id}")).remove(0)
    }

    fn run_expecting_failure(&self, arguments: &[&str]) -> String {
        let output = self.app.output(arguments);
        assert!(!output.status.success(), "{arguments:?} succeeded");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    /// The ids in the topic, in order within each aggregate.
    async fn delivered(&self, count: usize) -> Vec<String> {
        let mut records = self.app.records(count).await;
        records.sort_by_key(|record| record["aggregate"]["id"].to_string());
        let id = |record: &Value| record["eventId"].as_str().unwrap().to_owned();
        records.iter().map(id).collect()
    }
}

/// The old append statement. The time is split into seconds and, as the last argument,
/// milliseconds. The same hash fills all four schema and catalog hashes, and `true` requires order.
fn append(event: &Event) -> String {
    let bytes = |hex: &str| format!("'\\x{hex}'");
    let occurred = format!("extract(epoch FROM {}::timestamptz)", event.literal("/occurredAt"));
    let arguments = format!(
        "{} | floor({occurred}) | {} | {} | {} | {schema} | {schema} | {schema} | {schema} | true | 'polling' | {RETRY_WINDOW_MICROS} \
         | ({occurred} - floor({occurred})) * 1000",
        event.identity(),
        event.context(),
        bytes(&event.hex()),
        bytes(&event.hash()),
        schema = bytes(SCHEMA_HASH),
    );
    statement("postgres/append_event", &arguments)
}

/// The event's id, current generation and row version.
fn current(id: &str) -> String {
    let row =
        format!("FROM outbox_delivery WHERE event_id = '{id}' AND authority_status = 'CURRENT'");
    format!("'{id}' | SELECT delivery_generation {row} | SELECT row_version {row}")
}

/// The statement with which the old relay claims an event for one attempt.
fn claim(id: &str, lease_micros: u32) -> String {
    let (deadline_margin_micros, max_attempts) = (0, 5);
    // `'p1'` is the producer's generation. `false | NULL` says that no expired claim is taken over.
    let arguments = format!(
        "{} | {CLAIM_TOKEN} | 'relay' | {lease_micros} | {deadline_margin_micros} | {max_attempts} | 'attempt-{id}' | 'p1' | sha256({CLAIM_TOKEN}) | false | NULL",
        current(id)
    );
    statement("postgres/claim", &arguments)
}

/// The statement that ends an attempt in `state`, with an [`accepted`] or [`failed`] outcome.
fn record_outcome(id: &str, state: &str, outcome: &str) -> String {
    let (generation, retry_delay_micros) = (1, 1000);
    let arguments = format!(
        "'{id}' | {generation} | {CLAIM_TOKEN} | 'relay' | '{state}' | {retry_delay_micros} | {outcome} | 'attempt-{id}' | sha256({CLAIM_TOKEN}) | 'r1'"
    );
    statement("postgres/record_outcome", &arguments)
}

/// The outcome of a send that Kafka stored at `reference`, which is `TOPIC/PARTITION@OFFSET`.
fn accepted(reference: &str) -> String {
    format!("'ACCEPTED' | 'NO_RETRY' | NULL | NULL | 'p1' | 'kafka:c/{reference}' | 1")
}

/// The outcome of a failed send. `certainty` says whether Kafka may have stored the record.
fn failed(certainty: &str, class: &str) -> String {
    format!("'{certainty}' | 'RETRY_WITHIN_BUDGET' | '{class}' | 'BROKER_ACK' | 'p1' | NULL | NULL")
}

/// The statement that records the event in the inbox of the consumer `billing`.
fn consume(id: &str) -> String {
    let hash = Event::named(id).hash();
    let arguments =
        format!("'billing' | 'system' | '{id}' | 'portfolio.worklog.reserved' | 1 | '\\x{hash}'");
    statement("postgres/record_consumption", &arguments)
}

/// Leaves events in every state that the old release can produce.
async fn fill(old: &mut Layout1Database) {
    // `pending-2` is inserted first: the old relay sends by sequence.
    old.append("pending-2 pending-1 done-1 moved-1 retry-1 lapsed-1 failed-1 failed-2 held-1")
        .await;
    old.append("skipped-1 replaced-1 requeued-1 paused-1 fenced-1").await;

    // `done-1` was delivered to its partition of the topic's six, at the arbitrary offset 4711.
    let key = Event::named("done-1").key();
    let partition = old.column(&format!("SELECT countersign.partition_of('{key}', 6)::text")).await;
    let location = format!("{}/{}@4711", old.app.topic, partition[0]);
    old.attempt("done-1", "DELIVERY_RECORDED", &accepted(&location)).await;
    old.attempt("moved-1", "DELIVERY_RECORDED", &accepted("earlier-topic/0@9")).await;
    old.attempt("retry-1", "RETRY_WAIT", &failed("NOT_ACCEPTED", "THROTTLED")).await;
    old.run(&claim("lapsed-1", EXPIRED_LEASE_MICROS)).await;
    for id in ["failed-1", "skipped-1", "replaced-1", "requeued-1"] {
        old.attempt(id, "EXHAUSTED", &failed("INDETERMINATE", "DEADLINE_EXCEEDED")).await;
    }

    old.dispose("held-1", "READY", "HOLD", "HOLD", "NULL | NULL").await;
    old.dispose("skipped-1", "EXHAUSTED", "SKIPPED", "SKIP_WITH_GAP", "'CHG-1' | NULL").await;
    old.dispose("replaced-1", "EXHAUSTED", "COMPENSATED", "COMPENSATE", "'CHG-2' | 'done-1'").await;

    let requeue = format!(
        "{} | 'EXHAUSTED' | {RETRY_WINDOW_MICROS} | {RETRY_WINDOW_MICROS} | {AUDIT_ARGUMENTS}",
        current("requeued-1")
    );
    old.run(&statement("postgres/requeue", &requeue)).await;
    old.run(&statement("postgres/place_legal_hold", &format!("'done-1' | {AUDIT_ARGUMENTS}")))
        .await;
    old.fence("ORDERING_SCOPE", &Event::named("paused-1").key()).await;
    old.fence("EVENT", "fenced-1").await;
    old.run(&consume("done-1")).await;

    // Each change of the publishing system starts an epoch. Debezium publishes only `cdc-1`.
    let epoch = |number: u32, authority: &str| {
        format!(
            "UPDATE outbox_publication_epoch SET state = 'RETIRED' WHERE state = 'ACTIVE'; \
             INSERT INTO outbox_publication_epoch (epoch_id, authority, state, activated_at, activated_by) \
             VALUES ({number}, '{authority}', 'ACTIVE', now(), 'ada');"
        )
    };
    old.run(&(epoch(2, "CDC") + &append(&Event::named("cdc-1")) + &epoch(3, "POLLING_V2"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_every_state_and_resumes_delivery() {
    let mut old = Layout1Database::new().await;
    old.app.run(&["migrate", "--skip-import"]);
    fill(&mut old).await;
    let report = old.app.run(&["migrate", "--import-from", "Old outbox"]);
    // The audit rows are those of three dispositions, a requeue, a legal hold and two fences.
    assert!(report.contains("15 events, 1 inbox rows, 7 audit rows"), "{report}");
    assert_eq!(old.column(CHANGED_EVENTS).await, [""; 0]);

    // Each line has an event's id, state and delivery generation, and its failure if it has one.
    let states = "SELECT concat_ws(' ', event_id, state, delivery_generation, certainty, failure_class) \
                    FROM countersign.outbox_status ORDER BY event_id";
    assert_eq!(
        old.column(states).await,
        [
            "cdc-1 LEGACY_RECORDED_UNVERIFIED 1",
            "done-1 DELIVERY_RECORDED 1",
            "failed-1 EXHAUSTED 1 INDETERMINATE DEADLINE_EXCEEDED",
            "failed-2 READY 1",
            "fenced-1 HOLD 1",
            "held-1 HOLD 1",
            "lapsed-1 READY 1",
            "moved-1 DELIVERY_RECORDED 1",
            "paused-1 READY 1",
            "pending-1 READY 1",
            "pending-2 READY 1",
            "replaced-1 COMPENSATED 1 INDETERMINATE DEADLINE_EXCEEDED",
            "requeued-1 READY 2",
            "retry-1 READY 1",
            "skipped-1 SKIPPED 1 INDETERMINATE DEADLINE_EXCEEDED",
        ]
    );

    // `moved-1` went to an earlier topic, so its offset is imported as unknown (-1).
    let acknowledged = "SELECT event_id || ' ' || numbers[1] FROM countersign.outbox_window w, countersign.numbers(offsets), \
                        countersign.outbox_event e WHERE phase = 'SETTLED' AND e.position = w.last_position ORDER BY 1";
    assert_eq!(old.column(acknowledged).await, ["done-1 4711", "moved-1 -1"]);
    assert!(old.show("retry-1").to_string().contains("layout 1 recorded THROTTLED"));

    let inbox =
        "SELECT event_id || encode(envelope_sha256, 'hex') FROM countersign.inbox_consumption";
    assert_eq!(old.column(inbox).await, [format!("done-1{}", Event::named("done-1").hash())]);
    assert_eq!(old.column("SELECT epoch::text FROM countersign.outbox_gate").await, ["3"]);

    let audit = old.app.run(&["audit", "export"]);
    assert!(audit.contains("skip_with_gap") && audit.contains("CHG-2"), "{audit}");
    std::fs::write(old.app.path().join("audit.jsonl"), audit).unwrap();
    old.app.run(&["audit", "verify", "audit.jsonl", "audit.jsonl"]);
    assert!(!old.app.run(&["migrate"]).contains("import"));
    old.app.run(&["preflight"]);

    // The old relay is fenced, while old producers and consumers keep working.
    assert!(old.error(&claim("pending-1", EXPIRED_LEASE_MICROS)).await.contains("was imported"));
    old.append("pending-3").await;
    old.run(&consume("moved-1")).await;
    assert_eq!(old.column(inbox).await.len(), 2);

    // An event that a new consumer has applied is a duplicate for the old one.
    old.run(
        "INSERT INTO countersign.inbox_consumption VALUES ('billing', 0, 'system', 'retry-1', '')",
    )
    .await;
    assert!(old.error(&consume("retry-1")).await.contains("already applied"));

    let _relay = old.app.serve();
    let first = ["lapsed-1", "pending-1", "pending-2", "pending-3", "requeued-1", "retry-1"];
    assert_eq!(old.delivered(first.len()).await, first);
    assert_eq!(old.show("failed-2")["state"], "READY");

    run_action(&old.app, "events requeue failed-1");
    run_action(&old.app, &format!("aggregates unpause {}", Event::named("paused-1").key()));
    let released = ["failed-1", "failed-2", "paused-1"];
    let mut later = old.delivered(first.len() + released.len()).await;
    later.retain(|id| !first.contains(&id.as_str()));
    assert_eq!(later, released);

    // Retention keeps only the event under the imported legal hold.
    old.run("SELECT countersign.remove_old('0 s', 100)").await;
    let kept = "SELECT event_id FROM countersign.outbox_event WHERE event_id IN ('done-1', 'moved-1', 'skipped-1')";
    assert_eq!(old.column(kept).await, ["done-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn merges_with_existing_events_and_resumes_after_sigkill() {
    let mut old = Layout1Database::new().await;
    old.app.run(&["migrate", "--skip-import"]);
    old.app.run(&["contracts", "publish"]);

    // `own-1` is appended to the new outbox, for the same aggregate as the old events. Its sequence
    // is its position, 1, which `shared-1` has too.
    let own = |id: &str| {
        format!(
            "SELECT countersign.append('portfolio.worklog.reserved', 'shared', '{PAYLOAD}', event_id => '{id}')"
        )
    };
    old.append("shared-1").await;
    old.run(&own("own-1")).await;
    old.append("shared-5").await;

    // Enough events for several import batches of 5,000.
    let history = "
         INSERT INTO outbox_event
         SELECT (jsonb_populate_record(e, jsonb_build_object('event_id', 'bulk-' || n, 'aggregate_sequence', 100 + n))).*
           FROM outbox_event e, generate_series(1, 11000) n WHERE event_id = 'shared-1';
         INSERT INTO outbox_delivery (event_id, delivery_generation, authority_status, dispatch_profile_id, state,
                                      terminal_at, automatic_attempt_deadline)
         SELECT 'bulk-' || n, 1, 'CURRENT', 'polling', 'LEGACY_RECORDED_UNVERIFIED', now(), now() FROM generate_series(1, 11000) n";
    old.run(history).await;

    // The lock keeps the import from finishing before the signal arrives.
    let mut blocker = old.app.connect().await;
    blocker.execute("BEGIN; LOCK countersign.outbox_audit_turn").await.unwrap();
    let mut migrate = old.app.command(&["migrate", "--import-from", "Old outbox"]);
    let mut migrate = migrate.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(migrate.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "imported 5000 of 11002 events"));

    migrate.kill().unwrap();
    migrate.wait().unwrap();
    blocker.execute("ROLLBACK").await.unwrap();

    assert!(old.run_expecting_failure(&["preflight"]).contains("countersign migrate"));
    assert_eq!(old.column("SELECT 'open' FROM countersign.outbox_open_lane").await, [""; 0]);
    old.append("shared-6").await;

    // The second run does not repeat the first batch.
    let report = old.app.run(&["migrate"]);
    assert!(!report.contains("imported 5000 of") && report.contains(": 11002 events"), "{report}");
    assert_eq!(old.column(&CHANGED_EVENTS.replace(", created_at", "")).await, [""; 0]);

    let _relay = old.app.serve();
    assert_eq!(old.delivered(4).await, ["shared-1", "own-1", "shared-5", "shared-6"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_the_old_relay_to_finish_its_claims() {
    let mut old = Layout1Database::new().await;
    old.append("sent-1").await;
    old.run(&claim("sent-1", LONG_LEASE_MICROS)).await;
    let mut migrate = old.app.command(&["migrate"]);
    let mut migrate = migrate.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(migrate.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("waiting for the old relay")));
    // The old relay may claim nothing more.
    assert_eq!(old.column("SELECT everything::text FROM outbox_claim_gate").await, ["true"]);

    old.run(&record_outcome("sent-1", "DELIVERY_RECORDED", &accepted("t/0@1"))).await;
    let status = eventually("migrate ends", async || migrate.try_wait().unwrap()).await;
    assert!(status.success());
    assert_eq!(old.show("sent-1")["state"], "DELIVERY_RECORDED");
    assert_eq!(old.column("SELECT kind FROM countersign.outbox_fence").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_to_guess_and_changes_nothing() {
    let mut old = Layout1Database::new().await;
    old.append("good-1").await;

    // An event with a wrong hash.
    let corrupt = Event::named("corrupt-1");
    old.run(&append(&corrupt).replace(&corrupt.hash(), SCHEMA_HASH)).await;

    let error = old.run_expecting_failure(&["migrate"]);
    assert!(error.contains("event corrupt-1 does not match its SHA-256 hash"), "{error}");
    assert_eq!(old.column("SELECT event_id FROM countersign.outbox_event").await, [""; 0]);
    assert_eq!(old.column("SELECT everything::text FROM outbox_claim_gate").await, ["false"]);
    assert!(old.run_expecting_failure(&["preflight"]).contains("countersign migrate"));

    // An event of a contract that the project does not have.
    let unknown = Event::named("unknown-1").envelope.replace("reserved", "renamed");
    old.run(&append(&Event::of(unknown))).await;
    let error = old.run_expecting_failure(&["migrate"]);
    assert!(error.contains("contract portfolio.worklog.renamed.v1"), "{error}");

    // With two old schemas, the operator must name the right one.
    old.install("second").await;
    assert!(old.run_expecting_failure(&["migrate"]).contains("--import-from"));
    assert!(
        old.run_expecting_failure(&["migrate", "--import-from", "public"])
            .contains("does not hold")
    );

    old.app.run(&["migrate", "--skip-import"]);
    old.app.run(&["migrate"]);
    old.app.run(&["preflight"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_the_golden_envelopes_byte_for_byte() {
    let mut old = Layout1Database::new().await;
    old.app.run(&["migrate"]);
    let envelopes = read(fixture("envelopes.jsonl"));
    assert_eq!(envelopes.lines().count(), 20);

    for envelope in envelopes.lines() {
        let event = Event::of(envelope.to_owned());
        let [contract, version, destination, aggregate] =
            ["/contractId", "/payloadVersion", "/logicalDestination", "/aggregate/type"]
                .map(|one| event.literal(one));
        old.run(&format!(
            "BEGIN; SELECT countersign.publish_destination({destination}, 'golden', 1, 100000);
             SELECT countersign.publish_contract({contract}, {version}, {destination}, {aggregate}, true, '1 day', 'internal', '{{}}');
             {} SET CONSTRAINTS ALL IMMEDIATE",
            append(&event)
        ))
        .await;

        let stored = "SELECT convert_from(envelope_bytes, \
                      'UTF8') || partition_key_text \
                      FROM countersign.outbox_event";
        assert_eq!(old.column(stored).await, [format!("{envelope}{}", event.key())]);

        old.run("ROLLBACK").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_clears_the_old_tables_too() {
    let mut old = Layout1Database::new().await;
    old.append("gone-1 gone-2 kept-1").await;
    old.app.run(&["migrate"]);
    let run = |command: &str| {
        let arguments = format!("{command} --reference INC-1 --reason test");
        old.app.run(&arguments.split(' ').collect::<Vec<_>>());
    };
    run("events erase --aggregate gone --key e");

    // The rows that a second operator's approval writes.
    let approve = "UPDATE countersign.outbox_erasure SET state = 'APPROVED', approved_by = 'second'; \
                   INSERT INTO countersign.outbox_audit (operator, act, subject, details) VALUES ('second', 'approve_erasure', 'e', '{}')";
    old.connection.execute(approve).await.unwrap();
    run("erasures apply e --discard-undelivered");

    // Only `kept-1` still has a payload, once in the old table and once in the new one.
    let payloads = "SELECT event_id FROM outbox_event WHERE position('workLogId' IN envelope_bytes) > 0 \
                    UNION ALL SELECT event_id FROM countersign.outbox_event";
    assert_eq!(old.column(payloads).await, ["kept-1", "kept-1"]);

    let error = old.error("UPDATE outbox_event SET envelope_bytes = 'x'").await;
    assert!(error.contains("outbox_event"), "{error}");
}
