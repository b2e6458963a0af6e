//! `outbox verify` judges a deleted record by the retention and compaction settings that the topic
//! had at the time. A later change of settings turns no expired record into a missing one.
//!
//! The topic has one partition, so event `e-N` has offset N - 1, and `delete_before(&app, N)`
//! deletes the records of `e-1` to `e-N`. A deletion that no setting explains makes reconciliation
//! start a verification, which compares the topic's records with the outbox.
//!
//! `deliver` runs the given append and a relay until the events are in the topic, and
//! `backdate_deliveries` ages everything delivered so far. `configure` adds a setting to the
//! destination in the profile, while `alter_topic` replaces all of the Kafka topic's own settings.

use super::verdicts::{VERIFY, backdate_deliveries, delete_before, deliver};
use super::{app, append_events_sql, await_discrepancies, ids};
use crate::app::TestApp;
use crate::inbox::topics::fixture::{query_column, recreate};
use crate::wire::{alter_topic, configure, sql};
use serde_json::json;
use testkit::kafka::gateway::{DESCRIBE_CONFIGS, Gateway, replace};
use testkit::service::jetstream::JetStreamApp;

const RETENTION_OF_30_DAYS: [(&str, &str); 1] = [("retention.ms", "2592000000")];

/// Asserts that the report of `outbox verify` has each of these lines.
#[track_caller]
fn assert_verify_reports(app: &TestApp, counts: &[&str]) {
    let report = String::from_utf8(app.output(&VERIFY).stdout).unwrap();
    assert!(counts.iter().all(|count| report.contains(count)), "{report}");
}

async fn assert_no_verification(app: &TestApp) {
    let reports = query_column(app, "SELECT report_id FROM countersign.outbox_verification");
    assert_eq!(reports.await, [""; 0]);
}

