//! Orders: a row and its event are committed together, and an order expires unless it is paid in
//! time.

pub mod events;
pub mod totals;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use countersign::{Outbox, ScheduleWriter};
use events::{Line, OrderExpired, OrderPlaced};
use rust_decimal::Decimal;
use serde::Deserialize;
use sqlx::PgPool;
use time::OffsetDateTime;
use uuid::Uuid;

#[derive(Deserialize)]
struct Order {
    customer: String,
    coupon: Option<String>,
    lines: Vec<Line>,
}

const TIME_TO_PAY: time::Duration = time::Duration::minutes(30);

/// The service, on a database that has the outbox and the tables of `migrations/`.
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
        let order = sqlx::query("INSERT INTO orders VALUES ($1, $2, $3)")
            .bind(placed.id)
            .bind(&placed.customer)
            .bind(placed.total);
        order.execute(&mut *tx).await?;
        announce(&mut tx, &placed).await?;
        tx.commit().await?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(Json(placed.id))
    };
    commit.await.map_err(failed)
}

/// Appends a new order's event, and schedules its expiry.
///
/// # Errors
/// An event was rejected, and the transaction can no longer commit.
pub async fn announce(
    tx: &mut impl ScheduleWriter,
    placed: &OrderPlaced,
) -> Result<(), countersign::Error> {
    let outbox = Outbox::new();
    let id = placed.id;
    let due = placed.created_at + TIME_TO_PAY;
    outbox.append(tx, id, None, placed).await?;
    outbox.schedule_by_key(tx, &expiry_key(id), due, id, &OrderExpired { id }).await?;
    Ok(())
}

/// The cancellation decides a race with the expiry, so an order is never both paid and expired.
async fn pay(
    State(pool): State<PgPool>,
    Path(id): Path<Uuid>,
) -> Result<StatusCode, (StatusCode, String)> {
    let mut tx = pool.begin().await.map_err(failed)?;
    let cancelled = Outbox::new().cancel_by_key(&mut tx, &expiry_key(id)).await;
    if !cancelled.map_err(failed)? {
        return Err((StatusCode::CONFLICT, "the order is unknown, paid or expired".to_owned()));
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
