//! The stored records of subscriptions that were renamed or removed.

use super::copies::{finding, rejected};
use super::topics::fixture::{Billing, RELAY_ONLY, audited, listed, operate, rows};
use crate::history::erasure::dump_contains;
use crate::history::verify::use_least_privilege;
use crate::scene::{Scene, eventually};
use crate::wire::sql;
use rdkafka::{Offset, TopicPartitionList};
use serde_json::json;
use std::iter::repeat_n;

const RETIRE: &str = "subscriptions retire billing --approval CHG-1";

/// `billing` has one held record and two behind it, and its process has stopped.
async fn abandoned() -> (Scene, Billing) {
    let scene = Scene::ready().await;
    use_least_privilege(&scene).await;
    let billing = Billing::subscribe(&scene, "").await;
    billing.respond(|_| 422);
    let serving = scene.serve();
    scene.append(repeat_n(1, 3)).await;
    listed(&scene, json!({"state": "ACTIVE", "held": 1, "stored": 3})).await;
    assert!(rejected(&scene, RETIRE).contains("within the last minute"));
    serving.stop().await;
    let age = "UPDATE countersign.inbox_partition SET reported_at = now() - interval '1 minute'";
    sql(&scene, age).await;
    (scene, billing)
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_removed_subscription_and_discards_its_records() {
    let (scene, _billing) = abandoned().await;
    let _relay = scene.serve_with(RELAY_ONLY, &[Scene::SHORT_INTERVALS]);
    let reported = || {
        let described = scene.output(&["--profile", RELAY_ONLY, "describe"]);
        String::from_utf8_lossy(&described.stdout).contains("SUBSCRIPTION_UNSERVED")
    };
    eventually("the finding", async || reported().then_some(())).await;
    let line = listed(&scene, json!({"state": "INACTIVE", "stored": 3})).await;
    assert!(line["reason"].to_string().contains("subscriptions retire"));

    assert!(rejected(&scene, "subscriptions retire billing").contains("approval"));
    let misspelt = "subscriptions retire biling --approval CHG-1";
    assert!(rejected(&scene, misspelt).contains("No subscription named biling"));
    assert!(dump_contains(&scene, "billing body"));
    operate(&scene, RETIRE);
    assert_eq!(
        audited(&scene, "retire_subscription").await[0]["discarded"],
        3
    );
    rows(&scene, "inbox_hold", 0).await;
    rows(&scene, "inbox_consumption", 3).await;
    assert!(!dump_contains(&scene, "billing body"));
    assert_eq!(scene.run(&["subscriptions", "list"]), "");
    eventually("the finding clears", async || (!reported()).then_some(())).await;

    // Its inbox stays for the retention period. A consumer that has no subscription and was never retired keeps its own.
    let other =
        "INSERT INTO countersign.inbox_consumption VALUES ('other', 0, 'system', 'e-1', '')";
    crate::wire::sql(&scene, other).await;
    for (period, left) in [("1 hour", 4), ("0 s", 1)] {
        let retention = format!("SELECT countersign.remove_old('{period}', 100)");
        crate::wire::sql(&scene, &retention).await;
        rows(&scene, "inbox_consumption", left).await;
    }
    rows(&scene, "inbox_forgotten WHERE consumer_id = 'billing'", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_the_records_of_a_renamed_subscription_in_order() {
    let (scene, billing) = abandoned().await;
    // Retention has deleted the records, so the stored ones are all that is left.
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&scene.topic, 0, crate::scene::PARTITIONS - 1);
    all.set_all_offsets(Offset::End).unwrap();
    scene.kafka().delete_records(&all).await;
    let transfer = format!("{RETIRE} --transfer-to invoicing");
    assert!(rejected(&scene, &transfer).contains("No subscription named invoicing"));

    scene.edit("[subscriptions.billing]", "[subscriptions.invoicing]");
    billing.respond(|_| 200);
    let _serving = scene.serve_fast();
    let about = finding(&scene, "SUBSCRIPTION_UNSERVED").await["about"].clone();
    assert_eq!(about, "subscription billing");
    rows(&scene, "inbox_subscription WHERE topic_id IS NOT NULL", 2).await;
    operate(&scene, &transfer);
    assert_eq!(
        audited(&scene, "retire_subscription").await[0]["transferred"],
        3
    );
    scene.append(repeat_n(1, 1)).await;
    billing.receives(4).await;
    billing.assert_order();
    rows(&scene, "inbox_hold", 0).await;
}
