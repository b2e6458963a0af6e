//! Scheduled events stay consistent under concurrent schedules, cancels, appends and contract
//! changes. A *schedule key* is a caller's name for one scheduled event: scheduling under it again
//! replaces that event. `release_scheduled` moves the due events to the outbox.

use crate::test_db::{Login, TestDatabase, run};
use sqlx::postgres::PgDatabaseError;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};

/// The SQL arguments for an event's contract, aggregate and payload.
const EVENT: &str = "'shop.order.placed', 'a', '{}'";
const READ_COMMITTED: &str = "READ COMMITTED";
const LEVELS: [&str; 3] = [READ_COMMITTED, "REPEATABLE READ", "SERIALIZABLE"];
const UNIQUE_VIOLATION: &str = "23505";
const SERIALIZATION_FAILURE: &str = "40001";
/// The ids of the scheduled events, separated by spaces.
const PENDING: &str = "SELECT coalesce(string_agg(event_id, ' ' ORDER BY number), '') FROM countersign.outbox_scheduled";
const RELEASE: &str = "SELECT countersign.release_scheduled()";

/// The first value of the last row, or the error's SQLSTATE and detail.
async fn attempt(session: &mut PgConnection, sql: &str) -> Result<String, String> {
    let rows = session.fetch_all(AssertSqlSafe(sql)).await.map_err(|error| {
        let error = error.into_database_error().expect("the server's error");
        let error = error.downcast::<PgDatabaseError>();
        format!("{} {}", error.code(), error.detail().unwrap_or(error.message()))
    })?;
    let value = rows.last().and_then(|row| row.get_unchecked::<Option<String>, _>(0));
    Ok(value.unwrap_or_default())
}

