//! The store keeps working on a newer release's schema, as during an upgrade, and reports an older
//! one as not migrated.

use crate::test_db::{ADD_COLUMNS, Login, run};
use application_core::operator::ports::{AuditFilter, OperatorView as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::Executor as _;

/// The connection prepared its statements before the columns were added.
#[test]
fn prepared_statements_survive_added_columns() {
    run(async |test_db| {
        let operator = PostgresStore::new(test_db.options(Login::Operator), 1);
        let everything = AuditFilter::default();
        let query_all = async || {
            // These list the bulk actions, the replays and the audit log, without filters.
            operator.bulks(None, None, 1).await.expect("a database response");
            operator.replays(None, 1).await.expect("a database response");
            let audit = operator.audit(&everything, None, 1).await;
            audit.expect("a database response");
        };
        query_all().await;

        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(ADD_COLUMNS).await.expect("columns");
        query_all().await;
    });
}

/// After a downgrade, the earlier release's `migrate` runs on the newer schema.
#[test]
fn accepts_a_newer_schema_and_rejects_an_older_one() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let (store, relay) = (test_db.store(Login::Owner), test_db.store(Login::Relay));
        let later = "INSERT INTO countersign.migration (version, description, success, checksum, execution_time) \
                     VALUES (1000, 'later', true, '', 0)";
        owner.execute(later).await.expect("a later migration");
        store.migrate().await.expect("nothing to do");
        assert!(relay.is_migrated().await.expect("a database response"));

        let earlier = "DELETE FROM countersign.migration WHERE version > 1";
        owner.execute(earlier).await.expect("an earlier schema");
        assert!(!relay.is_migrated().await.expect("a database response"));
    });
}
