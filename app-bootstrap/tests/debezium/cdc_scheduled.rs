//! Under change data capture (CDC), Debezium publishes the outbox, which bypasses the relay's
//! payload validation. An event that is scheduled for later must therefore be prevalidated, which
//! its writer declares by passing `schema_sha256`. One without the hash blocks the cutover to CDC,
//! and is rejected afterwards.

use crate::EXIT_PROBLEM_FOUND;
use crate::cdc_fixture::{CdcOutbox, PAYLOAD, refusal};
use domain_core::cdc::ConnectorRole::Production;

const SCHEMA_HASH: &str = "(SELECT schema_sha256 FROM countersign.outbox_contract)";

/// Schedules an event that is due at once. `hash` is an SQL expression.
fn schedule_sql(id: &str, hash: &str) -> String {
    format!(
        "SELECT countersign.schedule(now(), 'shop.order.placed', 'a', '{PAYLOAD}', event_id => '{id}', schema_sha256 => {hash})"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn validated_events_are_published_and_others_block_the_cutover() {
    let outbox = CdcOutbox::new("ordered-contracts = 'allow'").await;
    outbox.sql(&schedule_sql("before", SCHEMA_HASH)).await;
    outbox.sql(&schedule_sql("plain", "NULL")).await;

    // The command `cdc verify` lists everything that would block a cutover.
    let report = outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    assert!(report.contains("scheduled events of shop.order.placed"), "{report}");
    outbox.sql("SELECT countersign.cancel_scheduled('plain')").await;

    // Makes the connector the outbox's publisher.
    outbox.switch_to_cdc().await;
    assert!(
        refusal(outbox.try_sql(&schedule_sql("plain", "NULL")).await)
            .contains("required under CDC")
    );

    outbox.sql(&schedule_sql("during", SCHEMA_HASH)).await;
    // Moves the due events into the outbox, as the scheduling job does, and then starts the
    // connector.
    outbox.sql("SELECT countersign.release_scheduled()").await;
    outbox.start_connector().await;
    assert_eq!(outbox.published(2).await, ["before", "during"]);

    // Finds the events' records in the topic, and records their delivery.
    outbox.cdc.confirm(Production).await.unwrap();
    let delivered =
        "SELECT count(*) FROM countersign.outbox_status WHERE state = 'DELIVERY_RECORDED'";
    assert_eq!(outbox.value(delivered).await, "2");
}
