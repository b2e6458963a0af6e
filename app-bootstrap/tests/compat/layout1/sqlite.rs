//! Opening a SQLite file with layout 1 (the tables of commit 13cdc63) imports every event with its
//! bytes and state, or fails and changes nothing. The tests write the old rows with that commit's
//! own statements, whose arguments are separated by ` | `. An event's id is its aggregate, named
//! after its intended state, and its sequence.
//!
//! In layout 1, a *fence* stops the delivery of one event or of one ordering key.

use super::{Event, SCHEMA_HASH, fixture, statement};
use crate::release::{read, run};
use crate::service::{countersign, dispose, embedded_api, export_audit};
use crate::sqlite::connect;
use domain_core::identity::TenantMode;
use inbound_operator_http::api::BASE;
use outbound_persistence_sqlite::SqliteStore;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor as _, Row as _, SqliteConnection};
use std::path::Path;
use std::sync::Arc;

/// The audit arguments of an operator's action: operator, reason code, reason and reference.
const AUDIT_ARGUMENTS: &str = "'ada' | 'TEST' | 'before the upgrade' | 'INC-1'";
/// The `occurredAt` of [`Event::named`], as a Unix time.
const OCCURRED_AT_MICROS: u64 = 1_785_215_430_123_000;
/// How long the old relay may retry an event: 15 minutes.
const RETRY_WINDOW_MICROS: u32 = 900_000_000;
/// A lease that lasts until an attempt's outcome is recorded.
const ATTEMPT_LEASE_MICROS: u32 = 60_000_000;
/// A lease that outlasts the test.
const LONG_LEASE_MICROS: u32 = 600_000_000;
/// No event here has been requeued, so each is in its first delivery generation.
const GENERATION: u32 = 1;
/// The old limit on fences, each of which pauses an event or an ordering key.
const MAX_FENCES: u32 = 9;

/// The token of the old relay's claim on an event, and the token's digest. Any bytes will do.
const CLAIM_TOKEN: &str = "zeroblob(16)";
const CLAIM_TOKEN_DIGEST: &str = "zeroblob(32)";
/// The name of the relay that owns the claim.
const CLAIM_OWNER: &str = "'relay'";
/// Identifies the old relay's broker connection. Any text will do.
const PRODUCER_GENERATION: &str = "'p1'";
/// The revision of the destination's binding to a topic, as in [`Event::identity`].
const BINDING_REVISION: &str = "'r1'";
/// The reference to the approval of the skip, which the imported audit log must still contain.
const SKIP_APPROVAL: &str = "CHG-1";

/// How an attempt of the old relay ended.
struct Outcome {
    /// The event's state afterwards.
    state: &'static str,
    /// Whether the broker stored the record.
    certainty: &'static str,
    /// Two SQL arguments: the failure's class, and the stage at which it occurred.
    failure: &'static str,
    /// The record's location in the broker, as a SQL argument.
    location: &'static str,
}

const DELIVERED_AT_OFFSET_7: Outcome = Outcome {
    state: "DELIVERY_RECORDED",
    certainty: "ACCEPTED",
    failure: "NULL | NULL",
    location: "'journal:7'",
};
const REJECTED: Outcome = Outcome {
    state: "EXHAUSTED",
    certainty: "NOT_ACCEPTED",
    failure: "'THROTTLED' | 'BROKER_ACK'",
    location: "NULL",
};
const FAILED_BUT_MAYBE_STORED: Outcome = Outcome { certainty: "INDETERMINATE", ..REJECTED };

/// Creates a layout 1 database with pending events, whose ids are separated by spaces.
async fn create(file: &Path, ids: &str) -> SqliteConnection {
    std::fs::write(file, "").unwrap();
    let mut old = connect(file).await;
    column(&mut old, "PRAGMA journal_mode = WAL").await;
    column(&mut old, &read(fixture("sqlite/migrations.sql"))).await;
    let appends: String = ids.split(' ').map(|id| append(&Event::named(id))).collect();
    execute(&mut old, &appends).await.unwrap();
    old
}

async fn execute(database: &mut SqliteConnection, sql: &str) -> sqlx::Result<()> {
    let transaction = AssertSqlSafe(format!("BEGIN; {sql} COMMIT"));
    database.execute(transaction).await.map(drop)
}

