//! No query or background job step may read more than twice the buffers when the outbox has ten
//! times the events. `seed.sql` creates the events. Each case in `cases.sql` has setup statements
//! and a measured step that returns true.

mod blocked;
mod stored_records;

use crate::test_db::{Login, TestDatabase, run};
use application_core::operator::ports::{OperatorStore as _, Retention};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};
use std::time::Duration;
use testkit::postgres::buffers_of_one_run;

/// More than the largest page, which is retention's.
const EVENTS: u32 = 5_400;
/// Repeating a step that reads more buffers than this would only slow a failing test down.
const MAX_REPEATED_BUFFERS: i64 = 50_000;
/// The states that `seed.sql` gives the events `e-100` to `e-108`, at positions 100 to 108.
const STATES: [&str; 9] = [
    "DELIVERY_RECORDED",
    "READY",
    "CLAIMED",
    "EXHAUSTED",
    "HOLD",
    "SKIPPED",
    "COMPENSATED",
    "LEGACY_RECORDED_UNVERIFIED",
    "LEGACY_ACCEPTED_UNVERIFIED",
];
/// The settings of the store's transactions.
const PLANS: &str = "SET enable_seqscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off; \
                     SET enable_bitmapscan = off; SET enable_memoize = off; SET enable_material = off; SET jit = off; \
                     SET plan_cache_mode = force_generic_plan; SET max_parallel_workers_per_gather = 0";
const NO_AUTOVACUUM: &str = "
    DO $$ DECLARE one regclass; BEGIN
        FOR one IN SELECT oid FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r' LOOP
            EXECUTE format('ALTER TABLE %s SET (autovacuum_enabled = off)', one);
        END LOOP;
    END $$";

async fn execute(session: &mut PgConnection, sql: &str) {
    session.execute(AssertSqlSafe(sql)).await.expect(sql);
}

async fn assert_true(session: &mut PgConnection, sql: &str) {
    let row = session.fetch_one(AssertSqlSafe(sql)).await.expect(sql);
    assert!(row.get::<bool, _>(0), "{sql}");
}

/// The state of the planner's statistics for the seeded rows.
#[derive(Clone, Copy, PartialEq)]
enum Statistics {
    Current,
    /// The tables were analyzed after their rows had been deleted, and autovacuum has not returned
    /// since.
    OfEmptyTables,
}

/// Fills the outbox, and returns the owner's session.
async fn seed(test_db: &TestDatabase, events: u32, statistics: Statistics) -> PgConnection {
    let mut session = test_db.session(Login::Owner).await;
    let seed_sql = |events: u32, analyze| {
        let seed = include_str!("seed.sql").replace("{events}", &events.to_string());
        seed.replace("{analyze}", analyze)
    };
    execute(&mut session, "SET search_path = countersign").await;
    if statistics == Statistics::Current {
        execute(&mut session, &seed_sql(events, "ANALYZE")).await;
        return session;
    }

    // Write a few rows to each table and roll them back, so that ANALYZE finds used, empty tables.
    let discrepancy = "INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id) \
                       VALUES (1, 'shop-events', '', 'NOT_PUBLISHED', 'e-1')";
    let dead_rows = format!("BEGIN; {}; {discrepancy}; ROLLBACK", seed_sql(120, ""));
    for sql in [NO_AUTOVACUUM, &dead_rows, "VACUUM ANALYZE", &seed_sql(events, "")] {
        execute(&mut session, sql).await;
    }
    session
}

/// The queries of `status` after a bad deploy, in the format of `cases.sql`. The setup fails one
/// event of nearly every aggregate, and parks none behind it. Counts stop at their limits: the 200
/// that is passed here, and 1,000 for the blocked aggregates (`scopes`).
fn status_cases() -> String {
    let parked_counts = include_str!("../../../src/jobs/sql/kept_back.sql").replace("$1", "200");
    let backlog = include_str!("../../../src/operator/sql/backlog.sql").replace("$1", "200");
    format!(
        "-- case: counting parked events after many failures\n\
         INSERT INTO outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id) \
         SELECT position, 'EXHAUSTED', contract_id, 'shop-events', 'system', event_id FROM outbox_event \
          WHERE position % 5 = 1 AND position > 110 ORDER BY position DESC; \
         INSERT INTO outbox_parked SELECT partition_key_text, position, true FROM outbox_event WHERE position % 5 = 1 AND position > 110;\n\
         -- step\nSELECT parked = 0 FROM ({parked_counts}) AS counts\n\
         -- case: the backlog after many failures\n\
         -- step\nSELECT exhausted = 200 AND scopes = 1000 FROM ({backlog}) AS backlog\n"
    )
}

