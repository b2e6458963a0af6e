//! A list applies its filters before its limit of 100, so newer entries cannot hide a tenant's own
//! or unapproved ones.

use super::console::get_page;
use super::database::with_database;
use crate::harness::{BASE, call, get};
use domain_core::permission::Permission;

/// Creates 102 each of bulk actions, erasures and replays. Number 0 awaits approval, number 1
/// belongs to the tenant `acme`, and the latest 100, which would fill a list, belong to `globex`.
const ACTIONS: &str = "
    CREATE TEMPORARY TABLE given AS
    SELECT 'action-' || n AS id, CASE n WHEN 0 THEN 'PREVIEWED' ELSE 'CANCELLED' END AS state,
           CASE n WHEN 1 THEN 'acme' ELSE 'globex' END AS tenant, n FROM generate_series(0, 101) AS n;
    INSERT INTO countersign.outbox_bulk (bulk_id, state, disposition, filter, canary, rate, matched, scopes, waiting, selected_at)
    SELECT id, state, 'SKIP_WITH_GAP', json_build_object('tenants', ARRAY[tenant]), 0, 0, 1, 1, 0, now() + n * interval '1 s' FROM given;
    INSERT INTO countersign.outbox_erasure (erasure_id, state, tenant_scope, requested_by, reference, requested_at)
    SELECT id, state, tenant, 'ada', 'INC-1', now() + n * interval '1 s' FROM given;
    INSERT INTO countersign.inbox_replay (replay_id, state, consumer_id, effect_generation, topic, scope, rate, asked_by, asked_at)
    SELECT id, state, 'billing', n + 1, 't', json_build_object('events', '[]'::json), 0, 'ada', now() + n * interval '1 s' FROM given";

#[tokio::test]
async fn later_actions_hide_neither_a_tenants_own_nor_those_that_await_approval() {
    with_database(async |database| {
        database.execute(ACTIONS).await.unwrap();
        let acme = database.role(Permission::ALL, Some("acme"));
        for (path, list, id) in
            [("bulk", "selections", "bulkId"), ("erasures", "erasures", "erasureId")]
        {
            let (_, found) = call(&acme, get(&format!("{BASE}/{path}"))).await;
            assert_eq!(found[list][0][id], "action-1", "{found}");
            assert!(found[list][1].is_null(), "{found}");
        }

        let overview = get_page(&database.operator("grace"), "/console").await;
        for kind in ["bulk", "erasures", "replays"] {
            assert!(overview.contains(&format!("/console/{kind}/action-0")), "{kind}: {overview}");
        }
    })
    .await;
}
