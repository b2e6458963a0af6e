//! The service's tests. They need PostgreSQL, but no Kafka.

use countersign_consumer::testing::{Delivery, TestInbox};
use countersign_consumer::{Error, Received};
use countersign_testing::{RecordingWriter, appended, assert_matches_contract, prepare_database};
use orders::events::{Line, OrderExpired, OrderPlaced};
use rust_decimal::Decimal;
use sqlx::{AssertSqlSafe, PgPool, postgres::PgConnectOptions, raw_sql};
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use uuid::Uuid;

/// An order of two units at 19.95, which total 39.90.
const ORDER: &str = "POST /orders HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: 71\r\n\r\n\
                     {\"customer\":\"Ada\",\"lines\":[{\"sku\":\"A-1\",\"quantity\":2,\"price\":\"19.95\"}]}";
/// Makes the scheduled events due, and moves them into the outbox.
const HALF_AN_HOUR_LATER: &str = "UPDATE countersign.outbox_scheduled SET due_at = due_at - interval '30 min', attempt_at = due_at - interval '30 min';
     SELECT countersign.release_scheduled()";

/// A new database. With sqlx's macros, `#[sqlx::test]` replaces everything but `prepare_database`.
async fn database(name: &str) -> Result<PgPool, Error> {
    let server: PgConnectOptions = std::env::var("COUNTERSIGN_TEST_POSTGRES_URL")
        .map_err(|_| "set COUNTERSIGN_TEST_POSTGRES_URL, or run `cargo xtask test -p orders`")?
        .parse()?;
    let admin = PgPool::connect_with(server.clone()).await?;
    for action in ["DROP DATABASE IF EXISTS", "CREATE DATABASE"] {
        raw_sql(AssertSqlSafe(format!("{action} {name}"))).execute(&admin).await?;
    }

    let pool = PgPool::connect_with(server.database(name)).await?;
    raw_sql(include_str!("../migrations/1_orders.sql")).execute(&pool).await?;
    prepare_database(&pool, "messaging/contracts").await?;
    Ok(pool)
}

fn placed() -> OrderPlaced {
    let price = Decimal::new(1995, 2);
    OrderPlaced {
        id: Uuid::now_v7(),
        customer: "Ada".to_owned(),
        total: price,
        coupon: Some("SPRING".to_owned()),
        lines: vec![Line { sku: "A-1".to_owned(), quantity: 1, price }],
        created_at: UNIX_EPOCH.into(),
    }
}

#[test]
fn the_events_match_their_contracts() {
    assert_matches_contract(&placed());
    assert_matches_contract(&OrderExpired { id: Uuid::nil() });
}

#[tokio::test]
async fn the_expiry_is_due_after_half_an_hour() -> Result<(), Error> {
    let mut writer = RecordingWriter::default();
    orders::announce(&mut writer, &placed()).await?;
    let events: Vec<_> =
        writer.events().iter().map(|event| (event.contract, event.deliver_at)).collect();
    let due = UNIX_EPOCH + Duration::from_mins(30);
    assert_eq!(events, [("shop.order.placed", None), ("shop.order.expired", Some(due))]);
    Ok(())
}

#[tokio::test]
async fn a_redelivered_order_is_counted_once() -> Result<(), Error> {
    let pool = database("orders_test_totals").await?;
    let inbox = TestInbox::new(orders::totals::consumer(&pool))?;
    let (first, second) =
        (Received::builder(placed()).build()?, Received::builder(placed()).build()?);
    assert_eq!(inbox.deliver(&first).await?, Delivery::Applied);
    assert_eq!(inbox.deliver(&second).await?, Delivery::Applied);
    assert_eq!(inbox.deliver(&first).await?, Delivery::Duplicate);

    let ordered: Decimal =
        sqlx::query_scalar("SELECT ordered FROM customer_totals").fetch_one(&pool).await?;
    // Two orders of 19.95.
    assert_eq!(ordered, Decimal::new(3990, 2));

    Ok(())
}

#[tokio::test]
async fn an_order_has_its_event_and_expires_unless_paid() -> Result<(), Error> {
    let pool = database("orders_test_http").await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, orders::service(pool.clone())).into_future());

    let send = async |request: &str| {
        let (mut client, mut response) =
            (tokio::net::TcpStream::connect(address).await?, String::new());
        client.write_all(request.as_bytes()).await?;
        client.read_to_string(&mut response).await.map(|_| response)
    };

    // Returns the order's id. The response's body is that id in quotes.
    let place =
        async || send(ORDER).await.map(|response| response.split('"').skip(1).collect::<String>());
    let pay = async |id: &str| send(&format!("POST /orders/{id}/payment HTTP/1.0\r\n\r\n")).await;

    let paid = place().await?;
    let total: Decimal = sqlx::query_scalar("SELECT total FROM orders").fetch_one(&pool).await?;
    assert_eq!(total, Decimal::new(3990, 2));
    assert_eq!(appended::<OrderPlaced>(&pool).await?[0].total, total);

    // One order is paid in time. The other's payment comes after its expiry, and is a conflict.
    let unpaid = place().await?;
    assert!(pay(&paid).await?.contains(" 204 "));
    raw_sql(HALF_AN_HOUR_LATER).execute(&pool).await?;
    assert!(pay(&unpaid).await?.contains(" 409 "));

    let expired = appended::<OrderExpired>(&pool).await?;
    assert_eq!(Vec::from_iter(expired.iter().map(|order| order.id.to_string())), [unpaid]);
    Ok(())
}
