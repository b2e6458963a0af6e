//! Row-level security is reported if it can hide a row from one of the outbox's users. Nothing
//! takes a hidden event for a delivered one.
//!
//! `outbox_waiting` is the queue of pending events. An `Administrator` runs DDL: its `changes` are
//! the harmful ones that the store reports, and `undo` runs the statements that it suggests.

use super::Administrator;
use crate::relay::append;
use crate::test_db::{Login, TestDatabase, run};
use application_core::jobs::ports::{MaintenanceStore as _, TruncatePolicy};
use application_core::operator::ports::{OperatorStore as _, OperatorView as _, Retention};
use application_core::store::StoreError;
use std::time::Duration;

const ENABLE: &str = "ALTER TABLE outbox_waiting ENABLE ROW LEVEL SECURITY";
const RELAY: &str = "countersign_test_relay";
/// Gives the other users of the queue every row, so that only the relay's policies matter.
const FOR_OTHERS: &str = "CREATE POLICY others ON outbox_waiting TO countersign_reader, countersign_operator USING (true)";

/// Other tests' users have the same roles, so this keeps them out of the database.
async fn administrator(test_db: &TestDatabase) -> Administrator {
    let mut administrator = Administrator::of(test_db).await;
    let restrict = "DO $$ BEGIN EXECUTE format('REVOKE CONNECT ON DATABASE %1$I FROM PUBLIC; \
        GRANT CONNECT ON DATABASE %1$I TO countersign_test_relay, countersign_test_reader', current_database()); END $$";
    administrator.execute(restrict).await;
    administrator
}

#[test]
fn reports_a_policy_unless_it_gives_each_user_every_row() {
    // The policies of the relay, which reads and deletes, and whether they can hide a row.
    let cases: [(&[&str], bool); 9] = [
        (&[], true),
        (&["USING (true)"], false),
        (&["TO countersign_relay USING (true)"], false),
        (&["TO countersign_test_relay USING (1 = 1)", "USING (lane = 1)"], false),
        (&["FOR SELECT USING (true)", "FOR DELETE USING (true)"], false),
        (&["FOR SELECT USING (true)"], true),
        (&["USING (lane > 0)"], true),
        (&["TO countersign_consumer USING (true)"], true),
        (&["USING (true)", "AS RESTRICTIVE TO countersign_relay USING (lane > 0)"], true),
    ];

    run(async |test_db| {
        let mut administrator = administrator(test_db).await;
        administrator.execute(&format!("{ENABLE}; {FOR_OTHERS}")).await;

        for (policies, can_hide) in cases {
            for (number, policy) in policies.iter().enumerate() {
                administrator
                    .execute(&format!("CREATE POLICY p{number} ON outbox_waiting {policy}"))
                    .await;
            }

            let problems = administrator.changes().await.into_iter().map(|change| change.problem);
            let problem =
                format!("has row-level security that can hide or reject rows for {RELAY}");
            assert_eq!(
                Vec::from_iter(problems),
                Vec::from_iter(can_hide.then_some(problem)),
                "{policies:?}"
            );

            let drop = "DROP POLICY IF EXISTS p0 ON outbox_waiting; DROP POLICY IF EXISTS p1 ON outbox_waiting";
            administrator.execute(drop).await;
        }

        let changes = administrator.changes().await;
        administrator.undo(changes).await;
    });
}

#[test]
fn accepts_row_security_on_a_table_that_only_its_owner_uses_unless_it_is_forced() {
    run(async |test_db| {
        let mut administrator = administrator(test_db).await;
        administrator.execute("ALTER TABLE outbox_part ENABLE ROW LEVEL SECURITY").await;
        assert_eq!(administrator.changes().await, []);

        administrator.execute("ALTER TABLE outbox_part FORCE ROW LEVEL SECURITY").await;
        let changes = administrator.changes().await;
        assert!(changes[0].problem.ends_with("for countersign_test_owner"), "{changes:?}");

        administrator.execute("CREATE POLICY every_row ON outbox_part USING (true)").await;
        assert_eq!(administrator.changes().await, []);
    });
}

#[test]
fn a_hidden_event_is_neither_counted_as_delivered_nor_removed() {
    // This also moves later appends to the next table partition, so that maintenance would truncate
    // `outbox_waiting_0` if it took it for empty.
    const HIDE_FROM_OWNER: &str = "
        ALTER TABLE outbox_waiting ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        ALTER TABLE outbox_waiting_0 ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        SELECT setval('outbox_position', (1 << 16) + 1)";

    run(async |test_db| {
        append(test_db, 3).await;
        let mut administrator = administrator(test_db).await;
        administrator.execute(HIDE_FROM_OWNER).await;

        let relay = test_db.store(Login::Relay);
        relay.maintain(TruncatePolicy::default()).await.expect("maintenance");
        let retention = Retention { older_than: Duration::ZERO, limit: 100 };
        // Retention, both measurements of the backlog and a migration must all refuse to run.
        let refusals = [
            relay.retention_step(&retention).await.map(drop),
            relay.outbox(10).await.map(drop),
            relay.depth().await.map(drop),
            test_db.store(Login::Owner).migrate().await,
        ];
        for refusal in refusals {
            let is_named = |what: &str| what.contains("outbox_waiting DISABLE ROW LEVEL SECURITY");
            assert!(
                matches!(&refusal, Err(StoreError::Refused { what, .. }) if is_named(what)),
                "{refusal:?}"
            );
        }

        let changes = administrator.changes().await;
        administrator.undo(changes).await;
        assert_eq!(relay.outbox(10).await.expect("the backlog").backlog.unresolved, 3);
    });
}
