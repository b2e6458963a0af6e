//! Topic changes under load, and a replaced cluster.

mod soak;

use crate::scene::Scene;
use crate::server::Server;
use serde_json::json;
use testkit::service::billing::{Billing, audited, listed, operate, rows};

#[tokio::test(flavor = "multi_thread")]
async fn stops_on_another_cluster_until_reset() {
    const CLUSTER: &str = "b3RoZXItY2x1c3Rlci1pZA";
    let mut other = Server::start("kafka", &["", "1", "", CLUSTER]);
    let mut scene = Scene::ready().await;
    let billing = Billing::subscribe(&scene, "").await;
    let serving = scene.serve();
    scene.append(0..10).await;
    billing.receives(10).await;
    serving.stop().await;

    let brokers = other.url().await;
    scene.edit(&scene.brokers, &brokers);
    scene.brokers = brokers;
    scene.create_topic(&scene.topic, 6).await;
    let serving = scene.serve();
    scene.append(0..10).await;
    rows(&scene, "outbox_waiting", 0).await;
    listed(&scene, json!({"state": "CLUSTER_CHANGED"})).await;
    serving.logged("CLUSTER_CHANGED").await;
    assert_eq!(billing.ids().len(), 10);

    operate(&scene, "subscriptions reset billing");
    billing.receives(20).await;
    listed(&scene, json!({"state": "ACTIVE", "clusterId": CLUSTER})).await;
    assert_eq!(
        audited(&scene, "reset_subscription").await[0]["topics"][0]["acceptedClusterId"],
        CLUSTER
    );
    assert_eq!(audited(&scene, "cluster_changed").await.len(), 1);
}
