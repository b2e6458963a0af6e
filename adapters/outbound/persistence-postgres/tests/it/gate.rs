//! At every isolation level, no append commits after a freeze or under an outdated epoch or
//! binding. It fails with SQLSTATE CS002 (frozen), or with 40001 (serialization failure) if its
//! snapshot is too old to show the change.

use crate::test_db::{Login, TestDatabase, run};
use application_core::operator::ports::{
    ActionContext, OperatorAction, OperatorStore as _, Refusal,
};
use domain_core::authority::Authority;
use domain_core::identity::{
    ActReference, CommandId, OperatorId, ReasonCode, ReasonText, TenantMode,
};
use outbound_persistence_postgres::{Destination, PostgresStore};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const APPEND: &str = "SELECT countersign.append('shop.order.placed', 'a', '{}')";
const LONG_WAIT: Duration = Duration::from_secs(20);

pub(crate) fn action_context() -> ActionContext {
    ActionContext {
        operator: OperatorId::parse("ada").expect("valid"),
        permission: "outbox:disposition",
        reason_code: ReasonCode::parse("test").expect("valid"),
        reason: ReasonText::parse("it is a test").expect("valid"),
        reference: ActReference::parse("change-1").expect("valid"),
        approval: ActReference::parse("approval-1").ok(),
    }
}

/// Performs an operator action with a new command id.
pub(crate) async fn perform(store: &PostgresStore, action: OperatorAction) -> Result<(), Refusal> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let id = NUMBER.fetch_add(1, Ordering::Relaxed).to_string();
    let id = CommandId::parse(id).expect("valid");
    let done = store.perform(&id, &action_context(), &action).await;
    done.expect("a database response").map(|_| ())
}

pub(crate) async fn freeze(store: &PostgresStore, wait: Duration) -> Result<(), Refusal> {
    perform(store, OperatorAction::Admission { frozen: true, wait }).await
}

async fn unfreeze(store: &PostgresStore, wait: Duration) -> Result<(), Refusal> {
    perform(store, OperatorAction::Admission { frozen: false, wait }).await
}

/// A transaction whose snapshot is older than anything that follows.
async fn begin(test_db: &TestDatabase, level: &str) -> PgConnection {
    let mut session = test_db.session(Login::Business).await;
    let begin = format!("BEGIN ISOLATION LEVEL {level}; SELECT 1");
    session.execute(AssertSqlSafe(begin)).await.expect("a transaction");
    session
}

async fn sqlstate_of_rejected_append(session: &mut PgConnection) -> String {
    let error = session.execute(APPEND).await.expect_err("the append is rejected");
    let error = error.into_database_error().expect("a database response");
    error.code().expect("a code").into_owned()
}

#[test]
fn a_snapshot_older_than_the_freeze_appends_nothing() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        for (level, expected) in LEVELS.into_iter().zip(["CS002", "40001", "40001"]) {
            let mut session = begin(test_db, level).await;
            assert_eq!(freeze(&operator, LONG_WAIT).await, Ok(()));
            assert_eq!(sqlstate_of_rejected_append(&mut session).await, expected, "{level}");
            assert_eq!(unfreeze(&operator, LONG_WAIT).await, Ok(()));
        }
    });
}

/// A writer that still sees the old binding would append to retired lanes.
#[test]
fn a_snapshot_older_than_a_binding_appends_nothing() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        // Each round publishes a new partition count, 13 and then 14, which changes the binding.
        for (partitions, (level, expected)) in
            (13..).zip([(LEVELS[1], "40001"), (LEVELS[2], "40001")])
        {
            let mut session = begin(test_db, level).await;
            let shop = Destination {
                name: "shop-events".to_owned(),
                topic: "shop.events".to_owned(),
                partitions,
                maximum_payload_bytes: 1_000_000,
                tenants: TenantMode::Optional,
            };
            operator.publish(&[shop], &[], LONG_WAIT).await.expect("published");
            assert_eq!(sqlstate_of_rejected_append(&mut session).await, expected, "{level}");
        }
    });
}

#[test]
fn a_freeze_waits_for_writers_of_every_level() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        for level in LEVELS {
            let mut session = begin(test_db, level).await;
            session.execute(APPEND).await.expect("appended");
            let timed_out = freeze(&operator, Duration::from_millis(50)).await;
            assert_eq!(timed_out, Err(Refusal::Busy), "{level}");
            session.execute("COMMIT").await.expect("committed");
            assert_eq!(freeze(&operator, LONG_WAIT).await, Ok(()), "{level}");
            assert_eq!(unfreeze(&operator, LONG_WAIT).await, Ok(()), "{level}");
        }
    });
}

