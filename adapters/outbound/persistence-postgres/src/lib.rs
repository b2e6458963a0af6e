//! The outbox on PostgreSQL: its schema, the relay's side and the operators' side.
//!
//! `docs/guides/concepts.md` and the modules of `application-core` define the shared terms.
//!
//! Invariant: every transaction sets its own isolation level and timeouts, so the store does not
//! depend on session settings and works through a pooler. Applications add events through the SQL
//! function `countersign.append`, in their own transactions.
#![forbid(unsafe_code)]

mod catalog;
mod columns;
mod connection;
mod copies;
mod debezium;
mod development;
mod errors;
mod exposure;
mod fitness;
pub mod guard;
mod heartbeat;
mod history;
mod inbox;
mod jobs;
mod literal;
mod migrate;
mod nats;
mod operator;
mod privileges;
mod relay;
mod sessions;
mod status;
mod store;
mod tables;

pub use application_core::jobs::ports::{Depth, TruncatePolicy, Waiting};
pub use application_core::relay::ports::Destination;
pub use connection::has_postgresql_scheme;
pub use connection::url::TlsPolicy;
pub use connection::url_error::UrlError;
pub use exposure::Exposure;
pub use fitness::Fitness;
pub use inbox::PostgresInbox;
pub use migrate::{
    Layout1, Layout1Import, MigrationProgress, Platform, SCHEMA_VERSION, migration_script,
};
pub use migrate::{SchemaInspection, SchemaPresence, receipts_script};
pub use relay::append_rules::AppendRules;
pub use relay::clusters::DestinationCluster;
pub use sessions::queue::PostgresSessions;
pub use store::PostgresStore;
pub use tables::TableChange;
