//! A subscription's offsets are valid only in the Kafka cluster that they came from. If the profile
//! names another cluster, the subscription stops with CLUSTER_CHANGED until an operator resets it.

mod soak;

use crate::app::{PARTITIONS, TestApp};
use crate::server::Server;
use serde_json::json;
use testkit::service::billing::{
    Billing, audit_details, await_row_count, await_subscription, run_audited,
};

#[tokio::test(flavor = "multi_thread")]
async fn stops_on_another_cluster_until_reset() {
    const OTHER_CLUSTER_ID: &str = "b3RoZXItY2x1c3Rlci1pZA";
    // The arguments are a topic to create (none), the node id, the controller's port (the default)
    // and the cluster id.
    let mut other = Server::start("kafka", &["", "1", "", OTHER_CLUSTER_ID]);
    let mut app = TestApp::ready().await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve();
    app.append(0..10).await;
    billing.receives(10).await;
    serving.stop().await;

    // Point the profile at the other cluster, which has a topic of the same name.
    let brokers = other.url().await;
    app.edit(&app.brokers, &brokers);
    app.brokers = brokers;
    app.create_topic(&app.topic, PARTITIONS).await;

    // The relay publishes ten more events, but the subscription delivers none of them.
    let serving = app.serve();
    app.append(0..10).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    await_subscription(&app, json!({"state": "CLUSTER_CHANGED"})).await;
    serving.logged("CLUSTER_CHANGED").await;
    assert_eq!(billing.ids().len(), 10);

    run_audited(&app, "subscriptions reset billing");
    billing.receives(20).await;
    await_subscription(&app, json!({"state": "ACTIVE", "clusterId": OTHER_CLUSTER_ID})).await;
    assert_eq!(
        audit_details(&app, "reset_subscription").await[0]["topics"][0]["acceptedClusterId"],
        OTHER_CLUSTER_ID
    );
    assert_eq!(audit_details(&app, "cluster_changed").await.len(), 1);
}
