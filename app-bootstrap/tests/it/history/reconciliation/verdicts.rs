//! A delivered event that is absent from its topic is reported as `NOT_IN_TOPIC`, unless retention,
//! compaction or a move explains that. A topic "owes" the events that it is expected to contain.
//! Topics have Kafka's default retention of seven days.
//!
//! A move points the destination at a new topic, and a verification compares a topic's records with
//! the outbox. `append_events_sql(1, 5)` appends `e-1` to `e-5`, which `ids(1..=5)` names.
//! `configure` adds a setting to the destination in the profile, and `alter_topic` replaces the
//! Kafka topic's own settings. Overwriting an event's hash makes its record no longer match it.

use super::{app, append_events_sql, await_discrepancies, await_reconciled, ids, move_topic};
use crate::EXIT_UNHEALTHY;
use crate::app::{LIMIT, TestApp};
use crate::inbox::topics::fixture::{await_row_count, query_column, recreate, run_audited};
use crate::status::await_status_problems;
use crate::wire::{alter_topic, configure, read, sql, wait_for};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

pub(super) const VERIFY: [&str; 4] = ["outbox", "verify", "--destination", "shop-events"];
/// The destination's reconciliation row, once a verification of its topic has finished.
const VERIFIED: &str = "outbox_account WHERE topic_checked_at IS NOT NULL AND report_id IS NULL";

/// Appends and delivers events, and stops the relay once it has seen the topic again.
pub(super) async fn deliver(app: &TestApp, append: &str) {
    sql(app, append).await;
    let (max_interval_ms, _) = TestApp::SHORT_INTERVALS;
    let serving = app.serve_with("countersign.toml", &[(max_interval_ms, "300")]);
    // Without a subscription, reconciliation has only the destination's account.
    let accounts = 1;
    await_reconciled(app, accounts).await;

    // Wait until the relay has checked the topic after its last batch (`outbox_window`), and has
    // recorded the topic's cleanup settings.
    wait_for(app, "EXISTS (SELECT FROM countersign.outbox_topic WHERE last_seen_tick > (SELECT max(tick) FROM countersign.outbox_window))").await;
    wait_for(app, "EXISTS (SELECT FROM countersign.outbox_cleanup_rule)").await;
    assert_eq!(serving.stop().await, Some(0));
}

/// Moves everything that has been delivered into the past.
pub(super) async fn backdate_deliveries(app: &TestApp, by: &str) {
    let age = format!(
        "UPDATE countersign.outbox_event SET created_at = created_at - interval '{by}'; \
         UPDATE countersign.outbox_window SET written_at = written_at - interval '{by}'"
    );
    sql(app, &age).await;
}

/// Moves the destination to a new topic, and copies there each of records 1 to `count` whose number
/// `keeps` accepts.
async fn move_to_mirror(app: &mut TestApp, count: usize, keeps: impl Fn(u32) -> bool) {
    let records = read(app, &app.topic, count);
    app.topic = move_topic(app).await;
    let mirror: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &app.brokers).create().unwrap();
    for (_, record) in (1..).zip(records).filter(|(number, _)| keeps(*number)) {
        let (key, value) = (record.key.unwrap(), record.value.unwrap());
        mirror.send(BaseRecord::to(&app.topic).key(&key).payload(&value)).unwrap();
    }
    mirror.flush(LIMIT).unwrap();
}

/// Deletes the only partition's records below `offset`. Event `e-N` has offset N - 1, so these are
/// `e-1` to `e-OFFSET`.
pub(super) async fn delete_before(app: &TestApp, offset: i64) {
    app.kafka().delete_before(0, offset).await;
}

/// Some verifications cover only the last ten minutes. After a recreation, all stored events must
/// be verified, including the 50 from half an hour ago.
#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_topic_owes_its_older_events_too() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 50)).await;
    backdate_deliveries(&app, "30 minutes").await;
    deliver(&app, &append_events_sql(51, 60)).await;
    recreate(&app, 1).await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(1..=60)).await;
    run_audited(&app, "reconciliation repair");
    await_status_problems(&app, &[]).await;
    assert!(app.run(&VERIFY).contains(" 60  found"));
}

/// A loss that `outbox verify` finds becomes a discrepancy and makes `status` unhealthy. Once it is
/// acknowledged, another verification still fails, but does not reopen it.
#[tokio::test(flavor = "multi_thread")]
async fn an_operators_verification_counts_unless_it_was_acknowledged() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 5)).await;
    // Make e-3 differ from its record.
    // The topic's offsets are unchanged, so only `outbox verify` finds this.
    sql(
        &app,
        "UPDATE countersign.outbox_event SET envelope_sha256 = sha256('') WHERE event_id = 'e-3'",
    )
    .await;

    let _serving = app.serve_fast();
    await_status_problems(&app, &[]).await;
    assert_eq!(app.output(&VERIFY).status.code(), Some(EXIT_UNHEALTHY));
    assert_eq!(crate::status::status(&app)["healthy"], false);

    await_discrepancies(&app, "NOT_IN_TOPIC", &ids([3])).await;
    run_audited(&app, "reconciliation acknowledge");
    assert_eq!(app.output(&VERIFY).status.code(), Some(EXIT_UNHEALTHY));

    await_status_problems(&app, &[]).await;
}

