//! Reconciliation reports an event as missing only if it has evidence. With compaction, CDC or
//! adopted rows, an absent event can be `undecidable` instead, and an unreadable topic is
//! `NOT_CHECKED`. An event that may still arrive is `in transit`.
//!
//! Reconciliation is the job that looks for lost events. It has one account (`outbox_account`) for
//! the topic and one for each subscription. `append_events_sql(1, 2)` appends `e-1` and `e-2`.

use super::subscriptions::{fall_behind, move_offset};
use super::{
    app, append_events_sql, await_discrepancies, await_reconciled, discrepancies, ids, status,
};
use crate::app::TestApp;
use crate::inbox::topics::fixture::{Billing, RELAY_ONLY, await_row_count, query_column};
use crate::wire::{configure, sql};
use application_core::history::ports::topic_reader::{
    Offsets, ReadFrom, TopicCursor, TopicDescriber, TopicReadError, TopicReader,
};
use application_core::history::reconcile::Verifier;
use domain_core::verification::TopicFacts;
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;
use std::time::Duration;

/// Runs three steps of up to 100 events, which examine every event of these tests. The argument
/// `false` says that the topic is not compacted.
async fn reconcile(app: &TestApp) {
    for _ in 0..3 {
        sql(app, "SELECT countersign.reconcile('shop-events', false, 100)").await;
    }
}

async fn billing_counts(app: &TestApp) -> String {
    let counts = "SELECT format('%s in transit, %s undecidable, %s missing', in_transit, undecidable, missing) \
                    FROM countersign.reconciliation_status() WHERE consumer_id = 'billing'";
    query_column(app, counts).await.remove(0)
}

/// The group's offset is moved past nine unread events. Seven are the last of their key, which
/// compaction never deletes, so they are missing. The other two, e-3 and e-4, are undecidable.
#[tokio::test(flavor = "multi_thread")]
async fn reports_the_last_event_of_a_key_on_a_compacted_topic() {
    // The topic has one partition, and the destination's settings allow it to be compacted.
    let app = app().await;
    configure(&app, "compaction = \"allowed\"");
    // The subscription gets e-1 and e-2, and is stopped while e-3 to e-10 are published.
    let _billing = fall_behind(&app).await;

    // Compaction may delete e-3, which e-11 supersedes.
    sql(&app, &append_events_sql(11, 11).replace("'order-' || n", "'order-3'")).await;
    let relay = app.serve_profile(RELAY_ONLY);
    await_row_count(&app, "outbox_waiting", 0).await;
    assert_eq!(relay.stop().await, Some(0));

    // Make e-4 look like an adopted row: one captured from an application's own Debezium table.
    // Its record may lack the event id, so it is undecidable.
    let adopted =
        "UPDATE countersign.outbox_event SET wire_format = 'record' WHERE event_id = 'e-4'";
    sql(&app, adopted).await;
    reconcile(&app).await;
    assert_eq!(billing_counts(&app).await, "9 in transit, 0 undecidable, 0 missing");

    let group = "SELECT group_id FROM countersign.inbox_subscription";
    move_offset(&app, &query_column(&app, group).await[0], 11).await;
    let _serving = app.serve_fast();
    await_discrepancies(&app, "NOT_CONSUMED", &ids(5..=11)).await;
    assert_eq!(billing_counts(&app).await, "0 in transit, 2 undecidable, 7 missing");
}

/// Under CDC, a Debezium connector publishes instead of the relay. Its events are in transit until
/// they are confirmed in the topic, and one that the inbox then lacks is only undecidable.
#[tokio::test(flavor = "multi_thread")]
async fn waits_for_a_connector_and_never_reports_its_events_as_missing() {
    let app = app().await;
    let _billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    let topic_and_subscription = 2;
    await_reconciled(&app, topic_and_subscription).await;
    assert_eq!(serving.stop().await, Some(0));

    // Hand publishing over to a connector, as `cdc_activate` would, without running one: change the
    // authority (the system that publishes), register the connector, and install its trigger. An
    // appended event then stays in `outbox_cdc_pending` until it is confirmed in the topic.
    let activate = "SET search_path = countersign; \
                    UPDATE outbox_gate SET authority = 'CDC'; \
                    INSERT INTO outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated, epoch) \
                    SELECT 'connector', 'production', '{}', true, true, epoch FROM outbox_gate; \
                    CREATE TRIGGER cdc_production BEFORE INSERT ON outbox_event FOR EACH ROW EXECUTE FUNCTION cdc_stamp('1')";
    sql(&app, activate).await;
    sql(&app, &append_events_sql(1, 2)).await;
    reconcile(&app).await;
    assert_eq!(billing_counts(&app).await, "2 in transit, 0 undecidable, 0 missing");

    // Both are confirmed in the topic, and only one reaches the inbox.
    let deliver = "DELETE FROM countersign.outbox_cdc_pending; \
                   INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256) \
                   SELECT 'billing', 0, 'system', event_id, envelope_sha256 FROM countersign.outbox_event WHERE event_id = 'e-1'";
    sql(&app, deliver).await;
    reconcile(&app).await;
    assert_eq!(billing_counts(&app).await, "0 in transit, 1 undecidable, 0 missing");
    assert!(discrepancies(&app, &[]).is_empty());
}

