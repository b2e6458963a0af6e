//! Recording a delivery must not read the other records that its subscription has stored, which a
//! slow or failing key makes numerous.

use super::{NO_AUTOVACUUM, PLANS, assert_true, execute};
use crate::test_db::{Login, run};
use sqlx::PgConnection;

/// Stores 2,000 records of one key.
const STORE: &str = "
    INSERT INTO countersign.inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope,
                                        record_value, envelope_sha256, tenant_scope)
    SELECT 'billing', 0, 'shop', 0, n, 'key', 'value', sha256(n::text::bytea), 'system'
      FROM generate_series(1, 2000) AS n";

/// Records the delivery of the record at this offset, which deletes its stored copy. The arguments
/// match [`STORE`]: the subscription and its effect generation, and then one-element arrays with
/// the tenant, event id, hash, topic, partition, offset and ordering key. The last two are null.
fn delivered(offset: u32) -> String {
    format!(
        "EXECUTE delivered('billing', 0, '{{system}}', '{{e-{offset}}}', ARRAY[sha256('{offset}')], '{{shop}}', \
         '{{0}}', '{{{offset}}}', '{{key}}', '{{NULL}}', '{{NULL}}')"
    )
}

/// A counter of the entries that the session has read from the indexes of the stored records. It is
/// not reset within a transaction.
async fn index_entries_read(session: &mut PgConnection) -> i64 {
    let read = "SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid))::bigint FROM pg_index \
                WHERE indrelid = 'countersign.inbox_hold'::regclass";
    sqlx::query_scalar(read).fetch_one(session).await.expect("a count")
}

#[test]
fn a_plan_from_an_empty_inbox_deletes_a_stored_record_without_reading_the_others() {
    run(async |test_db| {
        let session = &mut test_db.session(Login::Owner).await;
        let prepare =
            concat!("PREPARE delivered AS ", include_str!("../../../src/inbox/sql/delivered.sql"));
        // The first execution makes the plan, which a running `serve` keeps.
        for sql in [NO_AUTOVACUUM, PLANS, prepare, &delivered(0), STORE] {
            execute(session, sql).await;
        }

        execute(session, "BEGIN").await;
        let before = index_entries_read(session).await;
        execute(session, &delivered(1_000)).await;
        assert_eq!(index_entries_read(session).await - before, 1);
        assert_true(session, "SELECT count(*) = 1999 FROM countersign.inbox_hold").await;
    });
}
