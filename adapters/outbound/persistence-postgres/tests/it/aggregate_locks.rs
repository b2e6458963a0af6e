//! An append locks its aggregate until its transaction ends. Only that aggregate's other writers
//! wait, for a limited time.
//!
//! An aggregate is the entity that an event is about, here an order. Its lock is a row of
//! `outbox_aggregate_lock`. For its first 16 appends, a transaction also takes an advisory lock,
//! which lets a waiting writer's error name the cause and the holder.

use crate::connection::server::Server;
use crate::gate::freeze;
use crate::routes::adoption_routes;
use crate::scheduling::{execute, text};
use crate::test_db::{Login, TestDatabase, migrate_and_publish, run};
use application_core::jobs::ports::{MaintenanceStore as _, TruncatePolicy};
use outbound_persistence_postgres::PostgresStore;
use serde_json::{Value, json};
use sqlx::postgres::PgDatabaseError;
use sqlx::{AssertSqlSafe, ConnectOptions as _, Executor as _, PgConnection};
use std::time::Duration;
use testkit::wait::eventually;
use tokio::task::JoinSet;

const LOCK_NOT_AVAILABLE: &str = "55P03";
const DEADLOCK_DETECTED: &str = "40P01";
const SERIALIZATION_FAILURE: &str = "40001";
const FROZEN: &str = "CS002";

/// The explanation that `append` adds to a lock timeout or a deadlock.
const CAUSE: &str = "another open transaction has appended an event for this aggregate";
const LOCK_ROWS: &str = "SELECT count(*) FROM outbox_aggregate_lock";

fn append(aggregate: &str) -> String {
    format!("SELECT append('shop.order.placed', '{aggregate}', '{{}}')")
}

fn append_many(aggregates: &[&str]) -> String {
    let event = |id| json!({"contract": "shop.order.placed", "aggregate_id": id, "payload": {}});
    format!("SELECT append_many('{}')", Value::from_iter(aggregates.iter().map(event)))
}

/// Appends an event to each of the aggregates `1` to `count`.
fn append_to_each(count: u32) -> String {
    format!(
        "SELECT count(append('shop.order.placed', n::text, '{{}}')) FROM generate_series(1, {count}) AS n"
    )
}

async fn connect(test_db: &TestDatabase, login: Login) -> PgConnection {
    let mut session = test_db.session(login).await;
    execute(&mut session, "SET search_path = countersign").await;
    session
}

/// A writer whose transaction stays open after `sql`.
async fn open_writer(test_db: &TestDatabase, sql: &str) -> PgConnection {
    let mut writer = connect(test_db, Login::Business).await;
    execute(&mut writer, &format!("BEGIN; {sql}")).await;
    writer
}

/// A session that fails soon if it has to wait.
async fn impatient(test_db: &TestDatabase, login: Login) -> PgConnection {
    let mut session = connect(test_db, login).await;
    execute(&mut session, "SET lock_timeout = '50ms'").await;
    session
}

async fn attempt(session: &mut PgConnection, sql: &str) -> Result<(), Box<PgDatabaseError>> {
    let result = session.execute(AssertSqlSafe(sql)).await;
    result.map(drop).map_err(|error| error.into_database_error().expect(sql).downcast())
}

/// Waits until this many sessions of the database wait for a lock.
async fn await_waiters(test_db: &TestDatabase, count: usize) {
    let mut owner = connect(test_db, Login::Owner).await;
    let waiting = "SELECT count(*) FROM pg_stat_activity \
                   WHERE datname = current_database() AND wait_event_type = 'Lock'";
    eventually("the sessions wait", async || {
        (text(&mut owner, waiting).await == count.to_string()).then_some(())
    })
    .await;
}

/// A migrated server of the test's own, which it may crash and whose WAL no other test writes.
async fn own_server(name: &str) -> Server {
    let server = Server::start(name).await;
    migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
    server
}

async fn connect_to(server: &Server) -> PgConnection {
    let options = server.options().options([("search_path", "countersign")]);
    options.connect().await.expect("a session")
}

