//! An append takes its trace context from the active span unless it is given one. Correlation and
//! causation ids are normalized if the destination asks for that.

use crate::database::{golden, with_outbox};
use countersign::{Event, Outbox};
use opentelemetry::context::FutureExt as _;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use serde::Serialize;
use sqlx::{AssertSqlSafe, PgPool};
use std::collections::HashMap;

#[derive(Serialize, Event)]
#[event("shop.order.placed", version = 2)]
struct OrderPlaced {
    customer: Option<String>,
    total: f64,
}

/// Appends one event by itself and one in a batch, and checks a SQL expression on both.
async fn assert_stored(pool: &PgPool, outbox: &Outbox, expression: &str, expected: &str) {
    let event = OrderPlaced { customer: None, total: 1.0 };
    let mut tx = pool.begin().await.expect("begun");
    outbox.append(&mut tx, "a", 1, &event).await.expect("appended");
    let batch = [outbox.event("a", 2, &event)];
    outbox.append_many(&mut tx, &batch).await.expect("appended");
    let query = AssertSqlSafe(format!("SELECT {expression} FROM countersign.outbox_event"));
    let stored = sqlx::query_scalar::<_, String>(query).fetch_all(&mut *tx);
    assert_eq!(stored.await.expect("read"), [expected; 2]);
    tx.rollback().await.expect("rolled back");
}

#[test]
fn trace_context_defaults_to_the_active_span() {
    const ACTIVE: &str = "00-11111111111111111111111111111111-2222222222222222-01";
    const EXPLICIT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    const TRACE: &str = "concat_ws(' ', traceparent, tracestate)";

    with_outbox("active_span", |pool| async move {
        let headers = [("traceparent", ACTIVE), ("tracestate", "a=1")];
        let headers =
            HashMap::from(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let request = TraceContextPropagator::new().extract(&headers);

        let traced =
            Outbox::new().trace_context(|headers| TraceContextPropagator::new().inject(headers));
        // Inside the request's span: the span is used, an explicit context replaces it, even an
        // empty one, and an outbox without a propagator ignores it.
        for (outbox, expected) in [
            (traced.tenant_id("acme"), &*format!("{ACTIVE} a=1")),
            (traced.trace(EXPLICIT, ""), EXPLICIT),
            (traced.trace("", ""), ""),
            (Outbox::new(), ""),
        ] {
            assert_stored(&pool, &outbox, TRACE, expected).with_context(request.clone()).await;
        }

        // Outside any span, no context is stored.
        assert_stored(&pool, &traced, TRACE, "").await;
    });
}

#[test]
fn request_ids_are_normalized() {
    const IDS: &str = "(SELECT concat(e::json ->> 'correlationId', ' ', e::json ->> 'causationId') \
                          FROM convert_from(envelope_bytes, 'UTF8') e)";
    with_outbox("request_ids", |pool| async move {
        let publish = "UPDATE countersign.outbox_route SET normalizes_request_ids = true";
        sqlx::query(publish).execute(&pool).await.expect("published");
        for case in golden("request-ids.json").as_array().expect("cases") {
            let [given, stored] =
                ["given", "stored"].map(|name| case[name].as_str().expect("text"));
            let outbox = Outbox::new().correlation_id(given).causation_id(given);
            assert_stored(&pool, &outbox, IDS, &format!("{stored} {stored}")).await;
        }
    });
}
