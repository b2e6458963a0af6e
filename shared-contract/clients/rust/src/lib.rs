//! Appends events to the outbox, in the transaction that you already have.
//!
//! ```no_run
//! # async fn place(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use countersign::{Event, Outbox};
//! use serde::Serialize;
//!
//! #[derive(Serialize, Event)]
//! #[event("shop.order.placed", version = 2, to = "shop-events", aggregate = "order")]
//! struct OrderPlaced {
//!     customer: Option<String>,
//!     total: f64,
//! }
//!
//! let outbox = Outbox::new();
//! let mut tx = pool.begin().await?;
//! // … the statement that writes the order comes first …
//! let event = OrderPlaced { customer: None, total: 42.5 };
//! outbox.append(&mut tx, "order-1", 17, &event).await?;
//! tx.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! With the `sqlite` feature, `append` also accepts a transaction on a SQLite database that has an outbox.
//!
//! A rejected append aborts the transaction, even if the caller ignores the error. To continue after a rejection, put
//! the business write and its append in one savepoint, and roll that back.
#![forbid(unsafe_code)]

#[cfg(feature = "postgres")]
mod check;
mod contract;
mod error;
mod outbox;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod schedule;
#[cfg(feature = "sqlite")]
mod sqlite;

#[cfg(feature = "postgres")]
pub use check::CheckError;
pub use contract::{Contract, Event};
pub use countersign_derive::Event;
pub use error::Error;
pub use outbox::{Append, NewEvent, Outbox, Sequence, Writer};
#[cfg(feature = "postgres")]
pub use schedule::ScheduleWriter;
