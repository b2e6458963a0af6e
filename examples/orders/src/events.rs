//! The service's events. `countersign contracts add src/events.rs TYPE` generates a type's
//! contract.

use countersign::Event;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use uuid::Uuid;

/// A customer has placed an order.
#[derive(Serialize, Deserialize, Event)]
#[event("shop.order.placed", to = "shop-events", aggregate = "order")]
pub struct OrderPlaced {
    /// The order's id.
    pub id: Uuid,
    /// The customer's name.
    pub customer: String,
    /// The sum of the lines.
    pub total: Decimal,
    /// The coupon code that the customer entered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coupon: Option<String>,
    /// The ordered articles.
    pub lines: Vec<Line>,
    /// When the order was placed.
    #[serde(with = "time::serde::rfc3339")]
    pub created_at: OffsetDateTime,
}

/// One article of an order.
#[derive(Serialize, Deserialize)]
pub struct Line {
    /// The article number.
    pub sku: String,
    /// The number of units.
    pub quantity: u32,
    /// The price of one unit.
    pub price: Decimal,
}

/// An order was not paid in time.
#[derive(Serialize, Deserialize, Event)]
#[event("shop.order.expired", to = "shop-events", aggregate = "order")]
pub struct OrderExpired {
    /// The order's id.
    pub id: Uuid,
}
