//! `countersign status` stops reporting a subscription as stalled once the cause is gone, even if
//! no further record arrives.

use crate::app::eventually;
use crate::receiver::Receiver;
use crate::wire::sql;
use std::time::Duration;
use testkit::service::backlog::{Backlog, app};

#[tokio::test(flavor = "multi_thread")]
async fn a_database_outage_after_a_dead_letter_leaves_no_stall() {
    let receiver = Receiver::start(Duration::ZERO);
    let (partitions, kafka_settings) = (1, "");
    let app = app(partitions, &[receiver.address], kafka_settings, "record-bytes = 8192").await;
    let dead_letters = format!("{}.dead", app.topic);
    app.create_topic(&dead_letters, 1).await;
    app.edit("record-bytes", &format!("dead-letter-topic = '{dead_letters}'\nrecord-bytes"));

    // Fail the cleanup of `inbox_hold`, the table of failed records, that follows a dead letter.
    // The oversized record below causes one.
    let outage = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
                  CREATE TRIGGER fail BEFORE DELETE ON countersign.inbox_hold EXECUTE FUNCTION fail()";
    sql(&app, outage).await;

    // One record in partition 0, which exceeds `record-bytes`.
    Backlog { bytes: 9_000, ..Backlog::new("large", 0..1, 1) }.write(&app);
    let serving = app.serve_fast();
    serving.logged("sent to the dead-letter topic").await;

    let is_stalled = || {
        String::from_utf8_lossy(&app.output(&["status"]).stdout).contains("stalled on partition 0")
    };
    eventually("the stall is reported", async || is_stalled().then_some(())).await;
    sql(&app, "DROP FUNCTION fail CASCADE").await;
    eventually("the stall ends", async || (!is_stalled()).then_some(())).await;
}
