//! What an operator is shown about an event's consumers, in states that are set up with SQL.

use crate::test_db::{Login, run};
use sqlx::{AssertSqlSafe, Executor as _};

/// Subscribes `billing`, and appends the event `e` of the tenant `acme`.
const SETUP: &str = "
    SET search_path = countersign;
    INSERT INTO inbox_subscription (consumer_id, topic, group_id)
    SELECT 'billing', topic, 'g' FROM outbox_destination WHERE destination = 'shop-events';
    SELECT append('shop.order.placed', 'a', '{}', event_id => 'e', tenant_id => 'acme')";
const CURRENT_OUTCOME: &str = "
    SELECT state FROM consumer_outcomes(ARRAY(SELECT position FROM outbox_event))
     WHERE consumer_id = 'billing' ORDER BY rank LIMIT 1";

fn assert_shown(change: &str, query: &str, expected: &str) {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        for sql in [SETUP, change] {
            owner.execute(AssertSqlSafe(sql)).await.expect(sql);
        }

        let shown = sqlx::query_scalar::<_, Option<String>>(AssertSqlSafe(query));
        let shown = shown.fetch_one(&mut owner).await.expect(query);
        assert_eq!(shown.as_deref(), Some(expected));
    });
}

#[test]
fn a_record_that_a_retirement_discards_is_shown_as_skipped() {
    let retire = "
        INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope,
                                record_value, envelope_sha256, tenant_scope, event_id, trouble)
        SELECT 'billing', 0, topic, 0, 0, '', '', sha256(''), 'acme', 'e', 'HANDLER_FAILED' FROM inbox_subscription;
        SELECT retire_subscription('billing', NULL)";
    assert_shown(retire, CURRENT_OUTCOME, "SKIPPED");
}

#[test]
fn an_event_that_was_applied_without_its_tenant_is_shown_as_applied() {
    let apply = "INSERT INTO inbox_consumption VALUES ('billing', 0, 'system', 'e', '')";
    assert_shown(apply, CURRENT_OUTCOME, "APPLIED");
}

/// The job rotates a long list of events in transit, so a recent one can be at its front.
#[test]
fn a_subscription_on_an_old_topic_is_stalled_by_its_oldest_event() {
    let leave_behind = "
        SET session_replication_role = replica;
        UPDATE outbox_event SET created_at = created_at - interval '11 minutes';
        RESET session_replication_role;
        SELECT append('shop.order.placed', 'a', '{}');
        UPDATE inbox_subscription SET topic = 'old';
        INSERT INTO outbox_topic (destination, incarnation, topic) VALUES ('shop-events', 1, 'old');
        INSERT INTO outbox_account (destination, consumer_id, checked_below, in_transit)
        SELECT 'shop-events', 'billing', max(position) + 1, array_agg(position ORDER BY position DESC) FROM outbox_event";
    let stall = "SELECT stall FROM reconciliation_status() WHERE consumer_id = 'billing'";
    assert_shown(leave_behind, stall, "OLD_TOPIC");
}