/// One of them applies the command and the others get its result, even with a zero lock wait.
#[test]
fn concurrent_identical_commands_all_succeed() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let context = action_context();

        for round in 0..10 {
            let id = CommandId::parse(format!("equal-{round}")).expect("valid");
            let wait = Duration::ZERO;
            let frozen = round % 2 == 0;
            let action = OperatorAction::Admission { frozen, wait };
            let (one, two, three, four) = tokio::join!(
                operator.perform(&id, &context, &action),
                operator.perform(&id, &context, &action),
                operator.perform(&id, &context, &action),
                operator.perform(&id, &context, &action),
            );

            // `again` marks a result that repeats an earlier one, so exactly one must lack it.
            let done = [one, two, three, four]
                .map(|done| done.expect("a database response").map(|done| done.again));
            let first = done.iter().filter(|done| **done == Ok(false)).count();
            assert!(first == 1 && done.iter().all(Result::is_ok), "{done:?}");
        }
    });
}

/// Simulates delivery by moving the pending positions to the table `sent`.
const DRAIN: &str = "WITH gone AS (DELETE FROM countersign.outbox_waiting RETURNING position)
                     INSERT INTO sent SELECT position FROM gone";

/// Writers append while the publication authority switches between CDC and polling. An event must
/// have been queued exactly if it has a lane, which events appended under CDC do not.
#[test]
fn every_event_belongs_to_the_authority_of_its_commit() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);

        // One writer per isolation level counts its successful appends.
        let writers = LEVELS.map(|level| async move {
            let mut session = test_db.session(Login::Business).await;
            let append = format!("BEGIN ISOLATION LEVEL {level}; {APPEND}; COMMIT");
            let mut appended = 0;
            for _ in 0..150 {
                match session.execute(AssertSqlSafe(append.as_str())).await {
                    Ok(_) => appended += 1,
                    Err(error) => {
                        let error = error.into_database_error().expect("a database response");
                        assert!(
                            matches!(error.code().as_deref(), Some("CS002" | "40001")),
                            "{error}"
                        );
                        session.execute("ROLLBACK").await.expect("rolled back");
                    }
                }
            }
            appended
        });

        let mut owner = test_db.session(Login::Owner).await;
        owner.execute("CREATE TABLE sent (position bigint)").await.expect("created");
        // Meanwhile the authority changes 12 times. Each change needs a frozen and drained outbox.
        let switches = async {
            for expected in 1..=12 {
                let authority = match expected % 2 {
                    0 => Authority::PollingV2,
                    _ => Authority::Cdc,
                };
                let switch = OperatorAction::Epoch { expected, authority, wait: LONG_WAIT };
                assert_eq!(freeze(&operator, LONG_WAIT).await, Ok(()));
                owner.execute(DRAIN).await.expect("drained");
                assert_eq!(perform(&operator, switch).await, Ok(()));
                assert_eq!(unfreeze(&operator, LONG_WAIT).await, Ok(()));
            }
        };

        let [first, second, third] = writers;
        let (a, b, c, ()) = tokio::join!(first, second, third, switches);
        owner.execute(DRAIN).await.expect("drained");

        // A stray has a lane but was never queued, or was queued without having one.
        let strays =
            "SELECT count(*) FILTER (WHERE e.lane IS NULL = (s.position IS NOT NULL)), count(*)
                        FROM countersign.outbox_event e LEFT JOIN sent s USING (position)";
        let (strays, all): (i64, i64) =
            sqlx::query_as(strays).fetch_one(&mut owner).await.expect("counted");
        assert_eq!((strays, all), (0, a + b + c));
        assert!(all > 0);
    });
}

/// Below REPEATABLE READ an append does not lock its contract's row in `outbox_route`, so that
/// concurrent writers make no multixacts. A row lock would leave its mark in `xmax`.
#[test]
fn read_committed_writers_make_no_multixacts() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let locked = "SELECT count(*) FROM countersign.outbox_route WHERE xmax::text <> '0'";
        let mut first = begin(test_db, "READ COMMITTED").await;
        let mut second = begin(test_db, "READ COMMITTED").await;
        first.execute(APPEND).await.expect("appended");
        let other_aggregate = "SELECT countersign.append('shop.order.placed', 'b', '{}')";
        second.execute(other_aggregate).await.expect("appended");
        let count: i64 = sqlx::query_scalar(locked).fetch_one(&mut owner).await.expect("counted");
        assert_eq!(count, 0, "no writer locked the route");
        first.execute("COMMIT").await.expect("committed");
        second.execute("COMMIT").await.expect("committed");
    });
}
