//! A subscription to another team's topic never skips or repeats records silently when the topic
//! appears late or loses records, its process dies, or its inbox is cleaned up. `start = 'latest'`
//! skips only the records that exist when it first runs. The `id` setting takes each event id from
//! the field `n` or from the record's offset.
//!
//! `produce_numbered(partition, n)` writes the record `{"n": n}`. The topic starts with six
//! partitions.

use super::external::Reader;
use crate::inbox::topics::fixture::{await_row_count, await_subscription, run_audited};
use crate::status::await_status_problems;
use crate::wire::consumers::wait_for_offset;
use crate::wire::sql;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_unknown_lag_after_the_consumer_is_killed() {
    let reader = Reader::new("id = 'json:/n'").await;
    let app = &reader.app;
    let mut serving = app.serve();

    // Wait until the consumer has reported all six partitions as empty, so that its last known lag
    // is zero.
    await_row_count(app, "inbox_partition WHERE end_offset = 0", 6).await;
    await_status_problems(app, &[]).await;
    serving.kill();
    reader.produce_numbered(0, 1).await;

    // A subscription counts as unserved after a minute without a report.
    let age = "UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '61 s'";
    sql(app, age).await;
    let status = await_status_problems(app, &["SUBSCRIPTION_UNSERVED"]).await.to_string();
    assert!(status.contains("lag is unknown"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn start_latest_skips_nothing_if_the_topic_is_created_after_the_first_run() {
    let reader = Reader::new("id = 'json:/n'\nstart = 'latest'").await;
    let app = &reader.app;
    app.kafka().delete().await;
    let serving = app.serve();
    serving.logged("CONSUMER_WAITS").await;
    assert_eq!(serving.stop().await, Some(0));
    app.create_topic(&app.topic, 2).await;
    reader.produce_numbered(1, 1).await;
    let _serving = app.serve();
    reader.billing.receives(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_still_skips_the_history_after_a_misspelled_topic_is_corrected() {
    let reader = Reader::new("id = 'json:/n'\nstart = 'latest'").await;
    let (app, typo) = (&reader.app, format!("{}.typo", reader.app.topic));
    reader.produce_numbered(0, 1).await;
    app.edit(&app.topic, &typo);
    app.serve().logged("CONSUMER_WAITS").await;
    app.edit(&typo, &app.topic);
    let _serving = app.serve();

    // Wait until the subscription has stored its start offsets.
    await_row_count(app, "inbox_subscription", 1).await;
    reader.produce_numbered(0, 2).await;
    wait_for_offset(app, 2).await;
    assert_eq!(Vec::from_iter(reader.billing.ids()), ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_records_that_an_added_partition_lost_unread() {
    let reader = Reader::new("id = 'json:/n'").await;
    let app = &reader.app;
    let serving = app.serve();
    await_row_count(app, "inbox_partition", 6).await;
    assert_eq!(serving.stop().await, Some(0));

    app.kafka().grow(7).await;
    for number in 0..5 {
        reader.produce_numbered(6, number).await;
    }

    // Delete four of the new partition's five records.
    // The subscription must stop until an operator accepts the loss.
    app.kafka().delete_before(6, 4).await;
    let _serving = app.serve();
    await_subscription(app, json!({ "state": "LOG_TRUNCATED" })).await;
    run_audited(app, "subscriptions reset billing");
    reader.billing.receives(1).await;
}

/// Cleanup deletes old inbox rows and stores its cutoff time in `inbox_forgotten`. An older record
/// may then be an undetectable duplicate, and is held as `FORGOTTEN`. With `id = 'offset'`, an
/// offset that was never read cannot be one.
#[tokio::test(flavor = "multi_thread")]
async fn after_inbox_cleanup_an_old_record_is_held_only_if_its_offset_was_read_before() {
    let reader = Reader::new("id = 'offset'").await;
    let app = &reader.app;
    reader.produce_numbered(0, 1).await;
    let serving = app.serve();
    wait_for_offset(app, 1).await;
    assert_eq!(serving.stop().await, Some(0));

    // Age the first record's inbox row, so that the next process's cleanup deletes it.
    let age = "UPDATE countersign.inbox_consumption SET applied_at = now() - interval '1 year'";
    sql(app, age).await;
    let serving = app.serve();
    await_row_count(app, "inbox_forgotten", 1).await;

    // Move the cutoff into the future.
    // The second record is then older than it, but its offset is new, so it is delivered.
    let limit = "UPDATE countersign.inbox_forgotten SET before = now() + interval '1 day'";
    sql(app, limit).await;
    reader.produce_numbered(0, 2).await;
    reader.billing.receives(2).await;
    wait_for_offset(app, 2).await;
    assert_eq!(serving.stop().await, Some(0));

    // Make the subscription read the first record again, whose inbox row is gone.
    let rewind = "UPDATE countersign.inbox_partition SET next_offset = 0";
    sql(app, rewind).await;
    let _serving = app.serve();
    let held = "inbox_hold WHERE trouble = 'FORGOTTEN' AND record_offset = 0";
    await_row_count(app, held, 1).await;
}