/// The finding of a failing verification names this very command.
#[tokio::test(flavor = "multi_thread")]
async fn giving_up_a_verification_acknowledges_no_missing_event() {
    let app = app().await;
    super::append_and_dequeue(&app, 1).await;
    let serving = app.serve_fast();
    await_discrepancies(&app, "NOT_PUBLISHED", &ids([1])).await;
    serving.stop().await;

    // A restart of the database asks for a verification, which then fails.
    let restart = "UPDATE countersign.outbox_account SET server = 'before'; \
                   SELECT countersign.reconcile('shop-events', false, 1); \
                   UPDATE countersign.outbox_verification SET error = 'no Read ACL'";
    sql(&app, restart).await;

    let acknowledge = "reconciliation acknowledge --destination shop-events";
    let result = run_audited(&app, acknowledge);
    assert!(result.contains("Gave up the verification"), "{result}");
    assert_eq!(super::discrepancies(&app, &[]).len(), 1, "{result}");

    run_audited(&app, acknowledge);
    assert_eq!(super::discrepancies(&app, &[]).len(), 0);
}

/// Age explains the first deletion and the size limit explains the second, so neither starts a
/// verification. The third empties the partition, which a size limit never does, so e-16 to e-30
/// are reported.
#[tokio::test(flavor = "multi_thread")]
async fn reads_the_topic_only_for_a_deletion_that_no_setting_explains() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 10)).await;
    backdate_deliveries(&app, "8 days").await;
    delete_before(&app, 10).await;
    deliver(&app, &append_events_sql(11, 20)).await;
    alter_topic(&app, &[("retention.bytes", "2147483648")]).await;
    delete_before(&app, 15).await;
    deliver(&app, &append_events_sql(21, 30)).await;
    let verifications = "SELECT count(*)::text FROM countersign.outbox_verification";
    assert_eq!(query_column(&app, verifications).await, ["0"]);

    delete_before(&app, 30).await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(16..=30)).await;
    run_audited(&app, "reconciliation repair");
    await_reconciled(&app, 1).await;
    assert_eq!(query_column(&app, verifications).await, ["1"]);
}

/// A new topic that has some of the events from before the move counts as a mirror, and is expected
/// to have all 60.
#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_mirror_owes_the_records_that_it_lacks() {
    let mut app = app().await;
    deliver(&app, &append_events_sql(1, 60)).await;
    move_to_mirror(&mut app, 60, |number| number <= 40).await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(41..=60)).await;
    assert_eq!(app.output(&VERIFY).status.code(), Some(EXIT_UNHEALTHY));
    run_audited(&app, "reconciliation repair");
    await_status_problems(&app, &[]).await;
    assert!(app.run(&VERIFY).contains(" 60  found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn age_and_compaction_explain_records_missing_from_a_mirror() {
    let mut app = app().await;
    configure(&app, "compaction = \"allowed\"");
    deliver(&app, &append_events_sql(1, 20)).await;
    backdate_deliveries(&app, "8 days").await;
    // These events take turns among ten keys.
    deliver(&app, &append_events_sql(21, 121).replace("'order-' || n", "'hot-' || n % 10")).await;

    // Copy one record for each of the ten keys. e-121 is newer than its key's copy, so compaction
    // cannot explain it.
    move_to_mirror(&mut app, 121, |number| (111..=120).contains(&number)).await;
    alter_topic(&app, &[("cleanup.policy", "compact,delete")]).await;
    let _serving = app.serve_fast();
    await_row_count(&app, VERIFIED, 1).await;
    let counts = "SELECT concat_ws(' ', found, expired, compacted, missing) FROM countersign.outbox_verification";
    // e-111 to e-120 are found, e-1 to e-20 have expired, and e-21 to e-110 are superseded.
    assert_eq!(query_column(&app, counts).await, ["10 20 90 1"]);

    await_discrepancies(&app, "NOT_IN_TOPIC", &ids([121])).await;
}

/// While the topic has six of the ten earlier events, it counts as a mirror that lacks four. Once
/// it has none, all ten count as sent to another topic.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_owes_earlier_events_only_if_it_has_some() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 10)).await;
    // Pretend that the events were sent to another cluster.
    sql(&app, "UPDATE countersign.outbox_topic SET cluster_id = 'former', topic_id = 'former'")
        .await;
    delete_before(&app, 4).await;

    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids(1..=4)).await;
    delete_before(&app, 10).await;
    let report = app.run(&[&["--json"][..], &VERIFY].concat());
    assert!(report.contains("\"otherTopic\":10"), "{report}");
}

