//! A new subscription does not start if it would apply events a second time: under a new name, or in
//! another shard's database. One that the database has is never refused.

use super::copies::await_finding;
use super::rust_consumer::{Revenue, configuration};
use super::subscriptions::failing::await_findings;
use super::topics::fixture::{Billing, await_row_count};
use crate::app::TestApp;
use crate::receiver::{Receiver, append};
use crate::wire::sql;
use std::time::Duration;

on_both_brokers!(a_renamed_subscription_must_say_where_it_starts);

/// Asserts that `prepare` fails, and returns its report.
fn refusal(app: &TestApp) -> String {
    let output = app.output(&["prepare", "--database", "secret://env/DATABASE_URL"]);
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(!output.status.success(), "{report}");
    report
}

async fn a_renamed_subscription_must_say_where_it_starts(app: TestApp) {
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    let serving = app.serve_fast();
    append(&app, "order", 4, 1).await;
    await_row_count(&app, "inbox_partition WHERE next_offset = 4", 1).await;
    serving.stop().await;

    app.edit("[subscriptions.billing]", "[subscriptions.invoicing]");
    let report = refusal(&app);
    assert!(report.contains(r#"set start = "earliest""#), "{report}");
    let serving = app.serve_fast();
    let finding = await_finding(&app, "CONSUMER_WAITS").await;
    assert!(finding["text"].to_string().contains("If you have renamed it"), "{finding}");
    serving.stop().await;

    sql(&app, "INSERT INTO countersign.outbox_development DEFAULT VALUES").await;
    app.run(&["preflight"]);
    sql(&app, "DELETE FROM countersign.outbox_development").await;

    // Follow the message.
    let (_, advice) = report.split_once("If you have renamed it, set ").unwrap();
    let (start, _) = advice.split_once(',').unwrap();
    app.edit("[subscriptions.invoicing]", &format!("[subscriptions.invoicing]\n{start}"));
    let serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    await_row_count(&app, "inbox_consumption WHERE consumer_id = 'invoicing'", 1).await;
    serving.stop().await;
    assert_eq!(receiver.requests().len(), 5);

    // The name is known now. Another new one is refused until it is said to be one more subscriber.
    app.edit(start, "");
    app.run(&["preflight"]);
    receiver.subscribe(&app, "audit", "");
    assert!(refusal(&app).contains("subscription audit is new"));
    app.edit("[subscriptions.audit]", "[subscriptions.audit]\nstart = 'earliest'");
    app.run(&["preflight"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_may_be_added_beside_a_rust_consumer_and_a_configured_one() {
    let app = TestApp::ready().await;
    let revenue = Revenue::start(&app, configuration(&app));
    await_row_count(&app, "inbox_filter", 1).await;
    revenue.stop().await;

    let _billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_filter", 2).await;
    serving.stop().await;

    Receiver::start(Duration::ZERO).subscribe(&app, "audit", "");
    app.run(&["prepare"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_to_a_shared_topic_must_ask_for_every_shard() {
    let app = TestApp::ready().await;
    let billing = Billing::subscribe(&app, "").await;
    app.edit("[destinations.shop-events]", "[destinations.shop-events]\nshared-topic = true");
    let report = refusal(&app);
    assert!(report.contains(r#"set shards = "all""#), "{report}");

    app.edit("[subscriptions.billing]", "[subscriptions.billing]\nshards = 'all'");
    app.run(&["prepare"]);
    let serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    billing.receives(1).await;
    await_findings(&app, &[]).await;
    serving.stop().await;

    // The database has it now, so it continues with a ticket.
    app.edit("shards = 'all'", "");
    app.run(&["prepare"]);
    let _serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    billing.receives(2).await;
    await_findings(&app, &["SUBSCRIPTION_SPANS_SHARDS"]).await;
}
