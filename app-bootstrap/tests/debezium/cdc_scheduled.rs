//! Scheduled events under CDC.

use crate::cdc_fixture::{CdcOutbox, PAYLOAD, refusal};
use domain_core::cdc::ConnectorRole::Production;

const HASH: &str = "(SELECT schema_sha256 FROM countersign.outbox_contract)";

fn schedule(id: &str, hash: &str) -> String {
    format!(
        "SELECT countersign.schedule(now(), 'shop.order.placed', 'a', '{PAYLOAD}', event_id => '{id}', schema_sha256 => {hash})"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn validated_events_are_published_and_others_block_the_cutover() {
    let outbox = CdcOutbox::new("ordered-contracts = 'allow'").await;
    outbox.sql(&schedule("before", HASH)).await;
    outbox.sql(&schedule("plain", "NULL")).await;
    let report = outbox.expect(7, "cdc verify");
    assert!(
        report.contains("scheduled events of shop.order.placed"),
        "{report}"
    );
    outbox
        .sql("SELECT countersign.cancel_scheduled('plain')")
        .await;

    outbox.activate().await;
    assert!(
        refusal(outbox.try_sql(&schedule("plain", "NULL")).await).contains("required under CDC")
    );
    outbox.sql(&schedule("during", HASH)).await;
    outbox.sql("SELECT countersign.release_scheduled()").await;
    outbox.stream().await;
    assert_eq!(outbox.published(2).await, ["before", "during"]);
    outbox.cdc.confirm(Production).await.unwrap();
    let delivered =
        "SELECT count(*) FROM countersign.outbox_status WHERE state = 'DELIVERY_RECORDED'";
    assert_eq!(outbox.value(delivered).await, "2");
}
