//! An append that cannot commit together with a business row is refused.
//! `with_outbox` runs a test on a new database that has the outbox.

use crate::database::with_outbox;
use countersign::{Contract, Event, Outbox};
use serde::Serialize;
use sqlx::{Connection as _, Executor as _};

const SCHEMA: &str = r#"{"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "object",
    "properties": {"pages": {"type": "integer"}}, "additionalProperties": false}"#;

#[derive(Serialize)]
struct VisitEnded {
    pages: u8,
}

impl Event for VisitEnded {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.visit.ended", 1, SCHEMA);
        &CONTRACT
    }
}

/// Stores the contract of `VisitEnded`, so that the outbox accepts its events.
async fn publish_contract(pool: &sqlx::PgPool) {
    // After the name and the version come the destination, the aggregate type, whether events are
    // ordered, how long they may be resent, their sensitivity and the schema.
    let publish = "SELECT countersign.publish_contract('shop.visit.ended', 1, 'shop-events', 'visit', true, \
                   '7 days', 'internal', $1)";
    sqlx::query(publish).bind(SCHEMA).execute(pool).await.expect("published");
}

/// sqlx rolls the whole transaction back if a nested `begin()` is cancelled.
#[test]
fn refuses_a_transaction_that_a_cancelled_begin_has_rolled_back() {
    with_outbox("cancelled", |pool| async move {
        publish_contract(&pool).await;
        let (outbox, event) = (Outbox::new(), VisitEnded { pages: 1 });
        let mut tx = pool.begin().await.expect("begun");
        testkit::misbehaviour::cancel_begin(&mut tx).await.expect("cancelled");

        let batch = [outbox.event("a", None, &event)];
        let results = [
            outbox.append(&mut tx, "a", None, &event).await.map(drop),
            outbox.append_many(&mut tx, &batch).await.map(drop),
            outbox
                .schedule_by_key(&mut tx, "k", std::time::UNIX_EPOCH, "a", &event)
                .await
                .map(drop),
            outbox.cancel_by_key(&mut tx, "k").await.map(drop),
        ];

        for result in results {
            let error = result.expect_err("refused").to_string();
            assert!(
                error.starts_with("the event is refused: the transaction was rolled back"),
                "{error}"
            );
        }

        let stored = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM countersign.outbox_event");
        assert_eq!(stored.fetch_one(&pool).await.expect("counted"), 0);
    });
}

#[test]
fn refuses_a_connection_without_a_transaction() {
    with_outbox("autocommit", |pool| async move {
        publish_contract(&pool).await;
        let (outbox, event) = (Outbox::new(), VisitEnded { pages: 1 });
        let mut connection = pool.acquire().await.expect("a connection");

        // Two appends succeed: in sqlx's transaction, and after a BEGIN that sqlx does not track.
        let mut tx = connection.begin().await.expect("begun");
        let appended = outbox.append(&mut *tx, "a", None, &event).await;
        appended.expect("appended");
        tx.commit().await.expect("committed");

        connection.execute("BEGIN").await.expect("begun");
        let appended = outbox.append(&mut connection, "b", None, &event).await;
        appended.expect("appended");
        connection.execute("COMMIT").await.expect("committed");

        // In autocommit mode, both kinds of append are refused.
        let batch = [outbox.event("c", None, &event)];
        for result in [
            outbox.append_many(&mut connection, &batch).await.map(drop),
            outbox.append(&mut connection, "d", None, &event).await.map(drop),
        ] {
            let error = result.expect_err("refused").to_string();
            assert!(error.contains("it has no transaction"), "{error}");
        }

        let stored = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM countersign.outbox_event");
        assert_eq!(stored.fetch_one(&pool).await.expect("counted"), 2);
    });
}
