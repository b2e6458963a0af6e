//! A consumer that adds up each customer's orders.

use crate::events::OrderPlaced;
use countersign_consumer::{Consumer, Error, Received, Transaction};
use sqlx::PgPool;

/// The consumer, which `main` subscribes to the topic and the tests deliver to directly.
pub fn consumer(pool: &PgPool) -> Consumer {
    Consumer::with_pool("customer-totals", pool).handle(add_order)
}

/// The inbox skips a redelivered event, so no order is counted twice.
async fn add_order(tx: &mut Transaction, order: Received<OrderPlaced>) -> Result<(), Error> {
    let add = "INSERT INTO customer_totals AS t VALUES ($1, $2) ON CONFLICT (customer) DO UPDATE SET ordered = t.ordered + $2";
    sqlx::query(add)
        .bind(order.payload.customer)
        .bind(order.payload.total)
        .execute(&mut **tx)
        .await?;
    Ok(())
}
