//! After an upgrade, a paused subscription must stay paused. Once unpaused, it delivers its unread
//! record, and a retry of its held record still has the forwarded headers.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{column, field, produce, wait_for_sql_value};
use crate::service::{Receiver, WEBHOOK_URL, run_action};
use serde_json::{Value, json};
use std::path::Path;

/// The ids of the records that have failed, which sets `trouble`, and wait for an operator.
const HELD: &str = "SELECT concat(string_agg(event_id, ' ')) FROM countersign.inbox_hold WHERE trouble IS NOT NULL";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["inbox list", "subscriptions list"];

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_stays_paused_and_its_stored_record_keeps_its_metadata() {
    scenario("paused", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let rejected_id = Some("held");
    let (app, receiver) = (TestApp::ready().await, Receiver::start(rejected_id));
    let subscription = format!(
        r#"[subscriptions.billing]
topic = "{}"
forward-headers = ["X-Tenant", "ce_region"]
group-prefix = "{0}-team"
url = "{}"
secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"

[kafka]"#,
        topic(&app),
        receiver.url
    );
    app.edit("[kafka]", &subscription);
    app.create_topic(&topic(&app), crate::app::PARTITIONS).await;
    produce(&app, &topic(&app), &["held", "applied"].map(message)).await;

    let serving = app.serve();
    wait_for_sql_value(&app, HELD, "held").await;
    receiver.wait_for(&["applied"]).await;
    run_action(&app, "subscriptions pause billing");
    assert_eq!(serving.stop().await, Some(0));

    produce(&app, &topic(&app), &[message("unread")]).await;
    app.edit(&receiver.url, WEBHOOK_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[".partner"], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let (app, receiver) = (restore(fixture).await, Receiver::start(None));
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    app.edit(WEBHOOK_URL, &receiver.url);

    // Only the new process can report after this time.
    let started = column(
        &app,
        "SELECT greatest(now(), max(reported_at))::text FROM countersign.inbox_partition",
    )
    .await
    .remove(0);
    let serving = app.serve();

    // Waits until the new process has reported on every partition, so that it could have delivered.
    let reported =
        format!("SELECT (min(reported_at) > '{started}')::text FROM countersign.inbox_partition");
    wait_for_sql_value(&app, &reported, "true").await;
    eventually("the subscription is paused", async || {
        (field(&app, "subscriptions list", "state") == "PAUSED").then_some(())
    })
    .await;
    // The receiver has accepted nothing so far.
    assert_eq!(receiver.wait_for(&[]).await, [""; 0]);

    run_action(&app, "subscriptions unpause billing");
    receiver.wait_for(&["unread"]).await;
    run_action(&app, &format!("inbox retry {}", field(&app, "inbox list", "record")));
    assert_eq!(receiver.wait_for(&["held"]).await, ["unread", "held"]);

    // The record's headers reach the webhook with a prefix, and percent-encoded.
    for (name, value) in [
        ("countersign-header-x-tenant", "caf%C3%A9"),
        ("countersign-ce-source", "/partner"),
        ("countersign-ce-region", "eu"),
    ] {
        assert_eq!(receiver.header("held", name).as_deref(), Some(value));
    }
    assert_eq!(serving.stop().await, Some(0));
}

fn topic(app: &TestApp) -> String {
    format!("{}.partner", app.topic)
}

/// A CloudEvent record. Its id and key name the state in which the release leaves it.
fn message(id: &str) -> Value {
    let headers = json!({
        "id": id, "X-Tenant": "café", "ce_specversion": "1.0", "ce_id": id, "ce_source": "/partner", "ce_type": "order", "ce_region": "eu",
    });
    json!({ "partition": 0, "key": id, "headers": headers, "value": "{}" })
}
