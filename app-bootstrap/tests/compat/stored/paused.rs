//! A paused subscription with a group prefix. It has a held record with metadata, and has not read the next record.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{column, field, produce, until};
use crate::service::{Receiver, WEBHOOK_URL, act};
use serde_json::{Value, json};
use std::path::Path;

const HELD: &str = "SELECT concat(string_agg(event_id, ' ')) FROM countersign.inbox_hold WHERE trouble IS NOT NULL";
const REPORTS: [&str; 2] = ["inbox list", "subscriptions list"];

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_stays_paused_and_its_stored_record_keeps_its_metadata() {
    scenario("paused", record, resume).await;
}

async fn record(output: &Path) {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Some("held")));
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
    until(&app, HELD, "held").await;
    receiver.wait_for(&["applied"]).await;
    act(&app, "subscriptions pause billing");
    assert_eq!(serving.stop().await, Some(0));
    produce(&app, &topic(&app), &[message("unread")]).await;
    app.edit(&receiver.url, WEBHOOK_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[".partner"], output).await;
}

async fn resume(fixture: &Path) {
    let (app, receiver) = (restore(fixture).await, Receiver::start(None));
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    app.edit(WEBHOOK_URL, &receiver.url);
    let started = column(
        &app,
        "SELECT greatest(now(), max(reported_at))::text FROM countersign.inbox_partition",
    )
    .await
    .remove(0);
    let serving = app.serve();
    let reported =
        format!("SELECT (min(reported_at) > '{started}')::text FROM countersign.inbox_partition");
    until(&app, &reported, "true").await;
    eventually("the subscription is paused", async || {
        (field(&app, "subscriptions list", "state") == "PAUSED").then_some(())
    })
    .await;
    assert_eq!(receiver.wait_for(&[]).await, [""; 0]);

    act(&app, "subscriptions unpause billing");
    receiver.wait_for(&["unread"]).await;
    act(
        &app,
        &format!("inbox retry {}", field(&app, "inbox list", "record")),
    );
    assert_eq!(receiver.wait_for(&["held"]).await, ["unread", "held"]);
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

fn message(id: &str) -> Value {
    let headers = json!({
        "id": id, "X-Tenant": "café", "ce_specversion": "1.0", "ce_id": id, "ce_source": "/partner", "ce_type": "order", "ce_region": "eu",
    });
    json!({ "partition": 0, "key": id, "headers": headers, "value": "{}" })
}
