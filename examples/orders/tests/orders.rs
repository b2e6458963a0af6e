//! An order is committed with its event, on a database of the test's own.
use outbound_persistence_postgres::PostgresStore;
use sqlx::{PgPool, postgres::PgConnectOptions, raw_sql};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const TABLES: &str = concat!(
    "CREATE TABLE orders (id uuid PRIMARY KEY, customer text, total numeric, paid_at timestamptz);
     SELECT countersign.publish_destination('shop-events', 'shop.events', 3, 1000000);
     SELECT countersign.publish_contract('shop.order.placed', 1, 'shop-events', 'order', true, '7d', 'internal', $$",
    include_str!("../messaging/contracts/shop.order.placed.v1.schema.json"), "$$);
     SELECT countersign.publish_contract('shop.order.expired', 1, 'shop-events', 'order', true, '7d', 'internal', $$",
    include_str!("../messaging/contracts/shop.order.expired.v1.schema.json"), "$$)"
);
const ORDER: &str = "POST /orders HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: 71\r\n\r\n\
                     {\"customer\":\"Ada\",\"lines\":[{\"sku\":\"A-1\",\"quantity\":2,\"price\":\"19.95\"}]}";
const BOTH: &str =
    "SELECT total || convert_from(envelope_bytes, 'UTF8') FROM orders, countersign.outbox_event";
const HALF_AN_HOUR_LATER: &str = "UPDATE countersign.outbox_scheduled SET due_at = due_at - interval '30 min', attempt_at = due_at - interval '30 min';
     SELECT countersign.release_scheduled()";
const EXPIRED: &str = "SELECT convert_from(envelope_bytes, 'UTF8')::json #>> '{payload,id}' FROM countersign.outbox_event WHERE contract_id = 'shop.order.expired'";

#[tokio::test]
async fn an_order_has_its_event_and_expires_unless_paid() -> Result<(), Box<dyn std::error::Error>>
{
    let server: PgConnectOptions = std::env::var("COUNTERSIGN_TEST_POSTGRES_URL")?.parse()?;
    let admin = PgPool::connect_with(server.clone()).await?;
    raw_sql("DROP DATABASE IF EXISTS orders_example")
        .execute(&admin)
        .await?;
    raw_sql("CREATE DATABASE orders_example")
        .execute(&admin)
        .await?;
    let pool = PgPool::connect_with(server.clone().database("orders_example")).await?;
    PostgresStore::new(server.database("orders_example"), 1)
        .migrate()
        .await?;
    raw_sql(TABLES).execute(&pool).await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, orders::service(pool.clone())).into_future());
    let send = async |request: &str| {
        let (mut client, mut response) = (
            tokio::net::TcpStream::connect(address).await?,
            String::new(),
        );
        client.write_all(request.as_bytes()).await?;
        client.read_to_string(&mut response).await.map(|_| response)
    };
    let place = async || {
        send(ORDER)
            .await
            .map(|response| response.split('"').skip(1).collect::<String>())
    };
    let pay = async |id: &str| send(&format!("POST /orders/{id}/payment HTTP/1.0\r\n\r\n")).await;
    let paid = place().await?;
    let both: String = sqlx::query_scalar(BOTH).fetch_one(&pool).await?;
    assert!(both.starts_with("39.90{") && both.contains(r#""total":"39.90""#));

    let unpaid = place().await?;
    assert!(pay(&paid).await?.contains(" 204 "));
    raw_sql(HALF_AN_HOUR_LATER).execute(&pool).await?;
    assert!(pay(&unpaid).await?.contains(" 409 "));
    let expired: Vec<String> = sqlx::query_scalar(EXPIRED).fetch_all(&pool).await?;
    assert_eq!(expired, [unpaid]);
    Ok(())
}
