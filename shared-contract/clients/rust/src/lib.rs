//! Appends events to the outbox, in the transaction that you already have.
//!
//! ```no_run
//! # async fn place(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use countersign::{Event, Outbox};
//! use rust_decimal::Decimal;
//! use serde::Serialize;
//!
//! #[derive(Serialize, Event)]
//! #[event("shop.order.paid", version = 1, to = "shop-events", aggregate = "order")]
//! struct OrderPaid {
//!     total: Decimal,
//! }
//!
//! let outbox = Outbox::new();
//! let mut tx = pool.begin().await?;
//! // … the statement that updates the order comes first …
//! let event = OrderPaid { total: Decimal::new(4250, 2) };
//! outbox.append(&mut tx, "order-1", 17, &event).await?;
//! tx.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `countersign contracts add src/main.rs OrderPaid` generates the type's contract, and
//! `countersign contracts publish` registers it in the database.
//!
//! | Task | Use |
//! |---|---|
//! | Set metadata, append a batch or schedule an event | [`Outbox`] |
//! | Append with a driver other than sqlx 0.9 | [`Statement`] |
//! | Append from code that knows no driver | The crate `countersign-append`, and [`Outbox::appender`] |
//! | Test code that appends | The crate `countersign-testing` |
//! | Apply events from Kafka | The crate `countersign-consumer` |
//! | Run the relay inside your service | The crate `countersign-relay` |
//!
//! With the `sqlite` feature, `append` also accepts a transaction on a SQLite database that has an
//! outbox.
//!
//! A rejected append aborts the transaction, even if the caller ignores the error. To continue
//! after a rejection, put the business write and its append in one savepoint, and roll that back.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod appender;
#[cfg(feature = "postgres")]
mod check;
mod error;
mod hint;
mod outbox;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod schedule;
#[cfg(feature = "sqlite")]
mod sqlite;
mod statement;

pub use appender::WriterAppender;
#[cfg(feature = "postgres")]
pub use check::CheckError;
pub use countersign_append::contract::{Contract, Event};
pub use countersign_append::{AppendError, Appender};
pub use countersign_derive::Event;
pub use error::Error;
pub use outbox::{Append, NewEvent, Outbox, Sequence, Writer};
#[cfg(feature = "postgres")]
pub use schedule::ScheduleWriter;
pub use shared_contract::findings::Findings;
pub use statement::Statement;