/// The first value of the last row, in PostgreSQL's text form, such as `t` or `f` for a boolean.
pub(crate) async fn text(session: &mut PgConnection, sql: &str) -> String {
    attempt(session, sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

pub(crate) async fn execute(session: &mut PgConnection, sql: &str) {
    text(session, sql).await;
}

async fn assert_fails(session: &mut PgConnection, sql: &str, expected: &str) {
    let result = attempt(session, sql).await;
    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{sql}: {result:?}");
}

/// SQL that schedules an event for now and returns its id. `key` is an SQL expression, and
/// `options` has further arguments, each after a comma.
fn schedule_by_key(key: &str, options: &str) -> String {
    format!("SELECT countersign.schedule_by_key({key}, now(), {EVENT}{options})")
}

fn schedule_with_id(id: &str) -> String {
    format!("SELECT countersign.schedule(now(), {EVENT}, event_id => '{id}')")
}

/// Runs `second` at an isolation level while `first` is uncommitted, and commits `first` once
/// `second` waits for it.
async fn race(
    test_db: &TestDatabase,
    first: &str,
    level: &str,
    second: &str,
) -> Result<String, String> {
    let mut first_session = test_db.session(Login::Business).await;
    let mut second_session = test_db.session(Login::Business).await;
    execute(&mut first_session, &format!("BEGIN; {first}")).await;
    let second = format!("BEGIN ISOLATION LEVEL {level}; {second}; COMMIT");
    let commit = async {
        test_db.await_lock_wait().await;
        execute(&mut first_session, "COMMIT").await;
    };
    let (result, ()) = tokio::join!(attempt(&mut second_session, &second), commit);
    result
}

#[test]
fn a_key_has_one_pending_event_per_tenant_and_is_free_once_that_is_gone() {
    run(async |test_db| {
        let mut app = test_db.session(Login::Business).await;
        let mut owner = test_db.session(Login::Owner).await;

        // Key `k` gets an event without a tenant, and one of `acme`. The first then fails, and
        // another user replaces it.
        let replaced = text(&mut owner, &schedule_by_key("'k'", "")).await;
        let of_acme = text(&mut app, &schedule_by_key("'k'", ", tenant_id => 'acme'")).await;
        execute(&mut owner, "UPDATE countersign.outbox_scheduled SET failure = 'x', attempt_at = NULL WHERE tenant_scope = 'system'").await;
        let sent = text(&mut app, &schedule_by_key("'k'", "")).await;
        assert_ne!(replaced, sent);

        // The replacement inherits neither the failure nor the creator.
        let fresh = format!(
            "{PENDING} WHERE failure IS NULL AND attempt_at = due_at AND created_by <> session_user"
        );
        assert_eq!(text(&mut owner, &fresh).await, format!("{of_acme} {sent}"));

        // A cancel returns whether it found an event. It finds none after a cancel or a release.
        let cancel = "SELECT countersign.cancel_by_key('k', 'acme')";
        assert_eq!(text(&mut app, cancel).await, "t");
        assert_eq!(text(&mut app, cancel).await, "f");
        assert_eq!(text(&mut owner, RELEASE).await, "1");
        assert_eq!(text(&mut owner, "SELECT event_id FROM countersign.outbox_event").await, sent);
        assert_eq!(text(&mut app, "SELECT countersign.cancel_by_key('k')").await, "f");

        let again = text(&mut app, &schedule_by_key("'k'", "")).await;
        assert_ne!(again, sent);

        for key in ["NULL", "''", "' Ada'", "repeat('k', 257)"] {
            for call in
                [schedule_by_key(key, ""), format!("SELECT countersign.cancel_by_key({key})")]
            {
                assert_fails(&mut app, &call, "CS001 key: must be 1 to 256 bytes").await;
            }
        }

        // An invalid id, or the right id with the wrong tenant, cancels nothing.
        for arguments in
            ["NULL".to_owned(), "repeat('e', 99999)".to_owned(), format!("'{again}', 'acme'")]
        {
            assert_eq!(
                text(&mut app, &format!("SELECT countersign.cancel_scheduled({arguments})")).await,
                "f"
            );
        }
        assert_eq!(text(&mut owner, PENDING).await, again);
    });
}

#[test]
fn a_cancel_without_a_tenant_fails_if_it_probably_needs_one() {
    run(async |test_db| {
        let mut app = test_db.session(Login::Business).await;
        let mut owner = test_db.session(Login::Owner).await;
        let id = text(&mut app, &schedule_by_key("'k'", ", tenant_id => 'acme'")).await;
        let cancel = |call: &str| format!("SELECT countersign.cancel_{call}");

        for call in ["by_key('k')", &format!("scheduled('{id}')")] {
            assert_fails(&mut app, &cancel(call), "CS001 tenant_id: missing; only a tenant").await;
        }

        // These calls are correct, and find nothing.
        let of_no_tenant = format!("scheduled('{id}', 'system')");
        for call in [
            "by_key('k', 'system')",
            "by_key('k', 'other')",
            "by_key('other')",
            "scheduled('other')",
            "scheduled(NULL)",
            &of_no_tenant,
        ] {
            assert_eq!(text(&mut app, &cancel(call)).await, "f", "{call}");
        }

        // The same key without a tenant is another event.
        for call in ["by_key('k')", "by_key('k', 'system')"] {
            execute(&mut app, &schedule_by_key("'k'", "")).await;
            assert_eq!(text(&mut app, &cancel(call)).await, "t", "{call}");
        }

        execute(&mut owner, "UPDATE countersign.outbox_destination SET tenants = 'required'").await;
        for call in ["by_key('other')", "scheduled('other')"] {
            assert_fails(&mut app, &cancel(call), "CS001 tenant_id: missing; this outbox").await;
        }
        assert_eq!(text(&mut app, &cancel("by_key('k', 'system')")).await, "f");
        assert_eq!(text(&mut app, &cancel("by_key('k', 'acme')")).await, "t");
    });
}

#[test]
fn a_cancel_waits_for_a_concurrent_schedule_and_wins_or_can_be_retried() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let cancel_id = "SELECT countersign.cancel_scheduled('e')";
        let cancel_key = "SELECT countersign.cancel_by_key('k')";

        let (keyed, rescheduled) =
            (schedule_by_key("'k'", ""), format!("{cancel_id}; {}", schedule_with_id("e")));
        for level in LEVELS {
            for (schedule, cancel) in [(&rescheduled, cancel_id), (&keyed, cancel_key)] {
                for is_pending in [true, false] {
                    if is_pending {
                        execute(&mut owner, schedule).await;
                    }

                    let mut result = race(test_db, schedule, level, cancel).await;
                    // Above READ COMMITTED, the cancel cannot see the new event, so it must fail.
                    if level != READ_COMMITTED {
                        assert!(
                            result.is_err_and(|error| error.starts_with(SERIALIZATION_FAILURE)),
                            "{level}: {cancel}"
                        );
                        result = attempt(&mut owner, cancel).await;
                    }
                    assert_eq!(result.as_deref(), Ok("t"), "{level}: {cancel}");
                    assert_eq!(text(&mut owner, PENDING).await, "");
                }
            }
        }

        // Of two concurrent schedules, only the later one's event remains.
        for schedule in [&rescheduled, &keyed] {
            execute(&mut owner, schedule).await;
            let last = race(test_db, schedule, READ_COMMITTED, schedule).await;
            assert_eq!(Ok(text(&mut owner, PENDING).await), last);
            execute(&mut owner, &format!("{cancel_id}; {cancel_key}")).await;
        }
    });
}

