//! Tests the operator actions that change many events at once, and the queries over large numbers
//! of failed events.
//!
//! `outbox_waiting` has the pending events, `outbox_delivery` the failed ones (`EXHAUSTED`), and
//! `outbox_parked` those that wait behind a failed event of their aggregate. `Worker::deliver_once`
//! delivers one batch per lane, and returns the events' positions (their numbers in the outbox) by
//! lane.

use crate::concurrency::add_partitions;
use crate::gate::{action_context, perform};
use crate::relay::{Worker, append};
use crate::test_db::{Login, run};
use application_core::operator::ports::{
    Filter, OperatorAction, OperatorStore as _, OperatorView as _, Retention, Selection,
};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, LogicalDestinationId};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};
use std::time::Duration;

#[test]
fn rebind_moves_pending_events_to_the_current_partitions_in_order() {
    run(async |test_db| {
        let operator = test_db.store(Login::Operator);
        let mut worker = Worker::new(test_db.store(Login::Relay));
        append(test_db, 500).await;
        let old = worker.lanes().await;
        add_partitions(&operator).await;

        let destination = LogicalDestinationId::parse("shop-events").expect("valid");
        let rebind = OperatorAction::Rebind { destination };
        assert_eq!(perform(&operator, rebind.clone()).await, Ok(()));
        assert!(perform(&operator, rebind).await.is_err(), "nothing is left");

        // `add_partitions` gave the destination 17 partitions, each with a new lane.
        let new = worker.lanes().await;
        assert_eq!(new.iter().filter(|lane| !old.contains(lane)).count(), 17);
        let batches = worker.deliver_once().await;
        assert!(batches.iter().all(|batch| batch.is_sorted()));
        assert_eq!(batches.concat().len(), 500);
    });
}

/// The query examines up to 10,000 combinations of a cause and a tenant, and sets `more` if there
/// may be others. Each event here has a tenant of its own. A group's count stops at 1,000.
#[test]
fn reports_when_the_list_of_causes_is_incomplete() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        struct Step {
            first: u32,
            last: u32,
            more: bool,
        }

        for Step { first, last, more } in [
            Step { first: 1, last: 9_999, more: false },
            Step { first: 10_000, last: 10_001, more: true },
        ] {
            let seed = format!(
                "INSERT INTO countersign.outbox_delivery (position, state, failure_class, contract_id, destination,
                                                          tenant_scope, aggregate_id)
                 SELECT n, 'EXHAUSTED', 'TOO_OLD', 'shop.order.placed', 'shop-events', 'tenant-' || n, 'a'
                   FROM generate_series({first}, {last}) n"
            );
            let done = owner.execute(AssertSqlSafe(seed)).await;
            done.expect("as many tenants as events");

            let groups = test_db.store(Login::Operator).groups(None, None).await;
            let groups = groups.expect("a database response");
            assert_eq!((groups.groups[0].count, groups.more), (1_000, more));
        }
    });
}

/// Creates 1,000 aggregates, each with a failed event and a second event parked behind it.
const FAILED_AGGREGATES: &str = "
    DO $$ BEGIN FOR n IN 1..2000 LOOP
        PERFORM countersign.append('shop.order.placed', 'a-' || n % 1000, '{}');
    END LOOP; END $$;
    DELETE FROM countersign.outbox_waiting;
    INSERT INTO countersign.outbox_parked SELECT partition_key_text, position, true FROM countersign.outbox_event;
    INSERT INTO countersign.outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                             tenant_scope, aggregate_id)
    SELECT position, 'EXHAUSTED', 'NOT_ACCEPTED', 'RECORD_REFUSED', 'no', contract_id, 'shop-events', 'system',
           'a-' || position % 1000
      FROM countersign.outbox_event ORDER BY position LIMIT 1000";

