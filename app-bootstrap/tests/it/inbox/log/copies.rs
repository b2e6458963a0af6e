//! A copy of the database would post to its profile's URLs, so its subscriptions start paused.

use super::{await_checkpoint, subscribed};
use crate::app::TestApp;
use crate::inbox::copies::restore_dump;
use crate::inbox::subscriptions::failing::await_findings;
use crate::inbox::topics::fixture::{
    Billing, RELAY_ONLY, audit_details, await_subscription, query_column, run_audited,
};
use crate::receiver::append;
use crate::wire::wait_until_delivered;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_dump_posts_nothing_until_it_is_unpaused() {
    let (original, _) = subscribed("").await;
    let serving = original.serve_fast();
    append(&original, "delivered", 3, 3).await;
    await_checkpoint(&original, "billing", 3).await;
    serving.stop().await;

    let relay = original.serve_profile(RELAY_ONLY);
    append(&original, "unread", 2, 2).await;
    wait_until_delivered(&original).await;
    relay.stop().await;
    append(&original, "pending", 2, 2).await;

    let copy = TestApp::new().await;
    copy.use_log();
    restore_dump(&original, &copy);
    let billing = Billing::subscribe(&copy, "").await;
    let serving = copy.serve_fast();
    await_subscription(&copy, json!({"state": "PAUSED", "lag": 4})).await;
    await_findings(&copy, &["SUBSCRIPTION_PAUSED"]).await;
    assert!(billing.ids().is_empty());

    run_audited(&copy, "subscriptions unpause billing");
    billing.receives(4).await;

    // Neither a restart nor the original is taken for a copy.
    serving.stop().await;
    let _both = [copy.serve_fast(), original.serve_fast()];
    append(&copy, "later", 1, 1).await;
    billing.receives(5).await;
    await_checkpoint(&original, "billing", 7).await;
    assert_eq!(audit_details(&copy, "pause_subscription").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn detaching_pauses_the_subscriptions() {
    let (app, billing) = subscribed("").await;
    let serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    await_checkpoint(&app, "billing", 1).await;
    serving.stop().await;

    let store = query_column(&app, "SELECT left(store_id::text, 8) FROM countersign.outbox_gate")
        .await
        .remove(0);
    run_audited(&app, &format!("outbox detach --approval CHG-1 --confirm {store}"));
    append(&app, "order", 1, 1).await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "PAUSED", "lag": 1})).await;
    assert_eq!(billing.ids().len(), 1);
}