#[test]
fn an_id_cannot_be_both_scheduled_and_stored() {
    run(async |test_db| {
        let mut app = test_db.session(Login::Business).await;
        let mut owner = test_db.session(Login::Owner).await;
        for (id, level) in ["e1", "e2", "e3"].into_iter().zip(LEVELS) {
            let begin = format!("ROLLBACK; BEGIN ISOLATION LEVEL {level}");
            execute(&mut app, &format!("{begin}; {}; COMMIT", schedule_with_id(id))).await;
            for append in [
                format!("SELECT countersign.append({EVENT}, event_id => '{id}')"),
                format!(
                    r#"SELECT countersign.append_many('[{{"contract": "shop.order.placed", "aggregate_id": "a", "payload": {{}}, "event_id": "{id}"}}]')"#
                ),
            ] {
                assert_fails(&mut app, &format!("{begin}; {append}"), UNIQUE_VIOLATION).await;
            }

            // The event is moved after the transaction has taken its snapshot.
            execute(&mut app, &format!("{begin}; SELECT 1")).await;
            assert_eq!(text(&mut owner, RELEASE).await, "1");
            assert_fails(&mut app, &schedule_with_id(id), UNIQUE_VIOLATION).await;
        }
    });
}

#[test]
fn only_an_append_with_an_id_reads_the_schedule() {
    run(async |test_db| {
        let mut app = test_db.session(Login::Business).await;
        // A transaction that has read the table holds a lock on it.
        for (options, expected) in [("", "f"), (", event_id => 'e'", "t")] {
            let append = format!(
                "BEGIN; SELECT countersign.append({EVENT}{options});
                 SELECT 'countersign.outbox_scheduled'::regclass IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND relation > 0);
                 COMMIT"
            );
            assert_eq!(text(&mut app, &append).await, expected);
        }
    });
}

#[test]
fn writers_of_different_events_neither_wait_for_nor_abort_each_other() {
    run(async |test_db| {
        for level in LEVELS {
            let mut sessions =
                [test_db.session(Login::Business).await, test_db.session(Login::Business).await];
            for (number, session) in sessions.iter_mut().enumerate() {
                let name = format!("{}{number}", &level[..3]);
                let work = format!(
                    "BEGIN ISOLATION LEVEL {level}; SET LOCAL lock_timeout = '1s';
                     SELECT countersign.append('shop.order.placed', '{name}', '{{}}'); {}; {}; SELECT countersign.cancel_by_key('c{name}')",
                    schedule_by_key(&format!("'{name}'"), ""),
                    schedule_with_id(&name)
                );
                execute(session, &work).await;
            }

            for session in &mut sessions {
                execute(session, "COMMIT").await;
            }
        }
    });
}

