//! Opening a SQLite file with layout 1 (the tables of commit 13cdc63) imports every event with its
//! bytes and state, or fails and changes nothing. The tests write the old rows with that commit's
//! own statements, whose arguments are separated by ` | `. An event's id is its aggregate, named
//! after its intended state, and its sequence.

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

/// The statements with which the old relay claims a new event. The blobs are the claim's token and
/// its digest, and `'p1'` is the producer's generation.
fn claim(id: &str, lease_micros: u32) -> String {
    let (row_version, deadline_margin_micros, max_attempts) = (1, 0, 5);
    let claim = format!(
        "'{id}' | {GENERATION} | {row_version} | zeroblob(16) | 'relay' | {lease_micros} | {deadline_margin_micros} | {max_attempts}"
    );
    let admit = format!("'{id}' | {GENERATION} | 'attempt-{id}' | zeroblob(32) | 'p1'");
    statement("sqlite/claim_delivery", &claim) + &statement("sqlite/admit_attempt", &admit)
}

/// The statements of one attempt that ends in `state`. `certainty` says whether the broker stored
/// the record, `failure` is a class and a stage, and `reference` is the record's location.
fn attempt(id: &str, state: &str, certainty: &str, failure: &str, reference: &str) -> String {
    let attempt = format!("'attempt-{id}' | zeroblob(32)");
    let retry_delay_micros = 0;
    let record = format!(
        "'{id}' | {GENERATION} | zeroblob(16) | 'relay' | {attempt} | '{state}' | {retry_delay_micros} | '{certainty}' | {failure} | 'p1' | {reference}"
    );
    let observe = format!(
        "'{id}' | {GENERATION} | {attempt} | 'p1' | 'r1' | '{certainty}' | 'NO_RETRY' | {failure} | {reference}"
    );
    claim(id, ATTEMPT_LEASE_MICROS)
        + &statement("sqlite/record_outcome", &record)
        + &statement("sqlite/observe_outcome", &observe)
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_every_state_and_resumes_delivery() {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, file) = (scratch.path(), scratch.path().join("countersign.db"));
    let mut old =
        create(&file, "pending-2 pending-1 done-1 failed-1 failed-2 skipped-1 paused-1 fenced-1")
            .await;
    let failure = "'THROTTLED' | 'BROKER_ACK'";
    // The insert, the claim and the outcome each count as one version.
    let row_version = 3;
    let skip = format!(
        "'skipped-1' | {GENERATION} | NULL | {row_version} | 'SKIP_WITH_GAP' | 'SKIPPED' | {AUDIT_ARGUMENTS} | 'CHG-1' | NULL"
    );

    let consumed = format!(
        "'billing' | 'system' | 'done-1' | 'portfolio.worklog.reserved' | 1 | x'{}'",
        Event::named("done-1").hash()
    );

    let history = [
        attempt("done-1", "DELIVERY_RECORDED", "ACCEPTED", "NULL | NULL", "'journal:7'"),
        attempt("failed-1", "EXHAUSTED", "INDETERMINATE", failure, "NULL"),
        attempt("skipped-1", "EXHAUSTED", "NOT_ACCEPTED", failure, "NULL"),
        statement("sqlite/insert_disposition_audit", &skip),
        statement(
            "sqlite/dispose",
            &format!("'skipped-1' | {GENERATION} | {row_version} | 'SKIPPED' | false"),
        ),
        statement("sqlite/insert_inbox", &consumed),
        statement("sqlite/insert_legal_hold", "'done-1'"),
        statement(
            "sqlite/insert_authority_audit",
            &format!("'LEGAL_HOLD_PLACED' | 'done-1' | {AUDIT_ARGUMENTS} | NULL"),
        ),
        statement(
            "sqlite/insert_fence",
            &format!("'ORDERING_SCOPE' | '{}' | {MAX_FENCES}", Event::named("paused-1").key()),
        ),
        statement("sqlite/insert_fence", &format!("'EVENT' | 'fenced-1' | {MAX_FENCES}")),
    ];
    execute(&mut old, &history.concat()).await.unwrap();

    let events = "SELECT event_id || partition_key_text || hex(envelope_sha256) || hex(envelope_bytes) || created_at \
                    FROM outbox_event ORDER BY event_id";
    let before = column(&mut old, events).await;

    // Opening the file imports it. The audit rows are those of the skip and the legal hold.
    let mut progress = Vec::new();
    let store = SqliteStore::open_reporting(&file, |line| progress.push(line)).await;
    let store = Arc::new(store.unwrap());
    assert_eq!(progress, ["copied 8 events and 2 audit rows from layout 1"]);
    assert_eq!(column(&mut old, events).await, before);
    assert_eq!(
        column(&mut old, &events.replace("outbox_event", "layout1_outbox_event")).await,
        before
    );

    let states = "SELECT event_id || ' ' || state FROM outbox_status ORDER BY event_id";
    assert_eq!(
        column(&mut old, states).await.join(", "),
        "done-1 DELIVERY_RECORDED, failed-1 EXHAUSTED, failed-2 READY, fenced-1 HOLD, paused-1 READY, \
         pending-1 READY, pending-2 READY, skipped-1 SKIPPED"
    );

    let contracts: Vec<_> = portfolio::contracts().iter().map(Into::into).collect();
    let maximum_envelope_bytes = 800;
    store.publish(&contracts, maximum_envelope_bytes, TenantMode::Optional).await.unwrap();

    // The reference `journal:7` has become an offset.
    let done: Value = embedded_api(&store).see(&format!("{BASE}/outbox/done-1")).await.unwrap();
    assert!(done.to_string().contains(r#""offset":7"#), "{done}");

    let kept = "SELECT event_id FROM outbox_legal_hold JOIN outbox_event USING (position) \
                 UNION ALL SELECT event_id FROM inbox_consumption";
    assert_eq!(column(&mut old, kept).await, ["done-1", "done-1"]);

    for id in ["failed-1", "fenced-1"] {
        dispose(&store, id, "REMEDIATE_AND_REQUEUE").await;
    }

    // The fence has become a pause and a marker for the key, which are both removed here.
    let unpause = "DELETE FROM outbox_fence WHERE kind = 'SCOPE' RETURNING name; \
                   DELETE FROM outbox_parked WHERE position = 0 RETURNING partition_key_text";
    let key = Event::named("paused-1").key();
    assert_eq!(column(&mut old, unpause).await, [key.as_str(); 2]);

    std::fs::write(directory.join("audit.jsonl"), export_audit(&store).await).unwrap();
    run(&mut countersign(directory, "audit verify audit.jsonl audit.jsonl"));
    assert!(read(directory.join("audit.jsonl")).contains("CHG-1"));

    // The demo is a program that embeds the relay. Its own accounting does not know these events.
    std::fs::write(directory.join("empty"), "").unwrap();
    let demo = countersign(directory, "demo --data-dir . --input empty").output();

    // The events that it sent, grouped by aggregate (the id's first two letters) in send order.
    let sent = "SELECT event_id FROM outbox_window w, json_each(positions) p JOIN outbox_event e ON e.position = p.value \
                 WHERE phase = 'SETTLED' AND event_id <> 'done-1' ORDER BY substr(event_id, 1, 2), w.rowid, p.key";
    let expected = ["failed-1", "failed-2", "fenced-1", "paused-1", "pending-1", "pending-2"];
    assert_eq!(column(&mut old, sent).await, expected, "{demo:?}");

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
        let schema = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL";
        let before = column(&mut old, schema).await;
        let error = SqliteStore::open(&file).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(column(&mut old, schema).await, before);
        execute(&mut old, &append(&Event::named("good-2"))).await.unwrap();
    }
}
