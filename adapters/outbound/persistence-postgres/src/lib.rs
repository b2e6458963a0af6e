//! The outbox on PostgreSQL: its schema, the relay's side and the operators' side.
//!
//! Invariant: every transaction states its own isolation level and limits, so nothing rests on a
//! session's settings and a pooler may stand in between. Events get in through the database function
//! `countersign.append` alone, in their writer's own transaction.
#![forbid(unsafe_code)]

mod columns;
mod connection;
mod debezium;
mod development;
mod errors;
mod fitness;
mod history;
mod inbox;
mod jobs;
mod migrate;
mod nats;
mod operator;
mod relay;
mod sessions;
mod status;
mod store;

pub use application_core::jobs::ports::{Depth, TruncatePolicy, Waiting};
pub use application_core::relay::ports::Destination;
pub use connection::url::UrlError;
pub use fitness::Fitness;
pub use inbox::PostgresInbox;
#[doc(hidden)]
pub use migrate::SchemaPresence;
pub use migrate::{Layout1, Layout1Import, Platform, SCHEMA_VERSION, migration_script};
#[doc(hidden)]
#[doc(hidden)]
pub use relay::append_rules::AppendRules;
pub use relay::clusters::DestinationCluster;
pub use sessions::queue::PostgresSessions;
pub use store::PostgresStore;
