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

/// `billing` stores three more records. `invoicing` has applied `event-1`, an `event-2` with other
/// content, and an `event-3` of another type. It stores an `event-4` of another type. A `twin_hash`
/// is four bytes for the subscription's settings, and then the hash of the key and the type.
const REUSE_THE_IDS: &str = "
    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('invoicing', 'shop', 'invoicing');
    INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope,
                            record_value, envelope_sha256, tenant_scope, event_id, twin_hash)
    SELECT consumer, 0, 'shop', 0, n, '', '', sha256(''), 'system', 'event-' || n, twin::bytea
      FROM (VALUES ('billing', 2, NULL), ('billing', 3, '0000placed'), ('billing', 4, '0000placed'),
                   ('invoicing', 4, '0000paid')) AS stored (consumer, n, twin);
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    VALUES ('invoicing', 0, 'system', 'event-1', sha256(''), NULL),
           ('invoicing', 0, 'system', 'event-2', sha256('other content'), NULL),
           ('invoicing', 0, 'system', 'event-3', sha256(''), '0000paid')";

#[test]
fn a_transfer_discards_duplicates_but_not_other_events_with_the_same_id() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(STORE_A_RECORD).await.expect("a stored record");
        owner.execute(REUSE_THE_IDS).await.expect("a successor");
        owner.execute("SELECT retire_subscription('billing', 'invoicing')").await.expect("retired");

        // A transferred record has a negative offset.
        let list = "SELECT event_id FROM inbox_hold WHERE record_offset < 0 ORDER BY event_id";
        let transferred: Vec<String> =
            sqlx::query_scalar(list).fetch_all(&mut owner).await.expect("the records");
        assert_eq!(transferred, ["event-2", "event-3", "event-4"]);
    });
}
