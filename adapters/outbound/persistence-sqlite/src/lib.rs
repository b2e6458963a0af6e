//! The outbox store for SQLite, in the same file as the application's tables. It serves operators
//! and the relay. `docs/guides/concepts.md` defines the terms that the modules share.
//!
//! Invariant: every write is one `BEGIN IMMEDIATE` transaction, and all pending events are in one
//! queue. Events are appended only by the `countersign` client, in the application's transaction.
#![forbid(unsafe_code)]

mod columns;
mod commands;
mod errors;
mod inbox;
mod interactions;
mod layout1;
mod operator;
mod publish;
mod relay;
mod store;

pub use inbox::SqliteInbox;
pub use interactions::SqliteInteractions;
pub use store::SqliteStore;
