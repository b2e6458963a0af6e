//! Records blocked behind a held record add no cost to other inbox operations. Triggers keep their
//! number in `inbox_hold_count`, which must stay correct under concurrent writes without making
//! them wait.

use super::{NO_AUTOVACUUM, PLANS, assert_true, execute};
use crate::test_db::{Login, TestDatabase, run};
use sqlx::PgConnection;
use testkit::postgres::buffers;

/// The query that consumers run every second. Its digest changes whenever their stored records do.
const HEARTBEAT: &str = "SELECT digest FROM inbox_heartbeat('{a}')";
const COUNTS_ARE_RIGHT: &str =
    "SELECT (SELECT sum(records) FROM inbox_hold_count) = (SELECT count(*) FROM inbox_hold)";

/// A session with the store's planner settings, and two of its statements prepared: `hold` stores a
/// record, and `state` reads a subscription's state for its progress report.
async fn session(test_db: &TestDatabase, login: Login) -> PgConnection {
    let mut session = test_db.session(login).await;
    let prepare = format!(
        "SET search_path = countersign; {PLANS}; PREPARE hold (text, bigint, text, integer, bigint, bytea) AS {}; PREPARE state AS {}",
        include_str!("../../../src/inbox/sql/hold.sql"),
        include_str!("../../../src/inbox/sql/topic_state.sql"),
    );
    execute(&mut session, &prepare).await;
    session
}

/// The statement that stores a blocked record of key `k` for consumer `a`, in partition 0 of topic
/// `t`, unless `limit` records are stored already. The other arguments are placeholders.
fn hold(offset: u32, limit: u32) -> String {
    format!(
        "EXECUTE hold('a', 0, 't', 0, {offset}, 'k', 'k', 'v', 'e', NULL, NULL, NULL, NULL, NULL, NULL, {limit}, 'h', 'system', NULL, NULL, NULL)"
    )
}

#[test]
fn inserts_reports_and_heartbeats_do_not_read_blocked_records() {
    run(async |test_db| {
        let mut owner = session(test_db, Login::Owner).await;
        execute(&mut owner, NO_AUTOVACUUM).await;
        let subscribe = "INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('a', 't', 'g');
                         INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated) VALUES ('a', 't', 0, 'g', 99999, false)";
        execute(&mut owner, subscribe).await;

        // Its plans are made while the table is nearly empty.
        let mut consumer = session(test_db, Login::Consumer).await;
        let mut costs = Vec::new();
        let steps = |offset| {
            [
                hold(offset, 50_000),
                "EXECUTE state('a', 't', 'g', 0)".to_owned(),
                HEARTBEAT.to_owned(),
            ]
        };

        // Measure with 2 blocked records, and then with about 20,000. Seeding bypasses the triggers
        // and recounts afterwards.
        for (first, last) in [(1, 2), (10, 20_000)] {
            let seed = format!(
                "SET session_replication_role = replica;
                 INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope, record_value, envelope_sha256, tenant_scope)
                 SELECT 'a', 0, 't', 0, n, 'k', 'v', 'h', 'system' FROM generate_series({first}, {last}) AS n; SELECT recount_holds('a', 't')"
            );
            execute(
                &mut test_db.session(Login::Owner).await,
                &format!("SET search_path = countersign; {seed}"),
            )
            .await;

            // Run the steps once to warm the caches.
            execute(&mut consumer, &steps(last + 1).join(";")).await;
            for step in steps(last + 2) {
                costs.push(buffers(&mut consumer, &step).await);
            }
        }

        // The margin allows for deeper indexes, but not for reading the records.
        const EXTRA_BUFFERS: i64 = 20;
        let (with_few, with_many) = costs.split_at(costs.len() / 2);
        for (few, many) in with_few.iter().zip(with_many) {
            assert!(*many <= few + EXTRA_BUFFERS, "{costs:?}");
        }
        assert_true(&mut owner, COUNTS_ARE_RIGHT).await;
    });
}

#[test]
fn counts_concurrent_changes_without_waiting_or_failing() {
    run(async |test_db| {
        let (mut open, mut other) =
            (session(test_db, Login::Consumer).await, session(test_db, Login::Consumer).await);
        let digest = async |session: &mut PgConnection| -> String {
            sqlx::query_scalar(HEARTBEAT).fetch_one(session).await.unwrap()
        };
        execute(&mut other, "SET lock_timeout = '1s'").await;

        // Each round stores three records and deletes one. `other` writes while `open` has an
        // uncommitted write, and its digest must change only when `open` commits.
        for (round, level) in (0..20).zip(["READ COMMITTED", "REPEATABLE READ"].iter().cycle()) {
            execute(&mut open, &format!("BEGIN ISOLATION LEVEL {level}; {}", hold(3 * round, 100)))
                .await;
            execute(&mut other, &hold(3 * round + 1, 100)).await;
            let before = digest(&mut other).await;
            assert_eq!(digest(&mut other).await, before);

            execute(
                &mut open,
                &format!(
                    "{}; DELETE FROM inbox_hold WHERE record_offset = 3 * {round}; COMMIT",
                    hold(3 * round + 2, 100)
                ),
            )
            .await;
            assert_ne!(digest(&mut other).await, before);
        }

        assert_true(&mut other, COUNTS_ARE_RIGHT).await;
        // The 20 rounds leave 40 records, whose count is spread over only a few rows.
        assert_true(&mut other, "SELECT count(*) <= 8 AND sum(records) = 40 FROM inbox_hold_count")
            .await;

        // TRUNCATE fires none of the triggers, so the count is then too high. With a limit of 1,
        // the first record must be stored nevertheless, and the second must not.
        execute(&mut test_db.session(Login::Owner).await, "TRUNCATE countersign.inbox_hold").await;
        execute(
            &mut other,
            &format!("{}; {}; SELECT recount_holds('a', 't')", hold(1, 1), hold(2, 1)),
        )
        .await;
        assert_true(&mut other, "SELECT sum(records) = 1 FROM inbox_hold_count").await;
    });
}
