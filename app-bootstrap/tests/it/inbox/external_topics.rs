//! Changes to another team's topic, and to the process that reads it.

use super::external::Reader;
use crate::inbox::topics::fixture::{listed, operate, rows};
use crate::status::shows;
use crate::wire::consumers::wait_for_offset;
use crate::wire::sql;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_processs_last_lag_is_not_healthy() {
    let reader = Reader::new("id = 'json:/n'").await;
    let app = &reader.app;
    let mut serving = app.serve();
    rows(app, "inbox_partition WHERE end_offset = 0", 6).await;
    shows(app, &[]).await;
    serving.kill();
    reader.send_number(0, 1).await;
    let age = "UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '61 s'";
    sql(app, age).await;
    let status = shows(app, &["SUBSCRIPTION_UNSERVED"]).await.to_string();
    assert!(status.contains("lag is unknown"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_reads_a_topic_that_was_missing_from_its_start() {
    let reader = Reader::new("id = 'json:/n'\nstart = 'latest'").await;
    let app = &reader.app;
    app.kafka().delete().await;
    let serving = app.serve();
    serving.logged("CONSUMER_WAITS").await;
    assert_eq!(serving.stop().await, Some(0));
    app.create_topic(&app.topic, 2).await;
    reader.send_number(1, 1).await;
    let _serving = app.serve();
    reader.billing.receives(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_still_skips_the_history_after_a_misspelled_topic_is_corrected() {
    let reader = Reader::new("id = 'json:/n'\nstart = 'latest'").await;
    let (app, typo) = (&reader.app, format!("{}.typo", reader.app.topic));
    reader.send_number(0, 1).await;
    app.edit(&app.topic, &typo);
    app.serve().logged("CONSUMER_WAITS").await;
    app.edit(&typo, &app.topic);
    let _serving = app.serve();
    rows(app, "inbox_subscription", 1).await;
    reader.send_number(0, 2).await;
    wait_for_offset(app, 2).await;
    assert_eq!(Vec::from_iter(reader.billing.ids()), ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_records_that_an_added_partition_lost_unread() {
    let reader = Reader::new("id = 'json:/n'").await;
    let app = &reader.app;
    let serving = app.serve();
    rows(app, "inbox_partition", 6).await;
    assert_eq!(serving.stop().await, Some(0));
    app.kafka().grow(7).await;
    for number in 0..5 {
        reader.send_number(6, number).await;
    }
    app.kafka().delete_before(6, 4).await;
    let _serving = app.serve();
    listed(app, json!({ "state": "LOG_TRUNCATED" })).await;
    operate(app, "subscriptions reset billing");
    reader.billing.receives(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_id_is_forgotten_only_below_the_checkpoint_of_the_cleanup() {
    let reader = Reader::new("id = 'offset'").await;
    let app = &reader.app;
    reader.send_number(0, 1).await;
    let serving = app.serve();
    wait_for_offset(app, 1).await;
    assert_eq!(serving.stop().await, Some(0));
    let age = "UPDATE countersign.inbox_consumption SET applied_at = now() - interval '1 year'";
    sql(app, age).await;
    let serving = app.serve();
    rows(app, "inbox_forgotten", 1).await;
    // Every record's timestamp is now older than the cleanup's limit.
    let limit = "UPDATE countersign.inbox_forgotten SET before = now() + interval '1 day'";
    sql(app, limit).await;
    reader.send_number(0, 2).await;
    reader.billing.receives(2).await;
    wait_for_offset(app, 2).await;
    assert_eq!(serving.stop().await, Some(0));

    let rewind = "UPDATE countersign.inbox_partition SET next_offset = 0";
    sql(app, rewind).await;
    let _serving = app.serve();
    let held = "inbox_hold WHERE trouble = 'FORGOTTEN' AND record_offset = 0";
    rows(app, held, 1).await;
}
