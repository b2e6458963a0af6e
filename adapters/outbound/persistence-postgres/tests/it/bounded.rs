//! Periodic and frequent queries read a bounded number of blocks as their tables grow.

use crate::bulk::blocks;
use crate::test_db::{Login, run};
use sqlx::{AssertSqlSafe, Executor as _};

/// Statements that add a row for each number `n`, once a row source is appended. They fill the
/// tables of consumer `a`, topic `t` and destination `shop-events`. A `scope` is an ordering key,
/// and a parked event waits behind a failed or paused one of its key.
const SEED_ROWS: [&str; 6] = [
    // Applied events.
    "INSERT INTO countersign.inbox_consumption SELECT 'a', 0, 'system', n, '' FROM ",
    // Held records. The odd ones have failed, each under its own key. The even ones share a key,
    // and wait behind the failed record at offset 2.
    "INSERT INTO countersign.inbox_hold (consumer_id, effect_generation, topic, partition, \
     record_offset, scope,
                                         record_value, envelope_sha256, tenant_scope, \
                                         trouble, reason)
     SELECT 'a', 0, 't', 0, n, CASE WHEN n % 2 = 0 THEN '' ELSE n::text::bytea END, '', \
     '', 'system',
            CASE WHEN n = 2 OR n % 2 = 1 THEN 'HANDLER_FAILED' END, '' FROM ",
    // Failed events.
    "INSERT INTO countersign.outbox_delivery (position, state, contract_id, destination, \
     tenant_scope, aggregate_id)
     SELECT n, 'EXHAUSTED', 'c', 'shop-events', 'system', n FROM ",
    // Parked events with a key each.
    "INSERT INTO countersign.outbox_parked SELECT n, n, true FROM ",
    // Paused keys.
    "INSERT INTO countersign.outbox_fence SELECT 'SCOPE', n FROM ",
    // Events that are parked behind the only real event, `e-1`.
    "INSERT INTO countersign.outbox_parked SELECT partition_key_text, n, true \
     FROM countersign.outbox_event, ",
];

#[test]
fn ten_times_the_rows_at_most_doubles_the_blocks_read() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let first = "SELECT countersign.append('shop.order.placed', 'a', '{}', event_id => 'e-1')";
        owner.execute(first).await.expect("appended");

        // The cleanup of consumer `a`, which deletes up to 100 inbox rows that are an hour old.
        let forget = include_str!("../../src/inbox/sql/forget.sql")
            .replace("$1", "'a'")
            .replace("$2", "3600")
            .replace("$3", "100");

        let holds = include_str!("../../src/operator/sql/holds.sql");
        // The two counting queries take the most rows to count, here 1,000.
        let statements = [
            ("forget", forget),
            ("holds", format!("{holds} ORDER BY stored_at, record_offset LIMIT 100")),
            (
                "one hold",
                format!(
                    "{holds} AND consumer_id = 'a' AND effect_generation = 0 AND topic = 't' AND partition = 0 \
                     AND record_offset = 2"
                ),
            ),
            (
                "failed events",
                include_str!("../../src/jobs/sql/failed_events.sql").replace("$1", "1000"),
            ),
            ("one event", include_str!("../../src/operator/sql/status.sql").replace("$1", "'e-1'")),
            (
                "an event's pause",
                include_str!("../../src/operator/sql/pause_of_event.sql")
                    .replace("$1", "(SELECT position FROM countersign.outbox_event)"),
            ),
            (
                "parked events",
                include_str!("../../src/jobs/sql/kept_back.sql").replace("$1", "1000"),
            ),
        ];

        let mut blocks_before = vec![None::<u64>; statements.len()];
        for (from, to) in [(1, 5_000), (5_001, 50_000)] {
            for seed in SEED_ROWS {
                let seed = format!("{seed} generate_series({from}, {to}) AS n");
                owner.execute(AssertSqlSafe(seed)).await.expect("seeded");
            }

            owner.execute("VACUUM ANALYZE").await.expect("vacuumed");
            for ((name, sql), before) in statements.iter().zip(&mut blocks_before) {
                let now = blocks(&mut owner, sql).await;
                if let Some(before) = before.replace(now) {
                    assert!(now <= before * 2, "{name}: {before} blocks, then {now}");
                }
            }
        }
    });
}