/// The outer transaction holds the lock, and the inner one waits for it, as with Spring's
/// `REQUIRES_NEW`. The first round has no committed row of the lock yet, and the second one has.
#[test]
fn a_timeout_names_the_cause_the_holder_and_the_remedy() {
    run(async |test_db| {
        let mut inner = impatient(test_db, Login::Business).await;
        for holding in [append("a"), append_many(&["a", "b"])] {
            let mut outer = open_writer(test_db, &holding).await;
            let pid = text(&mut outer, "SELECT pg_backend_pid()").await;

            let later_version = r#"SELECT append('shop.order.placed', 'a', '{}', version => 2)"#;
            for waiting in [&append("a"), &append_many(&["c", "a"]), later_version] {
                let error = attempt(&mut inner, waiting).await.expect_err(waiting);
                assert_eq!(error.code(), LOCK_NOT_AVAILABLE);
                assert_eq!(error.message(), format!("lock timeout after 50ms: {CAUSE}"));
                assert_eq!(
                    error.detail(),
                    Some(&*format!("Session {pid} holds the aggregate's lock."))
                );
                assert!(
                    error.hint().is_some_and(|hint| hint.contains("REQUIRES_NEW")),
                    "{error:?}"
                );
            }

            execute(&mut outer, "COMMIT").await;
            execute(&mut inner, &append("a")).await;
        }
    });
}

#[test]
fn leaves_the_callers_lock_timeout_as_it_was() {
    run(async |test_db| {
        let mut writer = connect(test_db, Login::Business).await;
        for limit in ["0", "7s"] {
            let appends = format!("{}; {}", append("a"), append_many(&["b"]));
            let sql = format!("SET LOCAL lock_timeout = '{limit}'; {appends}; SHOW lock_timeout");
            assert_eq!(text(&mut writer, &sql).await, limit);
        }
    });
}

#[test]
fn a_long_transaction_takes_only_16_advisory_locks_and_no_subtransaction() {
    run(async |test_db| {
        let mut bulk = open_writer(test_db, &append_to_each(100)).await;
        let pid = text(&mut bulk, "SELECT pg_backend_pid()").await;

        let mut owner = impatient(test_db, Login::Owner).await;
        let locks =
            format!("SELECT count(*) FROM pg_locks WHERE pid = {pid} AND locktype = 'advisory'");
        assert_eq!(text(&mut owner, &locks).await, "16");
        let subtransactions = format!(
            "SELECT subxact_count FROM pg_stat_get_backend_idset() AS id, pg_stat_get_backend_subxact(id) \
             WHERE pg_stat_get_backend_pid(id) = {pid}"
        );
        assert_eq!(text(&mut owner, &subtransactions).await, "0");

        // Aggregate 100 has no advisory lock, so its row alone keeps other writers out.
        for waiting in [append("100"), append_many(&["100"])] {
            let error = attempt(&mut owner, &waiting).await.expect_err(&waiting);
            assert_eq!(error.code(), LOCK_NOT_AVAILABLE);
            assert!(
                error.r#where().is_some_and(|at| at.contains("outbox_aggregate_lock")),
                "{error:?}"
            );
        }
    });
}

#[test]
fn a_rollback_to_a_savepoint_releases_the_lock() {
    run(async |test_db| {
        let undone = format!("SAVEPOINT one; {}; ROLLBACK TO one; SELECT 1", append("a"));
        let _open = open_writer(test_db, &undone).await;

        execute(&mut impatient(test_db, Login::Business).await, &append("a")).await;
    });
}