/// Two outboxes publish to one topic, so each finds records for which it has no event.
/// `shared-topic = true` stops those from being reported.
#[tokio::test(flavor = "multi_thread")]
async fn a_shard_can_declare_its_topic_as_shared() {
    let (app, other) = (app().await, TestApp::migrated().await);
    other.edit(&other.topic, &app.topic);
    other.prepare();
    deliver(&other, &append_events_sql(1, 3)).await;
    deliver(&app, &append_events_sql(4, 5)).await;

    // Simulate a database restart, which starts a verification.
    let restart = "UPDATE countersign.outbox_account SET server = 'before', topic_checked_at = NULL; \
                   DELETE FROM countersign.outbox_discrepancy";
    sql(&app, restart).await;
    let serving = app.serve_fast();
    let status = await_status_problems(&app, &["UNEXPLAINED_RECORDS"]).await.to_string();
    assert!(status.contains("destinations.shop-events.shared-topic = true"), "{status}");
    assert_eq!(serving.stop().await, Some(0));

    configure(&app, "shared-topic = true");
    sql(&app, restart).await;
    let _serving = app.serve_fast();
    await_row_count(&app, VERIFIED, 1).await;
    await_status_problems(&app, &[]).await;
}

/// Another producer may have deleted a key with a tombstone that Kafka has since removed, which
/// looks the same as a loss. The absent e-1 and e-2 are therefore unknown, but only if they are
/// older than `delete.retention.ms` and the topic is the original one.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_absent_key_of_an_unreplaced_compacted_topic_is_unknown() {
    let app = app().await;
    configure(&app, "compaction = \"allowed\"");
    alter_topic(&app, &[("cleanup.policy", "compact,delete")]).await;

    // e-3 and e-4 share a key.
    deliver(&app, &append_events_sql(1, 4).replace("'order-' || n", "'order-' || least(n, 3)"))
        .await;
    delete_before(&app, 2).await;

    // No record matches e-5 or supersedes it, but its key has records.
    let lose = "UPDATE countersign.outbox_event SET event_id = 'e-5', envelope_sha256 = sha256('') WHERE event_id = 'e-4'";
    sql(&app, lose).await;
    let verify = || String::from_utf8(app.output(&VERIFY).stdout).unwrap();
    let unchecked = || super::status(&app).json["accounts"][0]["notChecked"].to_string();

    backdate_deliveries(&app, "2 days").await;
    // e-3 is found, e-5 is missing, and e-1 and e-2 are unknown.
    let report = verify();
    for count in [" 1  found", " 1  missing", " 2  unknown"] {
        assert!(report.contains(count), "{report}");
    }
    assert!(unchecked().contains("without usable evidence: 2"));
    assert_eq!(reconcile_and_list_missing(&app).await, ["e-5"]);

    // No tombstone can have expired within `delete.retention.ms`, which is one day.
    backdate_deliveries(&app, "-2 days").await;
    assert!(verify().contains(" 3  missing"));
    assert!(!unchecked().contains("without usable evidence"));
    assert_eq!(reconcile_and_list_missing(&app).await, ["e-1", "e-2", "e-5"]);

    // Events already reported as missing stay listed, even if a later verification counts them as
    // unknown.
    backdate_deliveries(&app, "2 days").await;
    let json = app.output(&[&VERIFY[..], &["--json"]].concat()).stdout;
    assert!(String::from_utf8(json).unwrap().contains(r#""unknown":2"#));
    assert_eq!(reconcile_and_list_missing(&app).await, ["e-1", "e-2", "e-5"]);

    // Pretend that the topic was replaced. The unknown events then count as missing.
    sql(&app, "UPDATE countersign.outbox_topic SET topic_id = 'former'").await;
    assert!(verify().contains(" 3  missing"));
}

/// Runs one step of reconciliation for a compacted topic, and returns the events that are missing
/// from it.
async fn reconcile_and_list_missing(app: &TestApp) -> Vec<String> {
    // `reconcile` does nothing while the backend of a stopped relay still holds this lock.
    let step = "SELECT pg_advisory_xact_lock('countersign.outbox_account'::regclass::oid::integer, hashtext('shop-events')); \
                SELECT countersign.reconcile('shop-events', true, 100)";
    sql(app, step).await;
    let missing = "SELECT event_id FROM countersign.outbox_discrepancy WHERE kind = 'NOT_IN_TOPIC' ORDER BY 1";
    query_column(app, missing).await
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_a_topic_after_a_period_with_wrong_settings() {
    let app = app().await;
    deliver(&app, &append_events_sql(1, 5)).await;
    backdate_deliveries(&app, "30 minutes").await;
    alter_topic(&app, &[("cleanup.policy", "compact")]).await;

    // Like compaction, this changes neither end of the log.
    let lose =
        "UPDATE countersign.outbox_event SET envelope_sha256 = sha256('') WHERE event_id = 'e-3'";
    sql(&app, lose).await;

    // The relay notices the policy, which the profile forbids, and verifies once it is corrected.
    let _serving = app.serve_fast();
    await_row_count(&app, "outbox_changed_destination", 1).await;
    alter_topic(&app, &[("cleanup.policy", "delete")]).await;
    await_discrepancies(&app, "NOT_IN_TOPIC", &ids([3])).await;
    run_audited(&app, "reconciliation acknowledge");
    await_status_problems(&app, &[]).await;
}
