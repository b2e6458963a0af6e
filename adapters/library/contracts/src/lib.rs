//! Event contracts: their files, the append-only lock, the envelope decoder, and the relay's view
//! of them.
//!
//! `docs/guides/concepts.md` defines the terms that the modules share.
//!
//! Invariant: a payload is defined by its schema, and a published version never changes.
//! Checks report all problems at once.
#![forbid(unsafe_code)]

mod add;
mod apicurio;
mod capture;
pub mod command;
mod compatibility;
mod contract;
mod envelope;
mod external;
mod folder;
mod foreign;
mod forwarding;
mod lock;
mod published;
mod reading;
mod retention;
mod review;
mod subscription;
mod versions;

pub use capture::capture;
pub use capture::names_contract;
pub use contract::{Contract, Sensitivity};
pub use envelope::{Event, decode};
pub use folder::registry_schema;
pub use folder::{formats, load};
pub use foreign::Mapping;
pub use lock::locked;
pub use published::{Published, Source};
pub use reading::Preparation;
pub use retention::retention_periods;
pub use retention::{aggregate_locks, required_sequences};
pub use shared_contract::findings::Findings;
pub use shared_contract::schema::identity as schema_identity;
pub use subscription::{Check, Subscription};
