//! A Debezium connector that publishes the outbox (CDC) has fixed routes. A destination whose
//! contracts were all retired (closed to appends) gets no route, so it does not block CDC and
//! cannot be unretired under it. Deleting a retired topic must not keep other events from being
//! confirmed, that is, found in their topics.
//!
//! `ALLOW` has the `[cdc]` settings that let CDC publish these contracts. `switch_to_cdc` makes the
//! connector the publisher, and `start_connector` runs it in Kafka Connect.

use crate::cdc_fixture::{ALLOW, CdcOutbox};
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED};
use application_core::debezium::cutover::publisher::SwitchStore as _;
use domain_core::cdc::ConnectorRole::Production;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};

const EXIT_SUCCESS: i32 = 0;

const RETIRE: &str = "contracts retire shop.old.v1 --force --reference CHG-1 --reason unused";
const APPEND: &str = "SELECT countersign.append('shop.old', 'a', '{}')";

/// Publishes the destination `old` with this wire format, and its contract `shop.old`. Returns the
/// name of its topic, which has one partition. The other SQL arguments do not matter here.
async fn publish_old(outbox: &CdcOutbox, format: &str) -> String {
    let topic = format!("{}.old", outbox.app.topic);
    outbox.sql(&format!(
        "SELECT countersign.publish_binding('old', '{topic}', 1, 1000000, 'optional', '{format}', 'hash');
         SELECT countersign.publish_contract('shop.old', 1, 'old', 'order', true, '1 day', 'internal', '{{}}')"
    )).await;
    topic
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_destination_does_not_block_cdc_and_cannot_return_under_it() {
    let outbox = CdcOutbox::new(ALLOW).await;
    // CDC supports only the `envelope` format, so this destination blocks it until it is retired.
    publish_old(&outbox, "payload").await;
    outbox.run_expecting_exit(EXIT_PROBLEM_FOUND, "cdc verify");
    outbox.run_expecting_exit(EXIT_SUCCESS, RETIRE);
    outbox.run_expecting_exit(EXIT_SUCCESS, "cdc verify");

    // A cutover would not consider the retired topic either.
    let store = PostgresStore::at(&outbox.app.url, TlsPolicy::Optional, 1).unwrap();
    assert_eq!(store.outbox_facts().await.unwrap().topics, [outbox.app.topic.as_str()]);

    outbox.switch_to_cdc().await;
    let unretire = "contracts unretire shop.old.v1 --reference CHG-2 --reason needed";
    let output = outbox.run_expecting_exit(EXIT_REJECTED, unretire);
    assert!(output.contains("no route to topic"), "{output}");
    assert!(format!("{:?}", outbox.try_sql(APPEND).await).contains("retired by an operator"));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_confirmed_after_a_retired_topic_is_deleted() {
    let outbox = CdcOutbox::new(ALLOW).await;
    let topic = publish_old(&outbox, "envelope").await;
    outbox.app.create_topic(&topic, 1).await;
    outbox.switch_to_cdc().await;
    outbox.sql(APPEND).await;
    outbox.start_connector().await;
    outbox.cdc.confirm(Production).await.unwrap();
    outbox.run_expecting_exit(EXIT_SUCCESS, RETIRE);
    outbox.app.topic_named(&topic).delete().await;

    outbox.append(&["later"]).await;
    // This also checks that the connector's expected routes are unchanged.
    outbox.start_connector().await;
    assert_eq!(outbox.cdc.confirm(Production).await.unwrap().missing, 0);
    // One event of each destination has been confirmed.
    assert_eq!(outbox.json(EXIT_SUCCESS, "cdc verify")["events"]["matched"], 2);
}
