//! Grouping failed events by cause scans at most 10,000 of them, and sets `more` if it stopped
//! there.

use crate::database::run;
use application_core::operator::ports::OperatorView as _;
use sqlx::{AssertSqlSafe, Executor as _};

/// If there are more failed events than the query scans, the result says so.
#[test]
fn reports_when_failure_groups_are_truncated() {
    run(&[], async |database| {
        let mut business = database.business.acquire().await.expect("a connection");
        // Delivery rows without events are enough here.
        let free = business.execute("PRAGMA foreign_keys = OFF").await;
        free.expect("allowed");

        struct Step {
            first: u64,
            last: u64,
            more: bool,
        }

        for Step { first, last, more } in [
            Step { first: 1, last: 9_999, more: false },
            Step { first: 10_000, last: 10_001, more: true },
        ] {
            let failure = format!(
                "WITH RECURSIVE number (n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM number WHERE n < {last})
                 INSERT INTO outbox_delivery (position, state, failure_class, contract_id, destination, tenant_scope,
                                              aggregate_id)
                 SELECT n, 'EXHAUSTED', 'TOO_OLD', 'shop.order.placed', 'shop-events', 'system', 'a' FROM number"
            );
            let done = business.execute(AssertSqlSafe(failure)).await;
            done.expect("written");

            let groups = database.store.groups(None, None).await.expect("an answer");
            assert_eq!(groups.groups[0].count, last.min(10_000));
            assert_eq!(groups.more, more);
        }
    });
}
