//! Two services can share a database, each with its own profile, contracts and destination. A relay
//! delivers and verifies only its own profile's destinations.
//!
//! Each topic has six partitions.

use super::workers::{await_readiness, copy_with, execute, use_documented_roles};
use crate::app::TestApp;
use testkit::service::billing::await_row_count;

const SHOP: &str = "countersign.toml";
const BILLING: &str = "billing.toml";
const READY: bool = true;

/// Adds a billing service beside the shop service, and returns its topic.
async fn add_billing_service(app: &TestApp) -> String {
    let topic = format!("{}.billing", app.topic);
    app.create_topic(&topic, 6).await;

    // Copy the shop's profile and contract, with another destination, folder and topic.
    let destination = ("shop-events", "billing-events");
    let topics = [&app.topic, &topic].map(|topic| format!("topic = \"{topic}\""));
    let profile = [destination, ("messaging/contracts", "billing"), (&topics[0], &topics[1])];
    copy_with(app, SHOP, BILLING, &profile);
    std::fs::create_dir(app.path().join("billing")).unwrap();

    for (suffix, replacements) in [("toml", &[destination][..]), ("schema.json", &[])] {
        let from = format!("messaging/contracts/shop.order.placed.v1.{suffix}");
        let to = format!("billing/billing.invoice.issued.v1.{suffix}");
        copy_with(app, &from, &to, replacements);
    }

    app.run(&["--profile", BILLING, "contracts", "publish"]);
    topic
}

async fn append_invoices(app: &TestApp, count: u32) {
    let append = format!(
        r#"SELECT countersign.append('billing.invoice.issued', 'invoice-' || n, '{{"customer": "Ada", "total": "1", "lines": []}}')
             FROM generate_series(1, {count}) AS n"#
    );
    execute(app, &append).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_service_delivers_all_events_of_its_own_destination() {
    let mut app = TestApp::ready().await;
    use_documented_roles(&app).await;
    let billing_topic = add_billing_service(&app).await;
    let relays =
        [SHOP, BILLING].map(|profile| app.serve_with(profile, &[TestApp::SHORT_INTERVALS]));
    await_row_count(&app, "outbox_lane WHERE owner IS NOT NULL", 12).await;
    app.append(0..120).await;
    append_invoices(&app, 120).await;

    for profile in [SHOP, BILLING] {
        app.run(&["--profile", profile, "contracts", "publish"]);
        app.run(&["--profile", profile, "preflight"]);
        await_readiness(&app, profile, READY, &[]).await;
    }

    let orders = app.records(120).await;
    assert!(orders.iter().all(|record| record["contractId"] == "shop.order.placed"));
    app.topic.clone_from(&billing_topic);
    let invoices = app.records(120).await;
    assert!(invoices.iter().all(|record| record["contractId"] == "billing.invoice.issued"));
    await_row_count(&app, "outbox_waiting", 0).await;

    // Only its own relay has to stop for a service to move to another topic.
    let [shop, billing] = relays;
    assert_eq!(billing.warnings(), "");
    assert_eq!(billing.stop().await, Some(0));

    let moved = format!("{billing_topic}.v2");
    app.create_topic(&moved, 6).await;
    copy_with(&app, BILLING, BILLING, &[(&billing_topic, &moved)]);
    app.run(&["--profile", BILLING, "contracts", "publish"]);
    assert_eq!(shop.warnings(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_destination_without_a_relay_and_leaves_its_work_to_its_service() {
    let app = TestApp::ready().await;
    use_documented_roles(&app).await;
    let billing_topic = add_billing_service(&app).await;
    append_invoices(&app, 5).await;

    // Request a verification of each topic. Billing's is older, so the shop's relay would take it
    // first if it did not leave it alone.
    for (destination, topic) in [("billing-events", &billing_topic), ("shop-events", &app.topic)] {
        let request = format!(
            "INSERT INTO countersign.outbox_verification (report_id, destination, topic, last_position, requested_by)
             VALUES ('{destination}', '{destination}', '{topic}', 0, 'ada')"
        );
        execute(&app, &request).await;
    }

    let _shop = app.serve_fast();
    let reasons = await_readiness(&app, SHOP, READY, &["DESTINATION_MISSING"]).await;
    assert_eq!(reasons[0]["about"], "billing-events");

    await_row_count(
        &app,
        "outbox_verification WHERE destination = 'shop-events' AND state = 'DONE'",
        1,
    )
    .await;
    await_row_count(&app, "outbox_verification WHERE state = 'PENDING' AND attempts = 0", 1).await;

    let _billing = app.serve_with(BILLING, &[TestApp::SHORT_INTERVALS]);
    await_row_count(&app, "outbox_waiting", 0).await;
    await_row_count(&app, "outbox_verification WHERE state = 'DONE'", 2).await;
    await_readiness(&app, SHOP, READY, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_destination_has_the_retention_period_of_its_own_profile() {
    let app = TestApp::ready().await;
    use_documented_roles(&app).await;
    add_billing_service(&app).await;
    copy_with(&app, BILLING, BILLING, &[("[kafka]", "[retention]\nperiod = '1m'\n[kafka]")]);
    let _relays =
        [SHOP, BILLING].map(|profile| app.serve_with(profile, &[TestApp::SHORT_INTERVALS]));
    app.append(0..20).await;
    append_invoices(&app, 20).await;
    await_row_count(&app, "outbox_waiting", 0).await;

    let age = "UPDATE countersign.outbox_event SET created_at = now() - interval '1 hour';
               UPDATE countersign.outbox_window SET written_at = now() - interval '1 hour'";
    execute(&app, age).await;
    await_row_count(&app, "outbox_event WHERE contract_id = 'billing.invoice.issued'", 0).await;

    // By the time a second set has gone, retention has passed the shop's events too.
    append_invoices(&app, 20).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    execute(&app, age).await;
    await_row_count(&app, "outbox_event WHERE contract_id = 'billing.invoice.issued'", 0).await;
    await_row_count(&app, "outbox_event", 20).await;
}