/// The events are eight days old. The first 25 are deleted under Kafka's default retention of seven
/// days, so they count as expired, even in a recreated topic. The next three are deleted under a
/// retention of 30 days, so they are missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_longer_retention_applies_only_to_later_deletions() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 30)).await;
    backdate_deliveries(&app, "8 days").await;

    // No check runs between the deletion and the change.
    delete_before(&app, 25).await;
    alter_topic(&app, &RETENTION_OF_30_DAYS).await;
    assert_verify_reports(&app, &[" 5  found", " 25  deleted by the topic's retention"]);

    sql(&app, "DELETE FROM countersign.outbox_verification").await;
    deliver(&app, &append_events_sql(31, 32)).await;
    assert_no_verification(&app).await;

    delete_before(&app, 28).await;
    let serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(26..=28)).await;
    drop(serving);

    // In a recreated topic, e-26 to e-32 are missing.
    recreate(&app, 1).await;
    alter_topic(&app, &RETENTION_OF_30_DAYS).await;
    assert_verify_reports(&app, &[" 7  missing", " 25  deleted by the topic's retention"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_retention_explains_expired_records_and_no_others() {
    let app = app().await;
    let gateway = Gateway::to(&app.brokers).await;
    // Hide `retention.ms`, so that only the profile's declared value is known.
    gateway.edit(|key, response| {
        if key == DESCRIBE_CONFIGS {
            replace(response, b"retention.ms", b"retention.xx");
        }
    });

    app.edit(&app.brokers, &gateway.address.to_string());
    // Declare seven days. That explains the loss of the ten old records, but not of e-11 and e-12.
    configure(&app, "declared.retention.ms = 604800000");
    deliver(&app, &append_events_sql(1, 10)).await;
    backdate_deliveries(&app, "8 days").await;
    delete_before(&app, 10).await;
    deliver(&app, &append_events_sql(11, 15)).await;
    assert_no_verification(&app).await;
    assert_verify_reports(&app, &[" 5  found", " 10  deleted by the topic's retention"]);

    delete_before(&app, 12).await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(11..=12)).await;
}

/// With an empty `cleanup.policy`, Kafka deletes nothing and `retention.ms` has no effect.
/// `preflight` therefore does not warn of the short retention, and two deleted records are missing
/// despite their age.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cleanup_policy_is_accepted_and_explains_no_deletion() {
    let app = app().await;
    alter_topic(&app, &[("cleanup.policy", ""), ("retention.ms", "1000")]).await;
    let preflight = app.run(&["preflight"]);
    assert!(!preflight.contains("retention.ms"), "{preflight}");

    sql(&app, &append_events_sql(1, 5)).await;
    let serving = app.serve_fast();
    super::await_reconciled(&app, 1).await;
    drop(serving);
    backdate_deliveries(&app, "8 days").await;

    // Kafka deletes records on request only under a policy with `delete`.
    alter_topic(&app, &[]).await;
    delete_before(&app, 2).await;
    alter_topic(&app, &[("cleanup.policy", ""), ("retention.ms", "1000")]).await;
    assert_verify_reports(&app, &[" 3  found", " 2  missing"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_size_limit_and_former_compaction_explain_their_deletions() {
    let app = app().await;
    configure(&app, "compaction = \"allowed\"");
    let policy = ("cleanup.policy", "compact,delete");
    alter_topic(&app, &[policy, ("retention.bytes", "2147483648")]).await;

    // e-9 and e-10 share a key.
    deliver(&app, &append_events_sql(1, 10).replace("'order-' || n", "'order-' || least(n, 9)"))
        .await;
    delete_before(&app, 4).await;

    // Like compaction, this leaves an event without a record in the middle of the log.
    let compact = "UPDATE countersign.outbox_event SET event_id = 'x', envelope_sha256 = sha256('') WHERE event_id = 'e-9'";
    sql(&app, compact).await;
    alter_topic(&app, &[("cleanup.policy", "delete"), ("retention.bytes", "-1")]).await;

    // The former size limit explains e-1 to e-4, and compaction explains e-9.
    deliver(&app, &append_events_sql(11, 12)).await;
    assert_no_verification(&app).await;
    assert_verify_reports(
        &app,
        &[
            " 7  found",
            " 4  deleted by the topic's retention",
            " 1  deleted by the topic's compaction",
        ],
    );
}

/// The broker here is a NATS JetStream stream on one server.
///
/// The former age limit of seven days explains e-1 to e-5, and the former limit of ten messages
/// explains e-6 to e-10. The last purge deletes e-11 to e-20, which are within both current limits,
/// so they are missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_streams_former_limits_explain_their_deletions_but_no_purge() {
    let shop = JetStreamApp::ready(1).await;
    let app = &shop.app;
    let day_in_nanos = 86_400_000_000_000_i64;
    shop.stream().update(json!({ "max_age": 7 * day_in_nanos }));
    deliver(app, &append_events_sql(1, 5)).await;
    backdate_deliveries(app, "8 days").await;
    shop.stream().call("PURGE", json!({}));
    shop.stream().update(json!({ "max_age": 30 * day_in_nanos, "max_msgs": 10 }));
    assert_verify_reports(app, &[" 5  deleted by the topic's retention"]);

    deliver(app, &append_events_sql(6, 20)).await;
    shop.stream().update(json!({ "max_msgs": 20 }));
    deliver(app, &append_events_sql(21, 22)).await;
    assert_verify_reports(app, &[" 12  found", " 10  deleted by the topic's retention"]);

    shop.stream().call("PURGE", json!({ "keep": 2 }));
    let _serving = app.serve_fast();
    await_discrepancies(app, "NOT_IN_TOPIC", &ids(11..=20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_from_before_the_upgrade_is_unknown() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 10)).await;
    delete_before(&app, 4).await;

    // Simulate a release that kept no history of the topic's settings.
    let downgrade = "DROP TABLE IF EXISTS countersign.outbox_cleanup_rule; \
                     DELETE FROM countersign.migration WHERE description LIKE 'cleanup_rules'";
    sql(&app, downgrade).await;
    app.run(&["migrate", "--database", "secret://env/DATABASE_URL"]);
    assert_verify_reports(&app, &[" 6  found", " 4  unknown"]);

    delete_before(&app, 6).await;
    assert_verify_reports(&app, &[" 2  missing", " 4  unknown"]);
}