/// Two stores advance the same bulk action concurrently.
#[test]
fn a_bulk_requeue_releases_every_aggregate_in_order() {
    run(async |test_db| {
        test_db.session(Login::Owner).await.execute(FAILED_AGGREGATES).await.expect("seeded");
        let operator = test_db.store(Login::Operator);
        let id = CommandId::parse("selection").expect("valid");
        // Select all failed events, with no pause after the first few (`canary`) and no rate limit.
        let select = OperatorAction::Select(Selection {
            filter: Filter::default(),
            disposition: Disposition::Requeue,
            canary: 0,
            rate: 0,
        });

        let context = action_context();
        // Two identical previews get one outcome, and exactly one is marked as a repeat (`again`).
        let preview = || operator.perform(&id, &context, &select);
        let (selected, again) = tokio::join!(preview(), preview());
        let selected = selected.expect("a database response").expect("events match");
        let again = again.expect("a database response").expect("events match");
        assert_eq!((&selected.outcome, selected.again), (&again.outcome, !again.again));

        // The preview counts the failed events, their aggregates and the events behind them.
        for count in ["matched", "scopes", "waiting"] {
            let count = format!("\"{count}\":1000");
            assert!(selected.outcome.contains(&count), "{}", selected.outcome);
        }

        // Start the action, and let both stores advance it by 25 items at a time.
        let (bulk, step) = (id.clone(), BulkStep::Apply);
        assert_eq!(perform(&operator, OperatorAction::Bulk { bulk, step }).await, Ok(()));
        let advancing_stores = [(); 2].map(|()| async {
            let store = test_db.store(Login::Operator);
            while store.bulk(&id).await.expect("a database response").expect("selected").state
                != BulkState::Done
            {
                store.advance(25).await.expect("a database response");
            }
        });
        let [first, second] = advancing_stores;
        tokio::join!(first, second);
        let done = operator.bulk(&id).await.expect("a database response").expect("selected");
        assert_eq!((done.applied, done.conflicted, done.failed), (1000, 0, 0));

        // Retention deletes the bulk action's items and keeps its result.
        let all = Retention { older_than: Duration::ZERO, limit: 5_000 };
        conformance::suite::remove_old(&operator, &all).await.expect("a database response");
        let mut owner = test_db.session(Login::Owner).await;
        let left = "SELECT count(*) FROM countersign.outbox_bulk_item";
        let left: i64 = sqlx::query_scalar(left).fetch_one(&mut owner).await.expect("read");
        assert_eq!(left, 0);
        assert_eq!(operator.bulk(&id).await.expect("a database response"), Some(done));

        // The requeued events and those behind them are all delivered, in order.
        let mut worker = Worker::new(test_db.store(Login::Relay));
        let batches = worker.deliver_once().await;
        assert!(batches.iter().all(|batch| batch.is_sorted()));
        assert_eq!(batches.concat().len(), 2000);
    });
}

/// The blocks that a statement touches, under the store's planner settings.
pub(crate) async fn blocks(session: &mut PgConnection, sql: &str) -> u64 {
    let plans = "SET enable_seqscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off; \
                 SET enable_bitmapscan = off; SET enable_material = off; SET jit = off; \
                 SET max_parallel_workers_per_gather = 0";
    session.execute(plans).await.expect("set");
    testkit::postgres::buffers(session, sql).await.unsigned_abs()
}

/// Ten times as many failed events must take less than twice the blocks.
#[test]
fn queries_of_failed_events_read_a_bounded_number_of_blocks() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let list_failed_events = |failure_class: &str, aggregate: &str| {
            let parameters = [
                ("$10", "1000"), // The most parked events to count. It must precede `$1`.
                ("$9", "100"),   // The page size.
                ("$8", "0"),     // The position to start after.
                ("$1", "'{EXHAUSTED,HOLD}'"),
                ("$2", failure_class),
                ("$7", aggregate),
            ];
            let unused_filters = ["$3", "$4", "$5", "$6"].map(|parameter| (parameter, "NULL"));

            let mut sql = include_str!("../../src/operator/sql/events.sql").to_owned();
            for (parameter, value) in parameters.into_iter().chain(unused_filters) {
                sql = sql.replace(parameter, value);
            }
            sql
        };
        // No event has this class, which makes it the worst case for a filter.
        let of_absent_class = list_failed_events("'TOO_OLD'", "NULL");
        let of_one_aggregate = list_failed_events("NULL", "'7'");

        // The groups of all destinations and tenants.
        let groups = include_str!("../../src/operator/sql/groups.sql")
            .replace("$1", "NULL")
            .replace("$2", "NULL");

        let mut before = None;
        for (from, to) in [(1, 30_000), (30_001, 300_000)] {
            let more = format!(
                "INSERT INTO countersign.outbox_delivery (position, state, failure_class, contract_id, destination, tenant_scope, aggregate_id)
                 SELECT n, 'EXHAUSTED', 'RECORD_REFUSED', 'c-' || n % 3, 'shop-events', 'system', n
                   FROM generate_series({from}, {to}) AS n"
            );
            owner.execute(AssertSqlSafe(more)).await.expect("seeded");
            owner.execute("VACUUM ANALYZE countersign.outbox_delivery").await.expect("vacuumed");

            let now =
                [blocks(&mut owner, &of_absent_class).await, blocks(&mut owner, &groups).await];
            let lookup_blocks = blocks(&mut owner, &of_one_aggregate).await;
            assert!(lookup_blocks < 30, "{lookup_blocks} blocks for one aggregate");

            if let Some(before) = before.replace(now) {
                let [[events, groups], [more_events, more_groups]] = [before, now];
                assert!(more_events < events * 2 && more_groups < groups * 2, "{before:?} {now:?}");
            }
        }
    });
}
