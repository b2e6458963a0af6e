//! Tests the SQL functions that tell an operator how a consumer is doing. `consumer_outcomes`
//! reports what each consumer did with an event. `reconciliation_status` reports on
//! reconciliation, the background job that checks that every event has reached its subscriptions.
//!
//! The tests write the tables directly, instead of running a consumer or that job. In those tables,
//! effect generation 0 is normal consumption, as opposed to a replay that reprocesses events.

use crate::test_db::{Login, run};
use sqlx::{AssertSqlSafe, Executor as _};

/// Subscribes `billing` to the topic of the fixture's destination `shop-events`, and appends the
/// event `event-1` of the tenant `acme` to that destination.
const SUBSCRIBE_AND_APPEND: &str = "
    SET search_path = countersign;
    INSERT INTO inbox_subscription (consumer_id, topic, group_id)
    SELECT 'billing', topic, 'billing-group' FROM outbox_destination WHERE destination = 'shop-events';
    SELECT append('shop.order.placed', 'order-1', '{}', event_id => 'event-1', tenant_id => 'acme')";

/// What `billing` did with the event. Of several outcomes, that with the lowest `rank` is current.
const CURRENT_OUTCOME: &str = "
    SELECT state FROM consumer_outcomes(ARRAY(SELECT position FROM outbox_event))
     WHERE consumer_id = 'billing' ORDER BY rank LIMIT 1";

/// Why `billing` has been stuck on an event that is over ten minutes old, or null if it is not.
const STALL_REASON: &str =
    "SELECT stall FROM reconciliation_status() WHERE consumer_id = 'billing'";

/// Runs [`SUBSCRIBE_AND_APPEND`] and then the `changes` in a new database, and asserts that `query`
/// returns the text `expected`.
fn assert_shown(changes: &[&str], query: &str, expected: &str) {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(SUBSCRIBE_AND_APPEND).await.expect("subscribed and appended");
        for &sql in changes {
            owner.execute(AssertSqlSafe(sql)).await.expect(sql);
        }

        let shown = sqlx::query_scalar::<_, Option<String>>(AssertSqlSafe(query));
        let shown = shown.fetch_one(&mut owner).await.expect(query);
        assert_eq!(shown.as_deref(), Some(expected));
    });
}

/// Retiring a subscription removes it. Without a successor to take over its held records, they are
/// discarded.
#[test]
fn a_record_that_a_retirement_discards_is_shown_as_skipped() {
    // The consumer holds the event's record, because its handler failed (`trouble`). The record's
    // partition, offset, ordering key (`scope`) and value are placeholders.
    let hold_record = "
        INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope,
                                record_value, envelope_sha256, tenant_scope, event_id, trouble)
        SELECT 'billing', 0, topic, 0, 0, '', '', sha256(''), 'acme', 'event-1', 'HANDLER_FAILED' FROM inbox_subscription";
    let retire_without_successor = "SELECT retire_subscription('billing', NULL)";

    assert_shown(&[hold_record, retire_without_successor], CURRENT_OUTCOME, "SKIPPED");
}

/// A consumer that finds no tenant in a record stores it under the placeholder tenant `system`.
/// That inbox row must still be matched with the event, whose tenant is `acme`.
#[test]
fn an_event_that_was_applied_without_its_tenant_is_shown_as_applied() {
    let apply_without_tenant = "
        INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256)
        VALUES ('billing', 0, 'system', 'event-1', '')";

    assert_shown(&[apply_without_tenant], CURRENT_OUTCOME, "APPLIED");
}

/// Reconciliation lists the events that a subscription has yet to receive in `in_transit`. It
/// rotates a long list, so a recent event can be at the front. The stall must be judged by the
/// oldest event in the list, wherever that is.
#[test]
fn a_subscription_on_an_old_topic_is_stalled_by_its_oldest_event() {
    // This is a minute past the threshold for a stall. The replica role bypasses triggers.
    let backdate_first_event = "
        SET session_replication_role = replica;
        UPDATE outbox_event SET created_at = created_at - interval '11 minutes';
        RESET session_replication_role";
    let append_recent_event = "SELECT append('shop.order.placed', 'order-1', '{}')";

    // `outbox_topic` has the topics that a destination has used.
    let subscribe_to_former_topic = "
        UPDATE inbox_subscription SET topic = 'old';
        INSERT INTO outbox_topic (destination, incarnation, topic) VALUES ('shop-events', 1, 'old')";

    // `outbox_account` has the job's progress: it has examined both events, and awaits both.
    let await_both_newest_first = "
        INSERT INTO outbox_account (destination, consumer_id, checked_below, in_transit)
        SELECT 'shop-events', 'billing', max(position) + 1, array_agg(position ORDER BY position DESC) FROM outbox_event";

    let changes = [
        backdate_first_event,
        append_recent_event,
        subscribe_to_former_topic,
        await_both_newest_first,
    ];
    assert_shown(&changes, STALL_REASON, "OLD_TOPIC");
}
