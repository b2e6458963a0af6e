//! `Outbox::statement` returns SQL that any driver can run. It stores the same event as `append`,
//! and aborts the transaction for an invalid payload. `examples/orders/standalone` runs it with
//! tokio-postgres.

use crate::database::with_outbox;
use countersign::{Event, Outbox};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

#[derive(Serialize, Event)]
#[event("shop.order.placed", version = 2)]
struct Placed(Value);

#[test]
fn a_statement_stores_what_append_does_and_a_rejected_one_aborts() {
    with_outbox("statement", async |pool| {
        let outbox = Outbox::new()
            .event_id("e-1")
            .index(2)
            .occurred_at(UNIX_EPOCH + Duration::from_micros(1_700_000_000_123_456))
            .correlation_id("c-1")
            .causation_id("c-0")
            .tenant_id("acme")
            .trace("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "a=b");

        // Every metadata field is set, and the texts need escaping in JSON and in SQL.
        let event = Placed(json!({"customer": "Zoë \"'\\\n", "total": 1.5}));
        // `vouched` records that the client validated the payload.
        let read = "SELECT concat_ws(' ', envelope_bytes, traceparent, tracestate, vouched) FROM countersign.outbox_event";
        let mut tx = pool.begin().await.expect("begun");
        outbox.append(&mut tx, "o'1", 7, &event).await.expect("appended");
        let expected: String =
            sqlx::query_scalar(read).fetch_one(&mut *tx).await.expect("an event");
        tx.rollback().await.expect("rolled back");

        for (order, event) in [("invalid", Placed(json!({"total": "secret"}))), ("o'1", event)] {
            let mut tx = pool.begin().await.expect("begun");
            sqlx::raw_sql("SET LOCAL ROLE countersign_business")
                .execute(&mut *tx)
                .await
                .expect("a role");

            sqlx::query("INSERT INTO orders VALUES ($1)")
                .bind(order)
                .execute(&mut *tx)
                .await
                .expect("a row");

            let append = outbox.statement(order, 7, &event);
            let result = sqlx::query(append.sql()).bind(append.parameter()).execute(&mut *tx).await;
            assert_eq!(result.is_ok(), append.event_id().is_ok(), "{result:?}");
            assert!(!format!("{append:?} {result:?}").contains("secret"));

            tx.commit().await.expect("an aborted transaction rolls back silently");
        }

        // Only the valid event and its order were committed.
        let query_strings = async |sql: &'static str| {
            sqlx::query_scalar::<_, String>(sql).fetch_all(&pool).await.expect("rows")
        };
        assert_eq!(query_strings(read).await, [expected]);
        assert_eq!(query_strings("SELECT id FROM orders").await, ["o'1"]);
    });
}
