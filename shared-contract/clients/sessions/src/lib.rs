//! Hosts idempotent commands in your service.
//! A command's business write, outbox event and outcome commit together.
//!
//! ```no_run
//! # async fn run(pool: sqlx::PgPool, issuer: countersign_sessions::Issuer) -> Result<(), countersign_sessions::Error> {
//! use countersign::{Event, Outbox};
//! use countersign_sessions::{Actor, Authenticator, Command, Service};
//! use serde::{Deserialize, Serialize};
//! use serde_json::json;
//!
//! #[derive(Deserialize)]
//! struct Place {
//!     cents: i64,
//! }
//!
//! #[derive(Serialize, Event)]
//! #[event("shop.order.placed", version = 1, to = "shop-events", aggregate = "order")]
//! struct OrderPlaced {
//!     cents: i64,
//! }
//!
//! let orders = Actor::new("orders", "https://example.org/orders", "1").handle(
//!     "place",
//!     async |tx, command: Command<Place>| {
//!         let (order, cents) = (command.session_id(), command.input.cents);
//!         let insert = sqlx::query("INSERT INTO orders (id, customer, cents) VALUES ($1, $2, $3)");
//!         let customer = command.principal().name.as_str();
//!         insert.bind(order).bind(customer).bind(cents).execute(&mut **tx).await?;
//!         Outbox::new().append(tx, order, 1, &OrderPlaced { cents }).await?;
//!         command.set_state(json!({ "status": "placed" }))?;
//!         Ok(json!({ "order": order }))
//!     },
//! );
//! let sessions = Service::with_pool(&pool).actor(orders).build()?;
//! let _server = sessions.listen(([127, 0, 0, 1], 8086).into(), Authenticator::trusting(issuer)).await?;
//! sessions.run(std::future::pending()).await;
//! # Ok(())
//! # }
//! ```
//!
//! Clients speak the DASP draft over HTTP or WebSocket, and create a session by opening it under an
//! id of their choice. [`client`] is such a client.
//! The database user needs the role `countersign_session`, and `countersign_business` if a handler
//! appends events.
//!
//! A handler's transaction commits at most once per command, together with its `completed` outcome.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod actor;
mod calls;
pub mod client;
mod command;
pub mod declared;
mod error;
mod service;
mod slots;
mod step;
pub mod types;
mod worker;

pub use actor::{Access, Actor};
pub use application_core::SendHandler;
pub use application_core::inbox::ports::Later;
pub use application_core::operator::{Principal, Reach, Role};
pub use application_core::store::StoreError;
pub use command::Command;
pub use domain_core::identity::{OperatorId, TenantId, TenantScope};
pub use domain_core::permission::Permission;
pub use error::{Cancelled, ConfigurationError, Error, Failure, InvalidOutput};
pub use inbound_operator_http::{
    Authenticator, Issuer, KeySource, OperatorServer as Server, SESSIONS as PATH,
};
pub use service::{Builder, Service};
pub use sessions_core::Host;
pub use step::Effect;

/// A handler's transaction. The service commits it with the outcome.
pub type Transaction = sqlx::Transaction<'static, sqlx::Postgres>;
