//! Tests `retire_subscription`, which removes a subscription. It transfers the records that the
//! subscription has stored in `inbox_hold`, such as failed ones, to the successor that it is given.

use crate::test_db::{Login, run};
use sqlx::Executor as _;

/// Subscribes `billing`, which stores the record of the event `event-1`. The record's partition,
/// offset, ordering key (`scope`) and value are placeholders.
const STORE_A_RECORD: &str = "
    SET search_path = countersign;
    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('billing', 'shop', 'billing');
    INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope,
                            record_value, envelope_sha256, tenant_scope, event_id)
    VALUES ('billing', 0, 'shop', 0, 0, '', '', sha256(''), 'system', 'event-1')";

const RENAME_AND_REVERT: &str = "
    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('invoicing', 'shop', 'invoicing');
    SELECT retire_subscription('billing', 'invoicing');
    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('billing', 'shop', 'billing');
    SELECT retire_subscription('invoicing', 'billing')";

/// The stored records that have no inbox row, which would make them duplicates.
const DELIVERABLE: &str = "
    SELECT consumer_id, event_id FROM inbox_hold
    EXCEPT SELECT consumer_id, event_id FROM inbox_consumption";

#[test]
fn a_reverted_rename_keeps_the_stored_records() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(STORE_A_RECORD).await.expect("a stored record");
        owner.execute(RENAME_AND_REVERT).await.expect("two retirements");

        let deliverable: Vec<(String, String)> =
            sqlx::query_as(DELIVERABLE).fetch_all(&mut owner).await.expect("the records");
        assert_eq!(deliverable, [("billing".to_owned(), "event-1".to_owned())]);
    });
}