/// To *retire* a contract version is to stop its use. That is refused without `--force` if the
/// version was used in the last day. Deleting from `outbox_waiting` stands for sending an event.
#[test]
fn retirement_sees_an_append_that_commits_and_is_sent_while_it_waits() {
    run(async |test_db| {
        let mut writer = test_db.session(Login::Owner).await;
        let mut operator = test_db.session(Login::Operator).await;
        let sent_append = format!(
            "BEGIN; SELECT countersign.append({EVENT}); DELETE FROM countersign.outbox_waiting"
        );
        execute(&mut writer, &sent_append).await;

        let retire =
            "SELECT refusal FROM countersign.set_retirement('shop.order.placed', 1, 'old', false)";
        let commit = async {
            test_db.await_lock_wait().await;
            execute(&mut writer, "COMMIT").await;
        };
        let (refusal, ()) = tokio::join!(text(&mut operator, retire), commit);

        assert!(refusal.contains("pass `--force`"), "{refusal}");
    });
}

#[test]
fn retirement_sees_a_cancelled_schedule_and_a_deleted_append() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut operator = test_db.session(Login::Operator).await;
        let retire =
            "SELECT refusal FROM countersign.set_retirement('shop.order.placed', 1, 'old', false)";
        let retention = "SELECT removed FROM countersign.retention_step('0', 100, 100)";
        let skipped_append = format!(
            "SELECT countersign.append({EVENT});
             DELETE FROM countersign.outbox_waiting;
             INSERT INTO countersign.outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id)
             SELECT position, 'SKIPPED', contract_id, 'shop-events', 'system', 'a' FROM countersign.outbox_event"
        );

        let cancelled =
            format!("{0}; {0}; SELECT countersign.cancel_by_key('k')", schedule_by_key("'k'", ""));
        // Neither leaves an event behind after retention, but each counts as a recent use until it
        // is aged by more than a day.
        for (work, removed) in [(cancelled, "0"), (skipped_append, "1")] {
            execute(&mut owner, &work).await;
            assert_eq!(text(&mut operator, retention).await, removed);
            execute(&mut operator, retention).await;
            let refusal = text(&mut operator, retire).await;
            assert!(refusal.contains("pass `--force`"), "{work}: {refusal}");
            let age = "WITH aged AS (UPDATE countersign.outbox_contract_use SET used_at = used_at - interval '25 hours' RETURNING 1)
                       SELECT count(*) FROM aged";
            assert_eq!(text(&mut owner, age).await, "1", "retention keeps only the latest use");
        }
        assert_eq!(text(&mut operator, retire).await, "");
    });
}

#[test]
fn publishing_refuses_a_rule_that_a_scheduled_event_breaks() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let mut operator = test_db.session(Login::Operator).await;
        // Sets the destination's payload limit in bytes, and its rule for tenants.
        let publish = |limit, tenants| {
            format!(
                "SELECT countersign.publish_destination(destination, topic, partitions, {limit}, '{tenants}')
                   FROM countersign.outbox_destination WHERE destination = 'shop-events'"
            )
        };

        let validate = "SELECT countersign.require_validation('shop-events', true)".to_owned();
        // The payload has 10 bytes. The key may be personal data, so no error may quote it.
        let schedule = r#"SELECT countersign.schedule_by_key('Ada', now(), 'shop.order.placed', 'a', '{"b":"12"}', tenant_id => "#;

        for (tenant, change, expected) in [
            ("NULL", publish(1000, "required"), "have no tenant"),
            ("'acme'", publish(1000, "forbidden"), "have a tenant"),
            ("NULL", publish(9, "optional"), "more than 9 bytes"),
            ("NULL", validate, "were not validated"),
        ] {
            execute(&mut owner, &publish(10, "optional")).await;
            let id = text(&mut owner, &format!("{schedule}{tenant})")).await;
            // Changes that the scheduled event satisfies are accepted.
            execute(
                &mut owner,
                &format!("{}; {}", publish(1000, "optional"), publish(10, "optional")),
            )
            .await;

            let error = attempt(&mut operator, &change).await.expect_err(expected);
            assert!(
                error.contains(expected) && error.contains(&id) && !error.contains("Ada"),
                "{error}"
            );
            assert_eq!(text(&mut owner, RELEASE).await, "1");
            assert_eq!(text(&mut owner, PENDING).await, "");

            // The change is accepted once the event has left the schedule.
            execute(&mut operator, &change).await;
        }
    });
}
