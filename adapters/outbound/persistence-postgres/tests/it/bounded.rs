//! What is done again and again costs no more when there is more of what it looks at.

use crate::many::blocks;
use crate::test_db::{Login, run};
use sqlx::{AssertSqlSafe, Executor as _};

/// Applied events; records behind one in trouble, and as many others in trouble; events in trouble, each alone and all
/// behind the first; aggregates that are kept back.
const MORE: [&str; 6] = [
    "INSERT INTO countersign.inbox_consumption SELECT 'a', 0, 'system', n, '' FROM ",
    "INSERT INTO countersign.inbox_hold (consumer_id, effect_generation, topic, partition, \
     record_offset, scope,
                                         record_value, envelope_sha256, tenant_scope, \
                                         trouble, reason)
     SELECT 'a', 0, 't', 0, n, CASE WHEN n % 2 = 0 THEN '' ELSE n::text::bytea END, '', \
     '', 'system',
            CASE WHEN n = 2 OR n % 2 = 1 THEN 'HANDLER_FAILED' END, '' FROM ",
    "INSERT INTO countersign.outbox_delivery (position, state, contract_id, destination, \
     tenant_scope, aggregate_id)
     SELECT n, 'EXHAUSTED', 'c', 'shop-events', 'system', n FROM ",
    "INSERT INTO countersign.outbox_parked SELECT n, n, true FROM ",
    "INSERT INTO countersign.outbox_fence SELECT 'SCOPE', n FROM ",
    "INSERT INTO countersign.outbox_parked SELECT partition_key_text, n, true \
     FROM countersign.outbox_event, ",
];

#[test]
fn ten_times_as_much_is_as_quick() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let first = "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'e-1')";
        owner.execute(first).await.expect("appended");
        let forget = include_str!("../../src/inbox/sql/forget.sql")
            .replace("$1", "'a'")
            .replace("$2", "3600")
            .replace("$3", "100");
        let holds = include_str!("../../src/operator/sql/holds.sql");
        let statements = [
            ("forget", forget),
            (
                "holds",
                format!("{holds} ORDER BY stored_at, record_offset LIMIT 100"),
            ),
            (
                "one hold",
                format!(
                    "{holds} AND consumer_id = 'a' AND effect_generation = 0 AND topic = 't' AND partition = 0 \
                     AND record_offset = 2"
                ),
            ),
            (
                "troubles",
                include_str!("../../src/jobs/sql/troubles.sql").replace("$1", "1000"),
            ),
            (
                "one event",
                include_str!("../../src/operator/sql/status.sql").replace("$1", "'e-1'"),
            ),
            (
                "a fence",
                include_str!("../../src/operator/sql/fence_of_event.sql")
                    .replace("$1", "(SELECT position FROM countersign.outbox_event)"),
            ),
            (
                "kept back",
                include_str!("../../src/jobs/sql/kept_back.sql").replace("$1", "1000"),
            ),
        ];
        let mut before = [u64::MAX / 2; 7];
        for (from, to) in [(1, 5_000), (5_001, 50_000)] {
            for more in MORE {
                let more = format!("{more} generate_series({from}, {to}) AS n");
                owner.execute(AssertSqlSafe(more)).await.expect("more");
            }
            owner.execute("VACUUM ANALYZE").await.expect("vacuumed");
            for ((name, sql), before) in statements.iter().zip(&mut before) {
                // DDL in any database can reset this backend's catalog cache, and refilling it reads blocks too.
                let mut now = u64::MAX;
                for _ in 0..5 {
                    now = now.min(blocks(&mut owner, sql).await);
                }
                assert!(now <= *before * 2, "{name}: {before} blocks, then {now}");
                *before = now;
            }
        }
    });
}
