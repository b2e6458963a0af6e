//! After an upgrade, a subscription that fetches a dead-lettered record again must not post it
//! after its successor. The table `inbox_decision` remembers the dead letter until the record's
//! offset is committed.
//!
//! In the release, `order-1` is dead-lettered, `order-2` is delivered, and the commit of their
//! offsets is lost.

use super::scenario;
use super::snapshot::{committed, lose_commits, restore, save};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{append, execute, wait_for_sql_value};
use crate::service::{Receiver, SUBSCRIPTION, WEBHOOK_URL};
use std::path::Path;

/// The number of records that the subscription has passed, once it has none stored.
const FINISHED: &str = "SELECT concat(sum(next_offset)) FROM countersign.inbox_partition
                         WHERE NOT EXISTS (SELECT FROM countersign.inbox_hold)";

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_not_posted_again() {
    scenario("decisions", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let rejected_id = Some("order-1");
    let (app, receiver) = (TestApp::ready().await, Receiver::start(rejected_id));
    let dead_letters = format!("{}.dead", app.topic);
    app.create_topic(&dead_letters, PARTITIONS).await;
    app.edit("[kafka]", &format!("{SUBSCRIPTION}dead-letter-topic = '{dead_letters}'\n\n[kafka]"));
    app.edit(WEBHOOK_URL, &receiver.url);

    // The offsets are really committed, and moved back only afterwards. This rule keeps the
    // subscription from deleting its decision in between.
    execute(&app, "CREATE RULE keep AS ON DELETE TO countersign.inbox_decision DO INSTEAD NOTHING")
        .await;
    append(&app, "order-1").await;
    append(&app, "order-2").await;

    let serving = app.serve();
    wait_for_sql_value(&app, FINISHED, "2").await;
    assert_eq!(serving.stop().await, Some(0));

    execute(&app, "DROP RULE keep ON countersign.inbox_decision").await;
    lose_commits(&app).await;
    app.edit(&receiver.url, WEBHOOK_URL);
    save(&app, &[".dead"], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let (app, receiver) = (restore(fixture).await, Receiver::start(None));
    assert_eq!(committed(&app).await, 0);
    app.edit(WEBHOOK_URL, &receiver.url);
    append(&app, "order-3").await;

    // The subscription reads all three records, and this receiver would accept `order-1`.
    let serving = app.serve();
    assert_eq!(receiver.wait_for(&["order-3"]).await, ["order-3"]);
    assert_eq!(serving.stop().await, Some(0));
}
