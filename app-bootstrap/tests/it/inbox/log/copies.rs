//! With PostgreSQL as the broker, a copy of the database would post webhooks to the URLs in its
//! profile. It therefore delivers nothing until an operator claims it as production, or detaches it
//! as an independent outbox.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. A checkpoint is the number of events that a subscription has
//! passed.

use super::{await_checkpoint, subscribed};
use crate::app::{TestApp, environment};
use crate::inbox::copies::{assert_refused, restore_dump};
use crate::inbox::topics::fixture::{
    Billing, RELAY_ONLY, audit_details, await_subscription, query_column, run_audited,
};
use crate::receiver::append;
use crate::wire::wait_until_delivered;
use serde_json::json;
use testkit::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_dump_posts_nothing_until_it_is_claimed() {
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
    let status = assert_refused(&copy, "object ids have changed").await;
    assert!(!status.contains("unpause") && !status.contains("retire"), "{status}");
    assert!(billing.ids().is_empty());

    let claimed = run_audited(&copy, "outbox claim --approval CHG-1");
    assert!(claimed.contains("steps of runbooks/database.md remain"), "{claimed}");

    // The two unread and the two pending events.
    billing.receives(4).await;

    // Neither a restart nor the original is taken for a copy.
    serving.stop().await;
    let _both = [copy.serve_fast(), original.serve_fast()];
    append(&copy, "later", 1, 1).await;
    billing.receives(5).await;

    // The original delivers its own seven events. The claim's audit entry names the evidence of a
    // copy, which was the changed object ids.
    await_checkpoint(&original, "billing", 7).await;
    assert_eq!(audit_details(&copy, "claim_outbox").await[0]["sign"], "OBJECTS");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_with_the_profile_of_production_posts_nothing() {
    let mut server = Server::start("postgres", &[]);
    let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let mut app = TestApp::on(server.url().await, brokers).await;
    app.use_log();
    app.prepare();
    let production = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    append(&app, "real", 1, 1).await;
    await_checkpoint(&app, "billing", 1).await;
    serving.stop().await;

    let mut snapshot = Server::start_on(server.copy().await, "postgres", &[]);
    app.url = testkit::postgres::url(&snapshot.url().await, &app.topic);
    append(&app, "test", 10, 10).await;
    let serving = app.serve_fast();
    let status =
        assert_refused(&app, &format!("{}/{}, where it was never", snapshot.address(), app.topic))
            .await;
    assert!(status.contains("postgres.address"), "{status}");
    serving.stop().await;
    assert_eq!(production.ids().len(), 1);

    // If the profile says that failovers change the address, the snapshot counts as a failover.
    app.edit("[kafka]", "[postgres]\naddress = \"changing\"\n[kafka]");
    app.run(&["preflight"]);
    let _serving = app.serve_fast();
    production.receives(11).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detaching_pauses_the_subscriptions() {
    let (app, billing) = subscribed("").await;
    let serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    await_checkpoint(&app, "billing", 1).await;
    serving.stop().await;

    // Detaching a database that is in service must be confirmed with its store id.
    let store = query_column(&app, "SELECT left(store_id::text, 8) FROM countersign.outbox_gate")
        .await
        .remove(0);
    run_audited(&app, &format!("outbox detach --approval CHG-1 --confirm {store}"));
    append(&app, "order", 1, 1).await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "PAUSED", "lag": 1})).await;
    assert_eq!(billing.ids().len(), 1);

    let audit = app.run(&["audit", "list", "--action", "pause_subscription"]);
    assert!(audit.contains("the outbox was detached"), "{audit}");
}
