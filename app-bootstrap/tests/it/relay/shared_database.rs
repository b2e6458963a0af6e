//! Two services that share a database, each with its own profile, contracts and destination.

use super::workers::{copy_with, described, execute, use_documented_roles};
use crate::scene::Scene;
use testkit::service::billing::rows;

const SHOP: &str = "countersign.toml";
const BILLING: &str = "billing.toml";

/// Adds the billing service to the scene's shop service, and returns its topic.
async fn add_billing_service(scene: &Scene) -> String {
    let topic = format!("{}.billing", scene.topic);
    scene.create_topic(&topic, 6).await;
    let destination = ("shop-events", "billing-events");
    let topics = [&scene.topic, &topic].map(|topic| format!("topic = \"{topic}\""));
    let profile = [
        destination,
        ("messaging/contracts", "billing"),
        (&topics[0], &topics[1]),
    ];
    copy_with(scene, SHOP, BILLING, &profile);
    std::fs::create_dir(scene.path().join("billing")).unwrap();
    for (suffix, replacements) in [("toml", &[destination][..]), ("schema.json", &[])] {
        let from = format!("messaging/contracts/shop.order.placed.v1.{suffix}");
        let to = format!("billing/billing.invoice.issued.v1.{suffix}");
        copy_with(scene, &from, &to, replacements);
    }
    scene.run(&["--profile", BILLING, "contracts", "publish"]);
    topic
}

async fn append_invoices(scene: &Scene, count: u32) {
    let append = format!(
        r#"SELECT countersign.append('billing.invoice.issued', 'invoice-' || n, '{{"customer": "Ada", "total": "1", "lines": []}}')
             FROM generate_series(1, {count}) AS n"#
    );
    execute(scene, &append).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_service_delivers_all_events_of_its_own_destination() {
    let mut scene = Scene::ready().await;
    use_documented_roles(&scene).await;
    let billing_topic = add_billing_service(&scene).await;
    let relays =
        [SHOP, BILLING].map(|profile| scene.serve_with(profile, &[Scene::SHORT_INTERVALS]));
    rows(&scene, "outbox_lane WHERE owner IS NOT NULL", 12).await;
    scene.append(0..120).await;
    append_invoices(&scene, 120).await;
    for profile in [SHOP, BILLING] {
        scene.run(&["--profile", profile, "contracts", "publish"]);
        scene.run(&["--profile", profile, "preflight"]);
        described(&scene, profile, true, &[]).await;
    }
    let orders = scene.records(120).await;
    assert!(
        orders
            .iter()
            .all(|one| one["contractId"] == "shop.order.placed")
    );
    scene.topic.clone_from(&billing_topic);
    let invoices = scene.records(120).await;
    assert!(
        invoices
            .iter()
            .all(|one| one["contractId"] == "billing.invoice.issued")
    );
    rows(&scene, "outbox_waiting", 0).await;

    // Only its own relay has to stop for a service to move to another topic.
    let [shop, billing] = relays;
    assert_eq!(billing.complaints(), "");
    assert_eq!(billing.stop().await, Some(0));
    let moved = format!("{billing_topic}.v2");
    scene.create_topic(&moved, 6).await;
    copy_with(&scene, BILLING, BILLING, &[(&billing_topic, &moved)]);
    scene.run(&["--profile", BILLING, "contracts", "publish"]);
    assert_eq!(shop.complaints(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_destination_without_a_relay_and_leaves_its_work_to_its_service() {
    let scene = Scene::ready().await;
    use_documented_roles(&scene).await;
    let billing_topic = add_billing_service(&scene).await;
    append_invoices(&scene, 5).await;
    // The older request would be claimed first.
    for (destination, topic) in [
        ("billing-events", &billing_topic),
        ("shop-events", &scene.topic),
    ] {
        let request = format!(
            "INSERT INTO countersign.outbox_verification (report_id, destination, topic, last_position, requested_by)
             VALUES ('{destination}', '{destination}', '{topic}', 0, 'ada')"
        );
        execute(&scene, &request).await;
    }
    let _shop = scene.serve_fast();
    let reasons = described(&scene, SHOP, true, &["DESTINATION_MISSING"]).await;
    assert_eq!(reasons[0]["about"], "billing-events");
    rows(
        &scene,
        "outbox_verification WHERE destination = 'shop-events' AND state = 'DONE'",
        1,
    )
    .await;
    rows(
        &scene,
        "outbox_verification WHERE state = 'PENDING' AND attempts = 0",
        1,
    )
    .await;

    let _billing = scene.serve_with(BILLING, &[Scene::SHORT_INTERVALS]);
    rows(&scene, "outbox_waiting", 0).await;
    rows(&scene, "outbox_verification WHERE state = 'DONE'", 2).await;
    described(&scene, SHOP, true, &[]).await;
}