#[test]
fn an_open_transaction_delays_nothing_but_its_aggregates_writers() {
    run(async |test_db| {
        let mut other = impatient(test_db, Login::Owner).await;
        // In the `record` format, the payload supplies the Kafka key, so aggregates can share one.
        let shared_keys =
            "SELECT publish_binding('shop-events', 'records', 7, 9000, 'optional', 'record', NULL)";
        execute(&mut other, shared_keys).await;
        let keyed = |aggregate| {
            format!(r#"SELECT append('shop.order.placed', '{aggregate}', '{{"key": "k"}}')"#)
        };
        let unordered = "SELECT append('shop.customer.tagged', 'a', '{}')";
        let schedule = "SELECT schedule(now(), 'shop.order.placed', 'a', '{}')";
        let _open = open_writer(test_db, &format!("{}; {unordered}; {schedule}", keyed("a"))).await;

        // None of the following statements may wait for that transaction, or `other` times out.
        let other_tenant = "SELECT append('shop.order.placed', 'a', '{}', tenant_id => 'acme')";
        for sql in [&keyed("b"), other_tenant, unordered, schedule, "SELECT maintain(true)"] {
            execute(&mut other, sql).await;
        }
        assert_eq!(text(&mut other, "SELECT release_scheduled()").await, "1");
        // An adopted table is an application's own outbox table, whose rows become events.
        for adopted_row_of_a in adoption_routes("body") {
            execute(&mut other, &adopted_row_of_a).await;
        }

        // Three appends, one scheduled event and two adopted rows have become pending events.
        assert_eq!(text(&mut other, "SELECT count(*) FROM outbox_waiting").await, "6");
    });
}

#[test]
fn a_deadlock_names_the_cause() {
    run(async |test_db| {
        let mut first = open_writer(test_db, &append("a")).await;
        let mut second = open_writer(test_db, &append("b")).await;

        let (a, b) = (append("a"), append("b"));
        let results = tokio::join!(attempt(&mut first, &b), attempt(&mut second, &a));

        let ((Ok(()), Err(error)) | (Err(error), Ok(()))) = results else {
            panic!("{results:?}");
        };
        assert_eq!(error.code(), DEADLOCK_DETECTED);
        assert_eq!(error.message(), format!("deadlock detected: {CAUSE}"));
    });
}

/// In their own order, each batch would get its first aggregate and then wait for the other batch.
#[test]
fn batches_in_opposite_orders_do_not_deadlock() {
    run(async |test_db| {
        let (forwards, backwards) = (append_many(&["a", "b", "a"]), append_many(&["b", "a"]));
        let mut holder = open_writer(test_db, &forwards).await;
        let mut first = connect(test_db, Login::Business).await;
        let mut second = connect(test_db, Login::Business).await;

        let release = async {
            await_waiters(test_db, 2).await;
            execute(&mut holder, "COMMIT").await;
        };
        tokio::join!(execute(&mut first, &forwards), execute(&mut second, &backwards), release);
    });
}

/// The holder has only the aggregate's lock, as a writer has between its wait and its append.
#[test]
fn a_freeze_does_not_wait_for_30_queued_writers_and_rejects_their_events() {
    run(async |test_db| {
        let mut holder = connect(test_db, Login::Owner).await;
        let lock = "BEGIN; \
                    SELECT lock_aggregate(aggregate_lock_id(destination, aggregate_type, NULL, 'a'), '0') \
                      FROM outbox_route WHERE contract_id = 'shop.order.placed'";
        execute(&mut holder, lock).await;

        let mut writers = JoinSet::new();
        for sql in [append("a"), append_many(&["a"])].into_iter().cycle().take(30) {
            let mut writer = connect(test_db, Login::Business).await;
            writers.spawn(async move { attempt(&mut writer, &sql).await });
        }
        await_waiters(test_db, 30).await;

        let operator = test_db.store(Login::Operator);
        assert_eq!(freeze(&operator, Duration::from_secs(2)).await, Ok(()));
        execute(&mut holder, "COMMIT").await;

        // Each writer has read the open route before its wait.
        for result in writers.join_all().await {
            assert_eq!(result.expect_err("frozen").code(), FROZEN);
        }
    });
}

/// The freeze waits for `first`, which waits for the aggregate of `second`, which waits behind the
/// freeze. PostgreSQL resolves that by letting `second` pass.
#[test]
fn a_waiting_freeze_deadlocks_no_writers() {
    run(async |test_db| {
        let mut sessions = Vec::new();
        for _ in 0..3 {
            let mut session = connect(test_db, Login::Owner).await;
            execute(&mut session, "SET deadlock_timeout = '10ms'").await;
            sessions.push(session);
        }
        let [first, second, operator] = &mut sessions[..] else { unreachable!() };
        execute(first, &format!("BEGIN; {}", append("a"))).await;

        // The statement of `hold_appends`, without the time limit that would end the cycle too.
        let hold = execute(operator, "ALTER SEQUENCE outbox_position OWNED BY NONE");
        let queue_behind_it = async {
            await_waiters(test_db, 1).await;
            execute(second, &append("b")).await;
        };
        let close_the_cycle = async {
            await_waiters(test_db, 2).await;
            execute(first, &format!("{}; COMMIT", append("b"))).await;
        };
        tokio::join!(hold, queue_behind_it, close_the_cycle);

        assert_eq!(text(first, "SELECT count(*) FROM outbox_event").await, "3");
    });
}

/// One transaction can publish a contract and change its destination, which makes appends wait.
#[test]
fn locks_the_aggregate_of_a_contract_that_is_published_during_the_append() {
    run(async |test_db| {
        let mut owner = connect(test_db, Login::Owner).await;
        let mut other = impatient(test_db, Login::Business).await;

        for (contract, sql) in [("shop.single", append("a")), ("shop.batch", append_many(&["a"]))] {
            let sql = sql.replace("shop.order.placed", contract);
            let publish = format!(
                "BEGIN; SELECT hold_appends(); \
                 SELECT publish_contract('{contract}', 1, destination, aggregate_type, ordered, \
                                         requeue_horizon, sensitivity, schema) \
                   FROM outbox_contract WHERE (contract_id, payload_version) = ('shop.order.placed', 1)"
            );
            execute(&mut owner, &publish).await;

            let commit = async {
                await_waiters(test_db, 1).await;
                execute(&mut owner, "COMMIT").await;
            };
            let (mut writer, ()) = tokio::join!(open_writer(test_db, &sql), commit);

            let error = attempt(&mut other, &sql).await.expect_err(&sql);
            assert_eq!(error.code(), LOCK_NOT_AVAILABLE);
            execute(&mut writer, "COMMIT").await;
        }
    });
}

/// Aggregates 19 and 20 have no advisory lock. The row of 19 is older than the transaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_transaction_keeps_its_locks_through_a_crash() {
    let mut server = own_server("prepared-locks").await;
    let mut writer = connect_to(&server).await;
    execute(&mut writer, &append("19")).await;
    execute(&mut writer, &format!("BEGIN; {}; PREPARE TRANSACTION 'p'", append_to_each(20))).await;
    server.crash().await;

    let mut writer = connect_to(&server).await;
    execute(&mut writer, "SET lock_timeout = '50ms'").await;
    for aggregate in ["1", "19", "20"] {
        let error = attempt(&mut writer, &append(aggregate)).await.expect_err(aggregate);
        assert_eq!(error.code(), LOCK_NOT_AVAILABLE);
    }

    execute(&mut writer, "COMMIT PREPARED 'p'").await;
    execute(&mut writer, &append("20")).await;
}