async fn column(database: &mut SqliteConnection, sql: &str) -> Vec<String> {
    let rows = database.fetch_all(AssertSqlSafe(sql)).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

/// The database's schema, and every row of every table, as text.
async fn schema_and_rows(database: &mut SqliteConnection) -> Vec<String> {
    let mut dump = column(database, "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL").await;
    let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name";
    for table in column(database, tables).await {
        let names =
            column(database, &format!("SELECT name FROM pragma_table_info('{table}')")).await;
        let values: Vec<_> = names.iter().map(|name| format!("quote(\"{name}\")")).collect();
        let row = values.join(" || ', ' || ");
        let rows = format!("SELECT '{table}: ' || {row} FROM {table} ORDER BY 1");
        dump.extend(column(database, &rows).await);
    }
    dump
}

/// The old append statements. The `1` requires order, and the same hash fills all four schema and
/// catalog hashes.
fn append(event: &Event) -> String {
    let arguments = format!(
        "{} | 1 | {OCCURRED_AT_MICROS} | {} | x'{}' | {schema} | {schema} | {schema} | {schema} | x'{}'",
        event.identity(),
        event.context(),
        event.hash(),
        event.hex(),
        schema = format_args!("x'{SCHEMA_HASH}'"),
    );

    let delivery = format!("{} | 'polling' | {RETRY_WINDOW_MICROS}", event.literal("/eventId"));
    statement("sqlite/insert_event", &arguments)
        + &statement("sqlite/insert_first_delivery", &delivery)
}

/// The statements with which the old relay claims a new event and starts an attempt.
fn claim(id: &str, lease_micros: u32) -> String {
    let (row_version, deadline_margin_micros, max_attempts) = (1, 0, 5);
    let claim = format!(
        "'{id}' | {GENERATION} | {row_version} | {CLAIM_TOKEN} | {CLAIM_OWNER} | {lease_micros} | {deadline_margin_micros} | {max_attempts}"
    );
    let admit = format!(
        "'{id}' | {GENERATION} | 'attempt-{id}' | {CLAIM_TOKEN_DIGEST} | {PRODUCER_GENERATION}"
    );
    statement("sqlite/claim_delivery", &claim) + &statement("sqlite/admit_attempt", &admit)
}

/// The statements of one whole attempt: the claim, the event's new state, and its history row.
fn attempt(id: &str, outcome: Outcome) -> String {
    let Outcome { state, certainty, failure, location } = outcome;
    let attempt = format!("'attempt-{id}' | {CLAIM_TOKEN_DIGEST}");
    let (retry_delay_micros, retry_decision) = (0, "'NO_RETRY'");
    let record = format!(
        "'{id}' | {GENERATION} | {CLAIM_TOKEN} | {CLAIM_OWNER} | {attempt} | '{state}' | {retry_delay_micros} | '{certainty}' | {failure} | {PRODUCER_GENERATION} | {location}"
    );
    let observe = format!(
        "'{id}' | {GENERATION} | {attempt} | {PRODUCER_GENERATION} | {BINDING_REVISION} | '{certainty}' | {retry_decision} | {failure} | {location}"
    );
    claim(id, ATTEMPT_LEASE_MICROS)
        + &statement("sqlite/record_outcome", &record)
        + &statement("sqlite/observe_outcome", &observe)
}

/// The statements with which an operator skips an event that has failed in its first attempt.
fn skip(id: &str) -> String {
    // The insert, the claim and the outcome each count as one version.
    let row_version = 3;
    let (disposition, new_state) = ("'SKIP_WITH_GAP'", "'SKIPPED'");
    let (next_generation, compensating_event, abandons_attempt) = ("NULL", "NULL", false);
    let audit = format!(
        "'{id}' | {GENERATION} | {next_generation} | {row_version} | {disposition} | {new_state} | {AUDIT_ARGUMENTS} | '{SKIP_APPROVAL}' | {compensating_event}"
    );
    let change =
        format!("'{id}' | {GENERATION} | {row_version} | {new_state} | {abandons_attempt}");
    statement("sqlite/insert_disposition_audit", &audit) + &statement("sqlite/dispose", &change)
}

/// The statement with which a consumer records in its inbox that it has applied an event.
fn consume(id: &str) -> String {
    let (consumer, tenant) = ("'billing'", "'system'");
    let (contract, payload_version) = ("'portfolio.worklog.reserved'", 1);
    let hash = Event::named(id).hash();
    let row =
        format!("{consumer} | {tenant} | '{id}' | {contract} | {payload_version} | x'{hash}'");
    statement("sqlite/insert_inbox", &row)
}

/// The statements with which an operator exempts an event from retention.
fn place_legal_hold(id: &str) -> String {
    let approval = "NULL";
    let audit = format!("'LEGAL_HOLD_PLACED' | '{id}' | {AUDIT_ARGUMENTS} | {approval}");
    statement("sqlite/insert_legal_hold", &format!("'{id}'"))
        + &statement("sqlite/insert_authority_audit", &audit)
}

/// The statement that fences `subject`: an event's id, or an ordering key (`ORDERING_SCOPE`).
fn fence(kind: &str, subject: &str) -> String {
    statement("sqlite/insert_fence", &format!("'{kind}' | '{subject}' | {MAX_FENCES}"))
}

/// Creates a layout 1 database with eight events. `failed-2` is pending behind `failed-1`, and the
/// `pending` events are appended against the order of their sequences.
async fn create_with_every_state(file: &Path) -> SqliteConnection {
    let ids = "pending-2 pending-1 done-1 failed-1 failed-2 skipped-1 paused-1 fenced-1";
    let mut database = create(file, ids).await;
    let history = [
        attempt("done-1", DELIVERED_AT_OFFSET_7),
        attempt("failed-1", FAILED_BUT_MAYBE_STORED),
        attempt("skipped-1", REJECTED),
        skip("skipped-1"),
        consume("done-1"),
        place_legal_hold("done-1"),
        fence("ORDERING_SCOPE", &Event::named("paused-1").key()),
        fence("EVENT", "fenced-1"),
    ];
    execute(&mut database, &history.concat()).await.unwrap();
    database
}

/// Imports the file by opening it. Asserts that the new table has the same events, byte for byte,
/// and that the old table keeps them under another name.
async fn import_and_compare_events(
    file: &Path,
    database: &mut SqliteConnection,
) -> Arc<SqliteStore> {
    let events = "SELECT event_id || partition_key_text || hex(envelope_sha256) || hex(envelope_bytes) || created_at \
                    FROM outbox_event ORDER BY event_id";
    let before = column(database, events).await;

    let mut progress = Vec::new();
    let store = SqliteStore::open_reporting(file, |line| progress.push(line)).await;
    let store = Arc::new(store.unwrap());
    // The audit rows are those of the skip and the legal hold.
    assert_eq!(progress, ["copied 8 events and 2 audit rows from layout 1"]);
    assert_eq!(column(database, events).await, before);
    let old_events = events.replace("outbox_event", "layout1_outbox_event");
    assert_eq!(column(database, &old_events).await, before);
    store
}

/// A fenced event becomes `HOLD`. The events of a fenced key stay `READY`, and the key is paused.
async fn assert_states_are_imported(database: &mut SqliteConnection) {
    let states = "SELECT event_id || ' ' || state FROM outbox_status ORDER BY event_id";
    assert_eq!(
        column(database, states).await.join(", "),
        "done-1 DELIVERY_RECORDED, failed-1 EXHAUSTED, failed-2 READY, fenced-1 HOLD, paused-1 READY, \
         pending-1 READY, pending-2 READY, skipped-1 SKIPPED"
    );
}

/// Stores the events' contracts (their types) in the imported database.
async fn publish_contracts(store: &Arc<SqliteStore>) {
    let contracts: Vec<_> = portfolio::contracts().iter().map(Into::into).collect();
    let maximum_envelope_bytes = 800;
    store.publish(&contracts, maximum_envelope_bytes, TenantMode::Optional).await.unwrap();
}

/// The delivered event keeps its offset, its legal hold and its inbox row.
async fn assert_delivery_is_imported(store: &Arc<SqliteStore>, database: &mut SqliteConnection) {
    let done: Value = embedded_api(store).see(&format!("{BASE}/outbox/done-1")).await.unwrap();
    assert!(done.to_string().contains(r#""offset":7"#), "{done}");

    let kept = "SELECT event_id FROM outbox_legal_hold JOIN outbox_event USING (position) \
                 UNION ALL SELECT event_id FROM inbox_consumption";
    assert_eq!(column(database, kept).await, ["done-1", "done-1"]);
}

/// Requeues the failed and the held event, and resumes the paused key.
async fn unblock_events(store: &Arc<SqliteStore>, database: &mut SqliteConnection) {
    for id in ["failed-1", "fenced-1"] {
        dispose(store, id, "REMEDIATE_AND_REQUEUE").await;
    }

    // A paused key has two rows, and the import must have written both. One records the pause. The
    // other is a placeholder in `outbox_parked`, whose rows block the later events of their key.
    // Events are numbered (`position`) from 1, so its position 0 blocks them all.
    let unpause = "DELETE FROM outbox_fence WHERE kind = 'SCOPE' RETURNING name; \
                   DELETE FROM outbox_parked WHERE position = 0 RETURNING partition_key_text";
    let key = Event::named("paused-1").key();
    assert_eq!(column(database, unpause).await, [key.as_str(); 2]);
}

/// The exported audit log passes `audit verify`, and includes the old skip.
async fn assert_audit_log_verifies(store: &Arc<SqliteStore>, directory: &Path) {
    std::fs::write(directory.join("audit.jsonl"), export_audit(store).await).unwrap();
    run(&mut countersign(directory, "audit verify audit.jsonl audit.jsonl"));
    assert!(read(directory.join("audit.jsonl")).contains(SKIP_APPROVAL));
}

/// Runs a relay on the database in `directory`, and asserts that it sends every unresolved event
/// once, in the order of its aggregate's sequences.
async fn assert_relay_sends_the_rest(directory: &Path, database: &mut SqliteConnection) {
    // `demo` with an empty input only runs its embedded relay. Its exit status is ignored, because
    // the demo afterwards checks its own accounting, which does not know the imported events.
    std::fs::write(directory.join("empty"), "").unwrap();
    let demo = countersign(directory, "demo --data-dir . --input empty").output();

    // `outbox_window` has the batches, which are SETTLED once the broker has answered. This lists
    // their events, grouped by aggregate (the id's first two letters) in send order.
    let sent = "SELECT event_id FROM outbox_window w, json_each(positions) p JOIN outbox_event e ON e.position = p.value \
                 WHERE phase = 'SETTLED' AND event_id <> 'done-1' ORDER BY substr(event_id, 1, 2), w.rowid, p.key";
    let expected = ["failed-1", "failed-2", "fenced-1", "paused-1", "pending-1", "pending-2"];
    assert_eq!(column(database, sent).await, expected, "{demo:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_every_state_and_resumes_delivery() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, file) = (scratch.path(), scratch.path().join("countersign.db"));
    let mut old = create_with_every_state(&file).await;

    let store = import_and_compare_events(&file, &mut old).await;
    assert_states_are_imported(&mut old).await;
    publish_contracts(&store).await;
    assert_delivery_is_imported(&store, &mut old).await;

    unblock_events(&store, &mut old).await;
    assert_audit_log_verifies(&store, directory).await;
    assert_relay_sends_the_rest(directory, &mut old).await;

    // The old release can no longer append.
    assert!(execute(&mut old, &append(&Event::named("late-1"))).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_the_file_unchanged_when_it_cannot_be_imported() {
    let corrupt = Event::named("corrupt-1");
    for (damage, reason) in [
        (claim("good-1", LONG_LEASE_MICROS), "the old relay has events in flight"),
        (
            append(&corrupt).replace(&corrupt.hash(), SCHEMA_HASH),
            "event corrupt-1 does not match its SHA-256 hash",
        ),
    ] {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("countersign.db");
        let mut old = create(&file, "good-1").await;
        execute(&mut old, &damage).await.unwrap();
        let before = schema_and_rows(&mut old).await;

        let error = SqliteStore::open(&file).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(schema_and_rows(&mut old).await, before);

        // The old release can still append.
        execute(&mut old, &append(&Event::named("good-2"))).await.unwrap();
    }
}
