//! A subscription's offsets are valid only in the Kafka cluster that they came from. If the profile names another cluster,
//! the subscription stops with CLUSTER_CHANGED until an operator resets it.

mod soak;

use crate::app::TestApp;
use crate::server::Server;
use serde_json::json;
use testkit::service::billing::{Billing, audited, listed, operate, rows};

#[tokio::test(flavor = "multi_thread")]
async fn stops_on_another_cluster_until_reset() {
    const CLUSTER: &str = "b3RoZXItY2x1c3Rlci1pZA";
    let mut other = Server::start("kafka", &["", "1", "", CLUSTER]);
    let mut app = TestApp::ready().await;
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve();
    app.append(0..10).await;
    billing.receives(10).await;
    serving.stop().await;

    let brokers = other.url().await;
    app.edit(&app.brokers, &brokers);
    app.brokers = brokers;
    app.create_topic(&app.topic, 6).await;
    let serving = app.serve();
    app.append(0..10).await;
    rows(&app, "outbox_waiting", 0).await;
    listed(&app, json!({"state": "CLUSTER_CHANGED"})).await;
    serving.logged("CLUSTER_CHANGED").await;
    assert_eq!(billing.ids().len(), 10);

    operate(&app, "subscriptions reset billing");
    billing.receives(20).await;
    listed(&app, json!({"state": "ACTIVE", "clusterId": CLUSTER})).await;
    assert_eq!(
        audited(&app, "reset_subscription").await[0]["topics"][0]["acceptedClusterId"],
        CLUSTER
    );
    assert_eq!(audited(&app, "cluster_changed").await.len(), 1);
}
