//! Orders: a row and its event are committed together, and an order expires unless it is paid in time.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use countersign::{Event, Outbox};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use time::OffsetDateTime;
use uuid::Uuid;

#[derive(Deserialize)]
struct Order {
    customer: String,
    coupon: Option<String>,
    lines: Vec<Line>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    sku: String,
    quantity: u32,
    price: Decimal,
}

#[derive(Serialize, Event)]
#[event(
    "shop.order.placed",
    version = 1,
    to = "shop-events",
    aggregate = "order"
)]
struct OrderPlaced {
    id: Uuid,
    customer: String,
    total: Decimal,
    #[serde(skip_serializing_if = "Option::is_none")]
    coupon: Option<String>,
    lines: Vec<Line>,
    #[serde(with = "time::serde::rfc3339")]
    created_at: OffsetDateTime,
}

#[derive(Serialize, Event)]
#[event(
    "shop.order.expired",
    version = 1,
    to = "shop-events",
    aggregate = "order"
)]
struct OrderExpired {
    id: Uuid,
}

const TIME_TO_PAY: time::Duration = time::Duration::minutes(30);

/// The service, on a database that has the outbox and a table `orders (id, customer, total, paid_at)`.
pub fn service(pool: PgPool) -> Router {
    Router::new()
        .route("/orders", post(place))
        .route("/orders/{id}/payment", post(pay))
        .with_state(pool)
}

async fn place(
    State(pool): State<PgPool>,
    Json(order): Json<Order>,
) -> Result<Json<Uuid>, (StatusCode, String)> {
    let price = |line: &Line| line.price * Decimal::from(line.quantity);
    let placed = OrderPlaced {
        id: Uuid::now_v7(),
        total: order.lines.iter().map(price).sum(),
        customer: order.customer,
        coupon: order.coupon,
        lines: order.lines,
        created_at: OffsetDateTime::now_utc(),
    };
    let commit = async {
        let mut tx = pool.begin().await?;
        let order = sqlx::query("INSERT INTO orders VALUES ($1, $2, $3)").bind(placed.id);
        let order = order.bind(&placed.customer).bind(placed.total);
        order.execute(&mut *tx).await?;
        Outbox::new().append(&mut tx, placed.id, 1, &placed).await?;
        let (id, due) = (placed.id, placed.created_at + TIME_TO_PAY);
        Outbox::new()
            .schedule_by_key(&mut tx, &expiry_key(id), due, id, &OrderExpired { id })
            .await?;
        tx.commit().await?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(Json(placed.id))
    };
    commit.await.map_err(failed)
}

/// The cancellation decides a race with the expiry, so an order is never both paid and expired.
async fn pay(
    State(pool): State<PgPool>,
    Path(id): Path<Uuid>,
) -> Result<StatusCode, (StatusCode, String)> {
    let mut tx = pool.begin().await.map_err(failed)?;
    let cancelled = Outbox::new().cancel_by_key(&mut tx, &expiry_key(id)).await;
    if !cancelled.map_err(failed)? {
        return Err((
            StatusCode::CONFLICT,
            "the order is unknown, paid or expired".to_owned(),
        ));
    }
    let paid = sqlx::query("UPDATE orders SET paid_at = now() WHERE id = $1").bind(id);
    paid.execute(&mut *tx).await.map_err(failed)?;
    tx.commit().await.map_err(failed)?;
    Ok(StatusCode::NO_CONTENT)
}

fn expiry_key(order: Uuid) -> String {
    format!("expire-{order}")
}

fn failed(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}
