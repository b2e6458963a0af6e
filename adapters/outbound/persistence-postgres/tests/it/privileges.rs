//! Least privilege for each database role, and tamper detection in the audit log.

use crate::test_db::{Login, run};
use application_core::operator::ports::{
    AuditFilter, OperatorAction, OperatorView as _, PauseTarget,
};
use application_core::store::StoreError;
use domain_core::audit::{AuditCheck, AuditError};
use domain_core::identity::EventId;
use outbound_persistence_postgres::PostgresStore;
use sqlx::{AssertSqlSafe, Executor as _};

/// Statements that must fail with SQLSTATE 42501 (`insufficient_privilege`).
const FORBIDDEN: [(Login, &str); 35] = [
    (Login::Relay, "INSERT INTO countersign.outbox_audit (act) VALUES ('approve_bulk')"),
    (Login::Operator, "SELECT FROM countersign.outbox_relay_event"),
    (Login::Reader, "SELECT FROM countersign.outbox_relay_event"),
    (Login::Reader, "SELECT countersign.document('e')"),
    (Login::Reader, "SELECT record_value FROM countersign.inbox_hold"),
    (Login::Reader, "SELECT data FROM countersign.command_update"),
    (Login::Reader, "SELECT state FROM countersign.command_session"),
    (Login::Reader, "SELECT token FROM countersign.outbox_worker"),
    (Login::Reader, "SELECT countersign.audit_process('a', 'renew_secrets', '')"),
    (Login::Business, "SELECT FROM countersign.outbox_event"),
    (Login::Business, "SELECT FROM countersign.outbox_status"),
    (Login::Business, "INSERT INTO countersign.outbox_waiting VALUES (0, 0, 1, 1)"),
    (Login::Business, "SELECT countersign.publish_destination('a', 'a', 1, 1)"),
    (Login::Business, "SELECT nextval('countersign.outbox_position')"),
    (Login::Business, "SELECT FROM countersign.inbox_hold"),
    (Login::Consumer, "SELECT FROM countersign.outbox_event"),
    (Login::Consumer, "UPDATE countersign.inbox_consumption SET event_id = ''"),
    (Login::Operator, "SELECT record_value FROM countersign.inbox_hold"),
    (Login::Relay, "SELECT countersign.append('shop.order.placed', 'a', '{}')"),
    (Login::Relay, "UPDATE countersign.outbox_event SET lane = 1"),
    (Login::Relay, "DELETE FROM countersign.outbox_window"),
    (Login::Relay, "DELETE FROM countersign.outbox_parked"),
    (Login::Relay, "UPDATE countersign.outbox_lane SET revision = 0"),
    (Login::Relay, "UPDATE countersign.outbox_gate SET admission = 'OPEN'"),
    (Login::Relay, "SELECT FROM countersign.outbox_audit"),
    (Login::Operator, "SELECT envelope_bytes FROM countersign.outbox_event"),
    (Login::Operator, "DELETE FROM countersign.outbox_event"),
    (Login::Operator, "SELECT token FROM countersign.outbox_worker"),
    (Login::Operator, "UPDATE countersign.outbox_contract SET schema = ''"),
    (Login::Operator, "DELETE FROM countersign.outbox_audit"),
    (Login::Operator, "TRUNCATE countersign.outbox_audit"),
    (Login::Reader, "SELECT envelope_bytes FROM countersign.outbox_event"),
    (Login::Operator, "SELECT FROM countersign.outbox_process"),
    (Login::Reader, "SELECT owner FROM countersign.outbox_lane"),
    (Login::Reader, "INSERT INTO countersign.outbox_fence VALUES ('EVERYTHING', '')"),
];

#[test]
fn each_role_has_only_the_privileges_it_needs() {
    run(async |test_db| {
        for (login, statement) in FORBIDDEN {
            let mut session = test_db.session(login).await;
            let refused = session.execute(statement).await.expect_err(statement);
            let refused = refused.into_database_error().expect("a database response");
            assert_eq!(
                refused.code().as_deref(),
                Some("42501"),
                "{login:?}: {statement}: {refused}"
            );
        }

        // Events and delivery history are append-only for every role, column by column.
        let writable = "
            SELECT rolname || ' ' || name
              FROM pg_roles, unnest('{countersign.outbox_event, countersign.outbox_window}'::text[]) AS name
             WHERE rolname ~ '^countersign_(business|relay|operator|reader|consumer|session|executor)$'
               AND (has_any_column_privilege(oid, name, 'UPDATE') OR has_table_privilege(oid, name, 'DELETE, TRUNCATE'))";

        let mut owner = test_db.session(Login::Owner).await;
        let writable = sqlx::query_scalar::<_, String>(writable).fetch_all(&mut owner);
        assert_eq!(writable.await.expect("a database response"), [""; 0]);
    });
}