#[test]
fn an_older_snapshot_fails_only_if_the_locks_row_is_newer() {
    run(async |test_db| {
        let mut other = connect(test_db, Login::Business).await;
        let mut writer = connect(test_db, Login::Business).await;

        for level in ["REPEATABLE READ", "SERIALIZABLE"] {
            // Each level uses its name as a new aggregate id. In the first round, `other` creates
            // the lock's row after the writer's snapshot. In the second, the row exists already.
            for expected in [Some(SERIALIZATION_FAILURE), None] {
                execute(&mut writer, &format!("BEGIN ISOLATION LEVEL {level}; SELECT 1")).await;
                execute(&mut other, &append(level)).await;

                let error = attempt(&mut writer, &append(level)).await.err();
                assert_eq!(error.as_deref().map(PgDatabaseError::code), expected, "{level}");
                execute(&mut writer, "ROLLBACK").await;
            }
        }
    });
}

#[test]
fn a_hot_aggregate_leaves_no_dead_rows_beside_an_old_snapshot() {
    run(async |test_db| {
        let mut snapshot = connect(test_db, Login::Owner).await;
        execute(&mut snapshot, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;

        let mut owner = connect(test_db, Login::Owner).await;
        for _ in 0..100 {
            execute(&mut owner, &append("a")).await;
        }

        // An update would have moved the row from the first slot of the first page.
        let versions = "SELECT string_agg(ctid::text, ' ') FROM outbox_aggregate_lock";
        assert_eq!(text(&mut owner, versions).await, "(0,1)");
    });
}

/// Once the table has over 100,000 rows, each step deletes the unused rows of 128 random pages. A
/// row is hot if one of the last 1,000 transactions has locked it.
#[test]
fn maintenance_deletes_the_rows_that_are_neither_locked_nor_hot() {
    run(async |test_db| {
        let relay = test_db.store(Login::Relay);
        let mut owner = connect(test_db, Login::Owner).await;
        execute(&mut owner, &append_many(&["locked", "hot"])).await;
        relay.maintain(TruncatePolicy::Never).await.expect("maintained");
        assert_eq!(text(&mut owner, LOCK_ROWS).await, "2", "a small table is left alone");

        let fill = "INSERT INTO outbox_aggregate_lock SELECT generate_series(1, 200000); \
                    SELECT pg_stat_force_next_flush()";
        execute(&mut owner, fill).await;
        // The open transaction is too old to count as recent use.
        let _open = open_writer(test_db, &append("locked")).await;
        let use_1001_transaction_ids = "DO $$ BEGIN FOR n IN 0..1000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
        execute(&mut owner, use_1001_transaction_ids).await;

        // Inside one transaction, the table's statistics and the ages stay as they are now.
        execute(&mut owner, "BEGIN; SET LOCAL lock_timeout = '50ms'; SELECT pg_current_xact_id()")
            .await;
        execute(&mut connect(test_db, Login::Business).await, &append("hot")).await;
        let trim =
            format!("SELECT trim_aggregate_locks(); {LOCK_ROWS} WHERE id BETWEEN 1 AND 200000");
        eventually("every page is trimmed", async || {
            (text(&mut owner, &trim).await == "0").then_some(())
        })
        .await;
        assert_eq!(text(&mut owner, LOCK_ROWS).await, "2", "the locked and the hot row remain");
        execute(&mut owner, "ROLLBACK").await;

        // The deletions that were rolled back count as recent use too.
        execute(&mut owner, use_1001_transaction_ids).await;
        relay.maintain(TruncatePolicy::Never).await.expect("maintained");
        let left: u32 = text(&mut owner, LOCK_ROWS).await.parse().expect("a count");
        // 128 pages hold fewer than 30,000 rows.
        assert!((170_000..200_000).contains(&left), "one step left {left} rows");
    });
}

/// Slow tests, which run before a release.
mod release_tier {
    use super::*;

    /// The WAL of an event with a 294-byte payload, in bytes, for each of 2,000 aggregates.
    async fn wal_per_append(owner: &mut PgConnection, prefix: &str) -> f64 {
        let start = text(owner, "SELECT pg_current_wal_insert_lsn()").await;
        let appends = format!(
            "DO $$ BEGIN FOR n IN 1..2000 LOOP \
                 PERFORM append('shop.order.placed', '{prefix}' || n, json_build_object('a', repeat('x', 284))::text); \
                 COMMIT; \
             END LOOP; END $$"
        );
        execute(owner, &appends).await;

        let mean = format!("SELECT (pg_current_wal_insert_lsn() - '{start}') / 2000");
        text(owner, &mean).await.parse().expect("a number")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_lock_adds_at_most_15_percent_to_the_wal_of_an_append() {
        let server = own_server("lock-wal").await;
        let mut owner = connect_to(&server).await;
        execute(&mut owner, "SET synchronous_commit = off").await;
        wal_per_append(&mut owner, "warm-").await;

        let new = wal_per_append(&mut owner, "with-").await;
        let known = wal_per_append(&mut owner, "with-").await;
        execute(&mut owner, "SELECT set_aggregate_lock('shop.order.placed', 1, false)").await;
        let unlocked = wal_per_append(&mut owner, "none-").await;

        println!("bytes of WAL: {unlocked:.0} unlocked, {known:.0} known, {new:.0} new aggregate");
        assert!(unlocked < known && known < new && new <= unlocked * 1.15);
    }

    #[test]
    fn one_transaction_appends_for_100_000_aggregates() {
        run(async |test_db| {
            let mut writer = connect(test_db, Login::Business).await;
            assert_eq!(text(&mut writer, &append_to_each(100_000)).await, "100000");

            let batch = "SELECT cardinality(append_many(json_agg(json_build_object( \
                             'contract', 'shop.order.placed', 'aggregate_id', n::text, 'payload', '{}')))) \
                         FROM generate_series(50001, 150000) AS n";
            assert_eq!(text(&mut writer, batch).await, "100000");
        });
    }

    #[test]
    fn a_wait_without_a_lock_timeout_ends_after_30_seconds() {
        run(async |test_db| {
            let _outer = open_writer(test_db, &append_to_each(20)).await;
            let wait = async |sql: String| {
                let mut inner = connect(test_db, Login::Business).await;
                attempt(&mut inner, &sql).await.expect_err(&sql)
            };

            // Aggregates 1 and 2 have advisory locks. Aggregate 20 has only its row.
            let (single, batch, row_only) =
                tokio::join!(wait(append("1")), wait(append_many(&["2"])), wait(append("20")));

            let message = format!("lock timeout after 30s: {CAUSE}");
            assert_eq!([single.message(), batch.message()], [&message; 2]);
            assert_eq!(row_only.code(), LOCK_NOT_AVAILABLE);
        });
    }
}