/// The lookups of `events show`, in the format of `cases.sql`.
fn lookups() -> String {
    let status = include_str!("../../../src/operator/sql/status.sql");
    let attempts = concat!(
        include_str!("../../../src/operator/sql/around.sql"),
        include_str!("../../../src/operator/sql/attempts.sql")
    );

    let lookup = |(position, state): (u32, &str)| {
        let status = status.replace("$1", &format!("'e-{position}'"));
        let attempts =
            attempts.replace("$1", "s.lane").replace("$2", "s.position").replace("$3", "10");
        // Every event was sent once, and the claimed one is in flight again.
        let sends = if state == "CLAIMED" { 2 } else { 1 };
        format!(
            "-- case: looking up a {state} event\n-- step\n\
             SELECT state = '{state}' AND (SELECT count(*) FROM ({attempts}) AS a) = {sends} FROM ({status}) AS s\n"
        )
    };
    (100..).zip(STATES).map(lookup).collect()
}

/// The buffers that each case reads.
fn measure(events: u32, statistics: Statistics) -> Vec<(String, i64)> {
    let mut costs = Vec::new();
    run(async |test_db| {
        let session = &mut seed(test_db, events, statistics).await;
        execute(session, PLANS).await;

        let cases = lookups()
            + &include_str!("cases.sql").replace("{events}", &events.to_string())
            + &status_cases();

        for case in cases.split("-- case: ").skip(1) {
            let (name, case) = case.split_once('\n').expect("a name");
            let (setup, step) = case.split_once("-- step\n").expect("a step");
            execute(session, setup).await;

            if statistics == Statistics::OfEmptyTables {
                // A relay's maintenance, once the server has counted the new rows.
                for sql in [
                    "SELECT pg_stat_force_next_flush()",
                    "SELECT maintain(false)",
                    "SELECT maintain(false)",
                ] {
                    execute(session, sql).await;
                }
            }

            costs.push((name.to_owned(), step_buffers(session, step).await));
        }
    });
    costs
}

/// Asserts that the step returns true, and returns the fewest buffers that it reads in five runs.
/// Every run is rolled back. One run is not enough, because DDL in any database can reset the
/// catalog cache, and refilling it would dominate a small step.
async fn step_buffers(session: &mut PgConnection, step: &str) -> i64 {
    execute(session, "BEGIN").await;
    assert_true(session, step).await;

    let mut least = i64::MAX;
    for _ in 0..5 {
        execute(session, "ROLLBACK; BEGIN").await;
        least = least.min(buffers_of_one_run(session, step).await);
        if least > MAX_REPEATED_BUFFERS {
            break;
        }
    }

    execute(session, "ROLLBACK").await;
    least
}

#[test]
fn no_step_reads_twice_as_much_with_ten_times_the_events() {
    assert_no_growth(Statistics::Current);
}

#[test]
fn no_step_grows_after_the_tables_were_analyzed_while_empty() {
    assert_no_growth(Statistics::OfEmptyTables);
}

fn assert_no_growth(statistics: Statistics) {
    let few = std::thread::spawn(move || measure(EVENTS, statistics));
    let many = measure(10 * EVENTS, statistics);
    let mut grown = Vec::new();
    for ((name, few), (_, many)) in few.join().expect("measured").into_iter().zip(many) {
        println!("{name}: {few} buffers, then {many}");
        grown.extend((many > 2 * few).then_some(name));
    }
    assert!(grown.is_empty(), "{grown:?}");
}

/// Retention's cursor must move past events that it may not delete, and come back to them later.
#[test]
fn retention_passes_kept_events_and_returns_for_them() {
    run(async |test_db| {
        let session = &mut seed(test_db, 600, Statistics::Current).await;
        let relay = test_db.store(Login::Relay);
        // The events are two days old, so only the short period deletes any. A second process with
        // the long period shares the cursors.
        let [short, long] = [10, 100_000]
            .map(|minutes| Retention { older_than: Duration::from_mins(minutes), limit: 50 });
        let round = async || {
            while relay.retention_step(&short).await.expect("a step").more {
                assert_eq!(relay.retention_step(&long).await.expect("a step").removed, 0);
            }
        };

        // Legal holds keep the first 400 of the 600 events.
        execute(session, "INSERT INTO outbox_legal_hold SELECT generate_series(1, 400)").await;
        round().await;
        assert_true(session, "SELECT (count(*), max(position)) = (400, 400) FROM outbox_event")
            .await;

        execute(session, "DELETE FROM outbox_legal_hold").await;
        for _ in 0..10 {
            round().await;
        }

        // Only the eight events that `seed.sql` gave another state than delivered remain.
        let unresolved = "(count(*), min(position), max(position)) = (8, 101, 108)";
        for table in ["outbox_event", "outbox_retention_due"] {
            assert_true(session, &format!("SELECT {unresolved} FROM {table}")).await;
        }

        // So do the batches that contain them, which start between positions 100 and 106.
        let batches =
            "SELECT (min(first_position), max(first_position)) = (100, 106) FROM outbox_window";
        assert_true(session, batches).await;
    });
}