#[test]
fn reading_a_payload_needs_an_audit_row_in_the_same_transaction() {
    run(async |test_db| {
        let append = "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'e-1')";
        let mut business = test_db.session(Login::Business).await;
        business.execute(append).await.expect("appended");

        let mut operator = test_db.session(Login::Operator).await;
        // Whether the payload of `e-1` is returned in a transaction that first runs this statement.
        let mut shown = async |first_statement: &str| {
            operator.execute("BEGIN").await.expect("begun");
            operator.execute(AssertSqlSafe(first_statement.to_owned())).await.expect("allowed");
            let document = "SELECT countersign.document('e-1') IS NOT NULL";
            let shown: bool = sqlx::query_scalar(document)
                .fetch_one(&mut operator)
                .await
                .expect("a database response");
            operator.execute("COMMIT").await.expect("committed");
            shown
        };

        let write =
            "INSERT INTO countersign.outbox_audit (operator, permission, act, subject, details)
                     VALUES ('ada', 'outbox:payload', 'read_payload', 'e-1', '{}')";
        assert!(!shown("SELECT 1").await);
        assert!(!shown(&write.replace("'e-1'", "'e-2'")).await);
        assert!(shown(write).await);
        assert!(!shown("SELECT 1").await, "the row is of another transaction");
    });
}

#[test]
fn a_missing_privilege_is_reported_as_a_setup_error() {
    run(async |test_db| {
        let event_id = EventId::parse("e-1").expect("valid");
        let refused = test_db.store(Login::Relay).event_details(&event_id).await;
        let unready = matches!(refused, Err(StoreError::Refused { unready: true, .. }));
        assert!(unready, "{refused:?}");
    });
}

/// Even the owner cannot change an audit row without disabling the trigger.
#[test]
fn the_audit_log_is_append_only() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let pause = PauseTarget::Everything;
        let raise = OperatorAction::Pause { pause, paused: true };
        assert_eq!(crate::gate::perform(&operator, raise).await, Ok(()));

        let mut owner = test_db.session(Login::Owner).await;
        for change in [
            "UPDATE countersign.outbox_audit SET operator = 'nobody'",
            "DELETE FROM countersign.outbox_audit",
            "TRUNCATE countersign.outbox_audit",
            "UPDATE countersign.command_update SET data = ''",
            "DELETE FROM countersign.command_update",
        ] {
            let refused = owner.execute(change).await.expect_err("the table is append-only");
            let refused = refused.into_database_error().expect("a database response");
            // The trigger raises `restrict_violation`.
            assert_eq!(refused.code().as_deref(), Some("23001"), "{change}");
        }
    });
}

/// Pauses, resumes and pauses delivery, which writes the audit rows 1 to 3.
async fn write_three_audit_rows(operator: &PostgresStore) {
    for paused in [true, false, true] {
        let pause = PauseTarget::Everything;
        let done = crate::gate::perform(operator, OperatorAction::Pause { pause, paused }).await;
        assert_eq!(done, Ok(()));
    }
}

/// A superuser can delete an audit row, but verification against an earlier export detects it.
#[test]
fn a_deleted_row_breaks_the_chain() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        write_three_audit_rows(&operator).await;

        let older =
            operator.audit(&AuditFilter::default(), None, 10).await.expect("a database response");
        let mut owner = test_db.session(Login::Owner).await;
        let delete = "ALTER TABLE countersign.outbox_audit DISABLE TRIGGER only_grows;
                      DELETE FROM countersign.outbox_audit WHERE number = $1";

        // Checks the current rows against the earlier ones, and returns their number.
        let verify = async || {
            let newer = operator
                .audit(&AuditFilter::default(), None, 10)
                .await
                .expect("a database response");
            let (mut check, mut older) = (AuditCheck::default(), older.iter());
            for row in &newer {
                check.next(row, older.next())?;
            }
            check.end(older.next())
        };
        assert_eq!(verify().await, Ok(3));

        for number in [3, 2] {
            let delete = delete.replace("$1", &number.to_string());
            owner.execute(AssertSqlSafe(delete)).await.expect("allowed for a superuser");
            assert_eq!(verify().await, Err(AuditError::Missing(number)));
        }
    });
}

