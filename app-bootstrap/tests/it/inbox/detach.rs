//! A detached copy stays away from its original's topics and receivers, and the original is not
//! detached by mistake.

use super::copies::{assert_rejected, await_finding, logical_copy, sent};
use super::topics::fixture::{
    Billing, audit_details, await_row_count, await_subscription, query_column, run_audited,
};
use crate::app::{TestApp, eventually};
use crate::receiver::append;
use crate::wire::{sql, wait_until_delivered};
use serde_json::json;

const DETACH: &str = "outbox detach --approval CHG-1";
/// Records another start time of the server, with the same object ids.
pub(super) const RESTART: &str = "UPDATE countersign.outbox_served_instance SET instance = '0/' || countersign.database_objects()";

on_both_brokers!(the_restarted_original_needs_a_confirmation_and_can_be_recovered);

/// Returns a production database that has delivered one event, and a copy of it whose profile has
/// production's topic and a receiver of its own.
async fn copy_with_production_topic() -> (TestApp, TestApp, Billing) {
    let original = TestApp::ready().await;
    let production = Billing::subscribe(&original, "").await;
    let serving = original.serve_fast();
    append(&original, "real", 1, 1).await;
    production.receives(1).await;
    await_row_count(&original, "inbox_partition WHERE next_offset = 1", 1).await;
    serving.stop().await;

    let copy = logical_copy(&original).await;
    copy.edit(&format!("\"{}\"", copy.topic), &format!("\"{}\"", original.topic));
    let staging = Billing::subscribe(&copy, "").await;
    (original, copy, staging)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_copy_neither_writes_nor_reads_its_originals_topic() {
    let (original, copy, staging) = copy_with_production_topic().await;
    let _production = original.serve_fast();
    append(&original, "real", 1, 1).await;
    run_audited(&copy, DETACH);
    append(&copy, "test", 20, 20).await;

    let refusal = "belongs to the database that this one was detached from";
    let prepare = copy.output(&["prepare"]);
    let report = String::from_utf8_lossy(&prepare.stdout);
    assert!(!prepare.status.success() && report.contains(refusal), "{report}");

    // Ending the subscription's pause does not let it read.
    run_audited(&copy, "subscriptions unpause billing");
    let serving = copy.serve_fast();
    for code in ["DATABASE_COPY", "CONSUMER_WAITS"] {
        let finding = await_finding(&copy, code).await;
        assert!(finding["text"].to_string().contains(refusal), "{finding}");
    }

    // The running relay still has production's topic after another one is published.
    let profile = std::fs::read_to_string(copy.path().join("countersign.toml")).unwrap();
    let quoted = |app: &TestApp| format!("\"{}\"", app.topic);
    let profile = profile.replace(&quoted(&original), &quoted(&copy));
    std::fs::write(copy.path().join("own.toml"), profile).unwrap();
    sql(&copy, "DELETE FROM countersign.outbox_waiting").await;
    copy.run(&["--profile", "own.toml", "contracts", "publish"]);
    append(&copy, "test", 1, 1).await;
    let now = query_column(&copy, "SELECT clock_timestamp()::text").await.remove(0);
    await_row_count(
        &copy,
        &format!("outbox_worker WHERE lease_until - lease_duration > '{now}'"),
        1,
    )
    .await;
    await_row_count(
        &copy,
        "outbox_worker WHERE 'shop-events' = ANY (destinations) AND lease_until > now()",
        0,
    )
    .await;
    serving.stop().await;
    assert_eq!(sent(&copy).await.len(), 1);
    assert!(staging.ids().is_empty());

    let _serving = copy.serve_profile("own.toml");
    staging.receives(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_shard_keeps_the_topic_and_its_subscriptions_are_paused() {
    let (_original, shard, receiver) = copy_with_production_topic().await;
    run_audited(&shard, &format!("{DETACH} --keep-topics"));
    append(&shard, "split", 1, 1).await;

    let _serving = shard.serve_fast();
    wait_until_delivered(&shard).await;
    await_subscription(&shard, json!({"state": "PAUSED", "lag": 1})).await;
    assert!(receiver.ids().is_empty());
}

async fn the_restarted_original_needs_a_confirmation_and_can_be_recovered(app: TestApp) {
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    billing.receives(1).await;
    serving.stop().await;

    let schedule = r#"SELECT countersign.schedule(now(), 'shop.order.placed', 'reminder',
                          '{"customer": "Ada", "total": "1", "lines": []}')"#;
    sql(&app, schedule).await;
    sql(&app, RESTART).await;
    sql(&app, "UPDATE countersign.inbox_group SET instance = 'before the restart'").await;
    let message = assert_rejected(&app, DETACH);
    assert!(message.contains("may be the original"), "{message}");

    let store = "SELECT left(store_id::text, 8) FROM countersign.outbox_gate";
    let store = query_column(&app, store).await.remove(0);
    run_audited(&app, &format!("{DETACH} --confirm {store}"));
    assert!(app.run(&["scheduled", "list"]).contains("SUSPENDED"));

    run_audited(&app, "outbox claim --approval CHG-1");
    run_audited(&app, "scheduled restore --approval CHG-1");
    run_audited(&app, "subscriptions unpause billing");
    assert_eq!(audit_details(&app, "restore_scheduled").await, [json!({"restored": 1})]);
    assert!(assert_rejected(&app, "scheduled restore --approval CHG-1").contains("No scheduled"));

    let _serving = app.serve_fast();
    eventually("the scheduled event", async || (billing.ids().len() == 2).then_some(())).await;
}
