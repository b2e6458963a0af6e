//! The schema of one release under the program of another.

use crate::test_db::{ADD_COLUMNS, Login, run};
use application_core::operator::ports::{AuditFilter, OperatorView as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::Executor as _;

/// The statements were prepared on this one connection before the columns came.
#[test]
fn a_later_release_migrates_under_an_operator_at_work() {
    run(async |test_db| {
        let operator = PostgresStore::new(test_db.options(Login::Operator), 1);
        let everything = AuditFilter::default();
        let look = async || {
            operator.bulks(1).await.expect("an answer");
            operator.replays(None, 1).await.expect("an answer");
            let audit = operator.audit(&everything, None, 1).await;
            audit.expect("an answer");
        };
        look().await;
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(ADD_COLUMNS).await.expect("columns");
        look().await;
    });
}

/// Whoever goes back to an earlier release migrates with it too.
#[test]
fn a_schema_is_enough_for_its_release_and_those_before() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let (store, relay) = (test_db.store(Login::Owner), test_db.store(Login::Relay));
        let later = "INSERT INTO countersign.migration (version, description, success, checksum, execution_time) \
                     VALUES (1000, 'later', true, '', 0)";
        owner.execute(later).await.expect("a later migration");
        store.migrate().await.expect("nothing to do");
        assert!(relay.is_migrated().await.expect("an answer"));

        let earlier = "DELETE FROM countersign.migration WHERE version > 1";
        owner.execute(earlier).await.expect("an earlier schema");
        assert!(!relay.is_migrated().await.expect("an answer"));
    });
}
