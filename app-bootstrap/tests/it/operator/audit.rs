//! The log and the audit log describe a failed event fully enough to identify it after its row is
//! deleted. The audit log has the hash of its ordering key, but not the aggregate's id.

use crate::app::TestApp;
use crate::inbox::topics::fixture::{audit_details, await_row_count, query_column, run_audited};
use crate::wire::append;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_and_its_skip_name_the_event_but_not_its_aggregate() {
    let app = TestApp::ready().await;

    // The empty payload violates the schema, so the event fails with the state `HOLD`.
    append(&app, "shop.order.placed", "e-1", "customer-ada", "{}").await;
    let serving = app.serve();
    await_row_count(&app, "outbox_delivery WHERE state = 'HOLD'", 1).await;
    serving.logged("e-1 failed").await;
    run_audited(&app, "events skip e-1 --approval CHG-2");

    let hashes = "SELECT unnest(ARRAY[schema_sha256, partition_key_text]) \
                    FROM countersign.outbox_contract, countersign.outbox_event";
    let hashes = query_column(&app, hashes).await;
    let (schema_hash, key_hash) = (&hashes[0], &hashes[1]);

    let action =
        query_column(&app, "SELECT act FROM countersign.outbox_audit WHERE subject = 'e-1'").await;
    let details = audit_details(&app, &action[0]).await.remove(0);
    let fields = ["contract", "version", "destination", "schemaSha256", "recordKey"];
    assert_eq!(
        json!(fields.map(|field| &details[field])),
        json!(["shop.order.placed", 1, "shop-events", schema_hash, key_hash])
    );
    assert!(!app.run(&["audit", "export"]).contains("customer-ada"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_logged_with_fields_and_its_runbook() {
    let app = TestApp::ready().await;
    append(&app, "shop.order.placed", "e-1", "a", "{}").await;
    let serving = app.serve();
    serving.logged("e-1 failed").await;
    let fields =
        r#"destination="shop-events" event_id="e-1" runbook="runbooks/INVALID_PAYLOAD.md""#;
    assert!(serving.log().contains(fields));
}
