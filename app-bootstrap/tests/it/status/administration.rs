//! `status` shows a starting relay as a notice and not as a problem. It also counts thousands of
//! failed events when the planner's statistics are stale.

use super::{await_status_problems, codes, status};
use crate::app::TestApp;
use crate::inbox::topics::fixture::await_row_count;
use sqlx::Executor as _;

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_relay_is_a_notice() {
    let app = TestApp::ready().await;
    // A relay starts by checking that its database is not a copy. Hold that check up, by wrapping
    // its function in one that waits for this session's advisory lock.
    let mut blocker = app.connect().await;
    let block = "BEGIN; ALTER FUNCTION countersign.unchecked_groups RENAME TO original; \
                 CREATE FUNCTION countersign.unchecked_groups(text[]) RETURNS SETOF text LANGUAGE sql \
                     AS 'SELECT pg_advisory_xact_lock(1); SELECT countersign.original($1)'; \
                 COMMIT; SELECT pg_advisory_lock(1)";
    blocker.execute(block).await.unwrap();
    let _serving = app.serve_fast();

    // Wait until that check, which is about consumer groups, is all that the relay reports.
    let only_waits = "outbox_process WHERE jsonb_array_length(findings) = 1 AND findings -> 0 ->> 'about' = 'consumer groups'";
    await_row_count(&app, only_waits, 1).await;

    let starting = status(&app);
    assert_eq!(codes(&starting), [""; 0]);
    assert_eq!(starting["notices"][0]["code"], "RELAY_STARTING");
    assert_eq!(starting["notices"][0]["severity"], "notice");
    assert_eq!(starting["relays"][0]["state"], "STARTING");
    drop(blocker);
    assert_eq!(await_status_problems(&app, &[]).await["relays"][0]["state"], "ACTIVE");
}

mod release_tier {
    use super::{TestApp, await_row_count, status};
    use crate::inbox::topics::fixture::run_audited;
    use crate::wire::{append, sql};

    #[tokio::test(flavor = "multi_thread")]
    async fn lists_many_failed_events_after_an_analyze_that_saw_none() {
        let app = TestApp::ready().await;
        let _serving = app.serve_fast();

        // Fail and skip one event, so that `ANALYZE` sees a row in `outbox_delivery` but no failed
        // one.
        append(&app, "shop.order.placed", "bad", "a", "{}").await;
        await_row_count(&app, "outbox_delivery", 1).await;
        run_audited(&app, "events skip bad --approval CHG-1");

        for statement in [
            "ALTER TABLE countersign.outbox_delivery SET (autovacuum_enabled = off)",
            "ALTER TABLE countersign.outbox_parked SET (autovacuum_enabled = off)",
            "VACUUM ANALYZE",
            "SELECT count(countersign.append('shop.order.placed', 'order-' || n, '{}')) FROM generate_series(1, 8000) AS n",
        ] {
            sql(&app, statement).await;
        }

        // The 8,000 invalid events, and the skipped one.
        await_row_count(&app, "outbox_delivery", 8_001).await;
        let status = status(&app);
        assert_eq!(status["destinations"][0]["failed"], 8_000, "{status}");
    }
}
