//! The status during routine administration.

use super::{codes, shows, status};
use crate::inbox::topics::fixture::rows;
use crate::scene::Scene;
use sqlx::Executor as _;

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_relay_is_a_notice() {
    let scene = Scene::ready().await;
    // Holds up the check for database copies.
    let mut blocker = scene.connect().await;
    let block = "BEGIN; ALTER FUNCTION countersign.unchecked_groups RENAME TO original; \
                 CREATE FUNCTION countersign.unchecked_groups(text[]) RETURNS SETOF text LANGUAGE sql \
                     AS 'SELECT pg_advisory_xact_lock(1); SELECT countersign.original($1)'; \
                 COMMIT; SELECT pg_advisory_lock(1)";
    blocker.execute(block).await.unwrap();
    let _serving = scene.serve_fast();
    let only_waits = "outbox_process WHERE jsonb_array_length(findings) = 1 AND findings -> 0 ->> 'about' = 'consumer groups'";
    rows(&scene, only_waits, 1).await;
    let starting = status(&scene);
    assert_eq!(codes(&starting), [""; 0]);
    assert_eq!(starting["notices"][0]["code"], "RELAY_STARTING");
    assert_eq!(starting["notices"][0]["severity"], "notice");
    assert_eq!(starting["relays"][0]["state"], "STARTING");
    drop(blocker);
    assert_eq!(shows(&scene, &[]).await["relays"][0]["state"], "ACTIVE");
}

mod release_tier {
    use super::{Scene, rows, status};
    use crate::inbox::topics::fixture::operate;
    use crate::wire::{append, sql};

    #[tokio::test(flavor = "multi_thread")]
    async fn lists_many_failed_events_after_an_analyze_that_saw_none() {
        let scene = Scene::ready().await;
        let _serving = scene.serve_fast();
        append(&scene, "shop.order.placed", "bad", "a", "{}").await;
        rows(&scene, "outbox_delivery", 1).await;
        operate(&scene, "events skip bad --approval CHG-1");
        for statement in [
            "ALTER TABLE countersign.outbox_delivery SET (autovacuum_enabled = off)",
            "ALTER TABLE countersign.outbox_parked SET (autovacuum_enabled = off)",
            "VACUUM ANALYZE",
            "SELECT count(countersign.append('shop.order.placed', 'order-' || n, '{}')) FROM generate_series(1, 8000) AS n",
        ] {
            sql(&scene, statement).await;
        }
        rows(&scene, "outbox_delivery", 8_001).await;
        let status = status(&scene);
        assert_eq!(status["destinations"][0]["failed"], 8_000, "{status}");
    }
}
