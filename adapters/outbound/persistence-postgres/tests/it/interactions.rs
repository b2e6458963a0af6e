//! PostgreSQL passes the conformance suite for storing NATS operations, and only the executor's
//! role can read them.

use crate::test_db::{Login, run};
use application_core::store::StoreError;
use nats_core::ports::InteractionStore as _;
use outbound_persistence_postgres::PostgresStore;
use std::time::Duration;

#[test]
fn passes_the_conformance_suite_with_the_executor_role() {
    run(async |test_db| {
        let options = test_db.options(Login::Owner).options([("role", "countersign_executor")]);
        let store = PostgresStore::with_deadline(options, 8, Duration::from_mins(1));
        nats_conformance::check_store(&store).await;
    });
}

#[test]
fn other_roles_cannot_read_operations() {
    run(async |test_db| {
        for login in
            [Login::Business, Login::Consumer, Login::Relay, Login::Operator, Login::Reader]
        {
            let error = test_db.store(login).load("op", 0).await.unwrap_err();
            assert!(
                matches!(error, StoreError::Refused { unready: true, .. }),
                "{login:?}: {error}"
            );
            assert!(error.to_string().contains("countersign_executor"), "{error}");
        }
    });
}
