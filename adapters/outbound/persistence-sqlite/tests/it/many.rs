//! Looking at events however many are in trouble.

use crate::place::run;
use application_core::operator::ports::OperatorView as _;
use sqlx::{AssertSqlSafe, Executor as _};

/// Whoever has more events in trouble than can be looked at hears that there are more.
#[test]
fn causes_that_were_not_looked_at_are_not_passed_over_in_silence() {
    run(&[], async |place| {
        let mut business = place.business.acquire().await.expect("a connection");
        // Trouble without events is enough here.
        let free = business.execute("PRAGMA foreign_keys = OFF").await;
        free.expect("allowed");
        for (first, last, more) in [(1, 9_999, false), (10_000, 10_001, true)] {
            let trouble = format!(
                "WITH RECURSIVE number (n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM number WHERE n < {last})
                 INSERT INTO outbox_delivery (position, state, failure_class, contract_id, destination, tenant_scope,
                                              aggregate_id)
                 SELECT n, 'EXHAUSTED', 'TOO_OLD', 'shop.order.placed', 'shop-events', 'system', 'a' FROM number"
            );
            let done = business.execute(AssertSqlSafe(trouble)).await;
            done.expect("written");
            let groups = place.store.groups(None, None).await.expect("an answer");
            assert_eq!(groups.groups[0].count, last.min(10_000));
            assert_eq!(groups.more, more);
        }
    });
}
