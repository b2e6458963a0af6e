//! The inbox, which runs a consumer's handler for each event in a transaction, distinguishes a lost
//! connection from a failing handler. `apply` passes it one event with the given id.

use super::apply;
use crate::test_db::{Login, run};
use application_core::inbox::ports::{ApplyError, Handler};
use conformance::suite::inbox::consumer;
use domain_core::inbox::Answer;
use sqlx::{Executor as _, Postgres, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Loses its connection in the first `times` calls.
fn disconnects(times: u32) -> Handler<Transaction<'static, Postgres>> {
    let calls = AtomicU32::new(0);
    Arc::new(move |mut tx, _| {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            if call < times {
                tx.execute("SELECT pg_terminate_backend(pg_backend_pid())").await?;
            }
            Ok(tx)
        })
    })
}

#[test]
fn retries_a_disconnected_handler_unless_it_always_disconnects() {
    run(async |test_db| {
        let store = test_db.store(Login::Consumer);
        let (connections, max_stored_records) = (1, 100);
        let inbox =
            |times| store.inbox(consumer("a"), disconnects(times), connections, max_stored_records);
        let failed = apply(&inbox(u32::MAX), "e-1").await;
        assert!(matches!(failed, Err(ApplyError::Failed(_))), "{failed:?}");
        assert_eq!(apply(&inbox(1), "e-1").await.expect("retried"), Answer::Applied);
    });
}
