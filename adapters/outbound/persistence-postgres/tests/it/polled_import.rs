//! Imports a polled table: an existing outbox table that the application's own poller published. A
//! late batch must cost under 25% more than an early one, and comparing the table with the imported
//! rows must not spill payloads to disk. Costs are in blocks, which do not depend on the machine's
//! load.

use crate::test_db::{Login, run};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Row as _};

const ROWS: u64 = 5_000;
const BATCH: u64 = 250;
const BODY_BYTES: u64 = 1_000;
const BLOCK_BYTES: u64 = 8_192;

/// Calls a function of the schema, and returns the query plan with its block counts. `PLAN` in
/// `call` stands for the import's settings, which map the view `public.records` to events. The
/// boolean after it is true for the pass that imports the table's history.
async fn explain(session: &mut PgConnection, call: &str) -> Value {
    let column = |name| json!({"column": name, "kind": "text"});
    let plan = json!({"table": "public.polled", "mapping": {
        "id": column("id"), "key": column("key"), "payload": column("payload"), "headers": [],
        "route": {"field": column("topic"), "pattern": "(.*)", "replacement": "\\1"},
        "topics": {"orders": "shop.order.placed"},
        "view": {"name": "public.records", "rowColumn": "row_id", "tableColumn": "id"},
    }});

    let call = call.replace("PLAN", &format!("'{plan}'"));
    let explain = format!("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT countersign.{call}");
    let row = session.fetch_one(AssertSqlSafe(explain)).await.expect("explained");
    let plans: Value = serde_json::from_str(row.get_unchecked(0)).expect("JSON");
    plans[0]["Plan"].clone()
}

#[test]
fn batches_cost_the_same_and_the_comparison_spills_no_payloads() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let table = format!(
            "CREATE TABLE public.polled (id bigint PRIMARY KEY, body text);
             INSERT INTO public.polled SELECT n, repeat('x', {BODY_BYTES}) FROM generate_series(1, {ROWS}) n;
             ANALYZE public.polled;
             CREATE VIEW public.records AS
             SELECT 'row-' || id AS id, id AS row_id, 'orders' AS topic, 'key-' || id % 100 AS key, body AS payload,
                    id AS sort_key, 'PUBLISHED' AS status FROM public.polled"
        );
        owner.execute(AssertSqlSafe(table)).await.expect("created");
        let blocks =
            |plan: &Value, kind: &str| plan[format!("{kind} Blocks")].as_u64().expect("a count");

        explain(&mut owner, "plan_polled_rows(PLAN, true)").await;
        owner.execute("SET enable_seqscan = off").await.expect("set, as the store does");
        let mut costs = Vec::new();
        for batch in 0..ROWS / BATCH {
            let (first, last) = (batch * BATCH + 1, (batch + 1) * BATCH);
            let plan =
                explain(&mut owner, &format!("import_polled_rows(PLAN, true, {first}, {last})"))
                    .await;
            costs.push(blocks(&plan, "Shared Hit") + blocks(&plan, "Shared Read"));
        }

        let imported = sqlx::query_scalar("SELECT count(*) FROM countersign.outbox_polled_row");
        let imported: i64 = imported.fetch_one(&mut owner).await.expect("counted");
        assert_eq!(imported.unsigned_abs(), ROWS);

        // The first batches fill caches, and their indexes have a single page.
        // DDL in any database can empty a cache again, so the cheapest of the last three counts.
        let last = costs.iter().rev().take(3).min().expect("a batch");
        let early = costs[3];
        assert!(last * 100 < early * 125, "{costs:?}");

        // Force the comparison to spill, with little memory and no merge join.
        owner
            .execute("RESET enable_seqscan; SET work_mem = '64kB'; SET enable_mergejoin = off")
            .await
            .expect("set");

        let spilled =
            blocks(&explain(&mut owner, "plan_polled_rows(PLAN, false)").await, "Temp Written");
        // It does spill, but less than half of what the payloads alone would take.
        let payload_blocks = ROWS * BODY_BYTES / BLOCK_BYTES;
        assert!((1..payload_blocks / 2).contains(&spilled), "{spilled}");
    });
}
