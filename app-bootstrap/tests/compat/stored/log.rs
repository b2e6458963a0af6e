//! With PostgreSQL as the broker, a subscription resumes at its position in the log after an
//! upgrade. It gets its held, unread and pending events in order, and no delivered one again.

use super::scenario;
use super::snapshot::{restore, save};
use crate::app::TestApp;
use crate::postgres::{append, field, wait_for_sql_value};
use crate::service::{Receiver, SUBSCRIPTION, WEBHOOK_URL, run_action};
use std::path::Path;

/// `inbox_hold` stores each failed record, with its failure in `trouble`, and those behind it.
const HELD: &str =
    "SELECT count(trouble) || ' held of ' || count(*) || ' stored' FROM countersign.inbox_hold";
/// The number of records that the subscription has read.
const CHECKPOINT: &str = "SELECT concat(sum(next_offset)) FROM countersign.inbox_partition";
/// The subscriptions that a process is serving.
const LEASES: &str = "SELECT count(*)::text FROM countersign.inbox_lease WHERE lease_until > now()";
/// The events that the relay has added to the log.
const LOGGED: &str = "SELECT count(*)::text FROM countersign.outbox_log";

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_resumes_at_its_position_in_the_log() {
    scenario("log", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    // The receiver rejects `held-1`, and `held-2` of the same aggregate waits behind it.
    let rejected_id = Some("held-1");
    let (app, receiver) = (TestApp::migrated().await, Receiver::start(rejected_id));
    app.use_log();
    app.edit("[kafka]", &format!("{SUBSCRIPTION}\n[kafka]"));
    app.edit(WEBHOOK_URL, &receiver.url);
    app.run(&["contracts", "publish"]);
    for id in ["order-1", "held-1", "held-2"] {
        append(&app, id).await;
    }

    let serving = app.serve();
    wait_for_sql_value(&app, HELD, "1 held of 2 stored").await;
    wait_for_sql_value(&app, CHECKPOINT, "3").await;
    assert_eq!(serving.stop().await, Some(0));

    // The relay adds `order-2` to the log, which the paused subscription does not read.
    run_action(&app, "subscriptions pause billing");
    append(&app, "order-2").await;
    let serving = app.serve();
    wait_for_sql_value(&app, LOGGED, "4").await;
    assert_eq!(serving.stop().await, Some(0));
    let accepted_so_far = receiver.wait_for(&[]).await;
    assert_eq!(accepted_so_far, ["order-1"]);

    // This event stays pending in the outbox.
    append(&app, "order-3").await;
    app.edit(&receiver.url, WEBHOOK_URL);
    // A saved profile names a Kafka broker and a topic.
    app.use_kafka();
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let (app, receiver) = (restore(fixture).await, Receiver::start(None));
    app.use_log();
    app.edit(WEBHOOK_URL, &receiver.url);

    let serving = app.serve();
    // The subscription has started, and so has seen that this is a restored dump.
    wait_for_sql_value(&app, LEASES, "1").await;
    run_action(&app, "subscriptions unpause billing");
    assert_eq!(receiver.wait_for(&["order-3"]).await, ["order-2", "order-3"]);

    run_action(&app, &format!("inbox retry {}", field(&app, "inbox list", "record")));
    assert_eq!(receiver.wait_for(&["held-2"]).await, ["order-2", "order-3", "held-1", "held-2"]);
    assert_eq!(serving.stop().await, Some(0));
}