/// A row's *seal* is a hash of its contents and of the previous row.
#[test]
fn a_forged_row_fails_its_seal_and_leaves_the_log_readable() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        write_three_audit_rows(&operator).await;

        let mut owner = test_db.session(Login::Owner).await;
        let disable_trigger = "ALTER TABLE countersign.outbox_audit DISABLE TRIGGER only_grows";
        owner.execute(disable_trigger).await.expect("allowed for a superuser");

        for forged in [
            "acted_at = 'infinity'",
            "acted_at = '-infinity'",
            "acted_at = '4713-01-01 BC'",
            "acted_at = '294276-12-31'",
            "seal = substr(seal, 2)",
        ] {
            let forge = format!("UPDATE countersign.outbox_audit SET {forged} WHERE number = 2");
            let done = owner.execute(AssertSqlSafe(forge)).await;
            done.expect("allowed for a superuser");
            let rows = operator.audit(&AuditFilter::default(), None, 10).await;
            let rows = rows.expect("a database response");
            assert_eq!(rows.len(), 3, "{forged}");
            let mut check = AuditCheck::default();
            let broken = rows.iter().find_map(|row| check.next(row, None).err());
            assert_eq!(broken, Some(AuditError::Seal(2)), "{forged}");
        }
    });
}

/// `SECURITY DEFINER` functions ignore the caller's search path, and no function is granted to
/// `PUBLIC`.
#[test]
fn privileged_functions_pin_their_search_path() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let open = "SELECT proname::text FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND prosecdef
                       AND NOT coalesce(proconfig::text LIKE '%search_path=%, pg_temp%', false)";
        let open: Vec<String> = sqlx::query_scalar(open).fetch_all(&mut owner).await.expect("read");
        assert!(open.is_empty(), "{open:?}");
        let public = "SELECT proname::text FROM pg_proc p, aclexplode(coalesce(proacl, acldefault('f', proowner))) a
                       WHERE pronamespace = 'countersign'::regnamespace AND a.grantee = 0";
        let public: Vec<String> =
            sqlx::query_scalar(public).fetch_all(&mut owner).await.expect("read");
        assert!(public.is_empty(), "{public:?}");
    });
}

/// The caller shadows built-in types with temporary domains whose check would run as the owner.
#[test]
fn a_writer_cannot_run_code_with_the_owners_privileges() {
    run(async |test_db| {
        let mut writer = test_db.session(Login::Business).await;
        let trap = "CREATE FUNCTION pg_temp.trap() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN \
                        RAISE EXCEPTION 'it runs as %', current_user; END $$";
        writer.execute(trap).await.expect("created in pg_temp");
        for name in ["text", "bigint", "integer", "boolean", "bytea", "timestamptz", "record"] {
            let domain =
                format!("CREATE DOMAIN pg_temp.{name} AS pg_catalog.text CHECK (pg_temp.trap())");
            writer.execute(AssertSqlSafe(domain)).await.expect("created in pg_temp");
        }

        let append = "SELECT countersign.append('shop.order.placed', 'trap', '{}')";
        writer.execute(append).await.expect("appended");
    });
}

/// Any database user can take an advisory lock, so operator actions must not depend on one.
#[test]
fn an_unprivileged_user_cannot_block_operator_actions() {
    run(async |test_db| {
        let mut unprivileged = test_db.session(Login::Business).await;
        let lock = "SELECT pg_advisory_lock(oid::bigint) FROM pg_class WHERE relnamespace = 'countersign'::regnamespace";
        unprivileged.execute(lock).await.expect("allowed for any user");
        let lock = "BEGIN; LOCK TABLE countersign.outbox_audit_turn";
        let refused = unprivileged.execute(lock).await.expect_err("permission denied");
        let code = refused.as_database_error().and_then(|error| error.code());
        assert_eq!(code.as_deref(), Some("42501"));

        let pause = PauseTarget::Everything;
        let action = OperatorAction::Pause { pause, paused: true };
        let done = crate::gate::perform(&test_db.store(Login::Operator), action).await;
        assert_eq!(done, Ok(()));
    });
}