/// A cluster on which the relay has no Read ACL.
struct DeniedCluster;

#[async_trait::async_trait]
impl TopicReader for DeniedCluster {
    async fn end_offsets(&self, topic: &str) -> Result<Offsets, TopicReadError> {
        Err(TopicReadError::Unauthorized(topic.to_owned()))
    }

    async fn read(&self, topic: &str, _: ReadFrom) -> Result<Box<dyn TopicCursor>, TopicReadError> {
        Err(TopicReadError::Unauthorized(topic.to_owned()))
    }
}

#[async_trait::async_trait]
impl TopicDescriber for DeniedCluster {
    async fn describe(&self, topic: &str) -> Result<TopicFacts, TopicReadError> {
        Err(TopicReadError::Unauthorized(topic.to_owned()))
    }

    async fn wait_for_transactions(&self, _topic: &str) -> Result<(), TopicReadError> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeats_a_verification_that_was_denied_deleted_or_interrupted() {
    let app = app().await;
    reconcile(&app).await;
    // Simulate a database restart, after which reconciliation requests a verification: a comparison
    // of the topic's records with the outbox.
    let restart = "UPDATE countersign.outbox_account SET server = 'another'";
    sql(&app, restart).await;
    reconcile(&app).await;

    let verifier = Verifier {
        queue: Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1)),
        topics: Arc::new(DeniedCluster),
    };
    // The verification is denied, which leaves the topic unchecked but is no failure.
    verifier.attempt(None).await.unwrap();
    reconcile(&app).await;

    let super::Status { exit, json: shown } = status(&app);
    let account = &shown["accounts"][0];
    assert_eq!((exit, account["state"].as_str()), (Some(0), Some("NOT_CHECKED")));
    assert!(account["notChecked"][0].to_string().contains(&app.topic), "{shown}");

    // The denied verification is pending again after its backoff, and also after it is deleted.
    let end_backoff = "UPDATE countersign.outbox_verification SET lease_until = lease_until - interval '1 minute'";
    for change in [end_backoff, "DELETE FROM countersign.outbox_verification"] {
        sql(&app, change).await;
        reconcile(&app).await;
        let states = query_column(&app, "SELECT state FROM countersign.outbox_verification");
        assert_eq!(states.await, ["PENDING"], "{change}");
    }

    // Simulate a process that was killed during a verification.
    // Another must take over before the 90-second lease ends.
    let killed = "UPDATE countersign.outbox_verification \
                     SET state = 'RUNNING', run = 1, worker = -1, lease_until = clock_timestamp() + interval '90 seconds'";
    sql(&app, killed).await;

    let _serving = app.serve_fast();
    let verified = await_row_count(&app, "outbox_account WHERE topic_checked_at IS NOT NULL", 1);
    tokio::time::timeout(Duration::from_secs(80), verified).await.unwrap();
    let accounts = 1;
    await_reconciled(&app, accounts).await;
}

/// Signals the verifier's first pause.
struct FirstPause(tokio::sync::Notify);

#[async_trait::async_trait]
impl application_core::clock::Timer for FirstPause {
    async fn sleep(&self, _: Duration) {
        self.0.notify_one();
        std::future::pending().await
    }
}

/// The verifier sleeps only when no request is due, so all 40 have had an attempt by its first
/// sleep.
#[tokio::test(flavor = "multi_thread")]
async fn attempts_forty_verifications_without_a_pause() {
    let app = TestApp::ready().await;
    // Request one verification for each of 40 made-up destinations and topics.
    sql(&app, "SELECT countersign.request_verification('d-' || n, 't-' || n, 0, NULL) FROM generate_series(1, 40) AS n").await;
    let verifier = Verifier {
        queue: Arc::new(PostgresStore::new(app.url.parse().unwrap(), 1)),
        topics: Arc::new(DeniedCluster),
    };
    let timer = FirstPause(tokio::sync::Notify::new());
    tokio::select! {
        () = verifier.run(&timer, &()) => {}
        () = timer.0.notified() => {}
    }

    let attempted = "SELECT count(*)::text FROM countersign.outbox_verification WHERE attempts = 1";
    assert_eq!(query_column(&app, attempted).await, ["40"]);
}
