//! Users can test a handler without Kafka: the builder makes an event, and `TestInbox` validates,
//! deduplicates and applies it.

use crate::fixture::{ConsumerFixture, OrderPlaced};
use crate::log;
use countersign_consumer::testing::{Delivery, TestInbox};
use countersign_consumer::{Consumer, Received};
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};

#[test]
fn the_builder_sets_the_metadata_and_names_what_is_invalid() {
    let builder = || Received::builder_for("shop.order.placed", 2, json!({"total": 1}));
    let built = builder()
        .event_id("e-1")
        .aggregate("order", "o\"1")
        .tenant_id("acme")
        .occurred_at(UNIX_EPOCH + Duration::from_millis(1_500))
        .header("X-Region", "eu");
    let event = built.build().unwrap().event;
    assert_eq!((event.correlation_id.as_str(), event.tenant_scope()), ("e-1", "acme"));
    assert_eq!((event.occurred_at.epoch_millis(), event.payload()), (1_500, r#"{"total":1}"#));
    assert_eq!(event.header("X-Region"), Some(&b"eu"[..]));

    let error = builder().event_id("").build().unwrap_err();
    assert!(error.to_string().contains("eventId"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_through_the_inbox_and_calls_the_handler_in_a_span() {
    log::capture();
    let fixture = ConsumerFixture::new().await;
    let consumer = Consumer::with_pool("revenue", &fixture.pool).handle(
        async |tx, received: Received<OrderPlaced>| {
            tracing::info!("inside the handler");
            let id = received.event.event_id.as_str();
            sqlx::query("INSERT INTO effect (event_id) VALUES ($1)")
                .bind(id)
                .execute(&mut **tx)
                .await?;
            if id == "failing" { Err("declined".into()) } else { Ok(()) }
        },
    );
    // The handler's contract is version 2 of `shop.order.placed`, whose `total` is a number.
    let inbox = TestInbox::new(consumer).unwrap();

    // `None` expects an error: a reused id with another payload, an invalid payload, and a failing
    // handler.
    for (id, contract, total, expected) in [
        ("e-1", "shop.order.placed", json!(1), Some(Delivery::Applied)),
        ("e-1", "shop.order.placed", json!(1), Some(Delivery::Duplicate)),
        ("e-1", "shop.order.placed", json!(2), None),
        ("invalid", "shop.order.placed", json!("1"), None),
        ("failing", "shop.order.placed", json!(1), None),
        ("other", "shop.order.lost", json!(1), Some(Delivery::Skipped)),
    ] {
        let event = Received::builder_for(contract, 2, json!({ "total": total })).event_id(id);
        let result = inbox.deliver(&event.build().unwrap()).await;
        assert_eq!(result.as_ref().ok(), expected.as_ref(), "{id} {total}: {result:?}");
    }

    // Only the first delivery has left a row.
    let effects: Vec<String> =
        sqlx::query_scalar("SELECT event_id FROM effect").fetch_all(&fixture.pool).await.unwrap();
    assert_eq!(effects, ["e-1"]);

    // The handler's log line is inside a span that names the event.
    let span =
        r#"handle_event{consumer="revenue" contract="shop.order.placed" version=2 event_id="e-1""#;
    assert!(
        log::captured()
            .lines()
            .any(|line| line.contains(span) && line.contains("inside the handler"))
    );
}
