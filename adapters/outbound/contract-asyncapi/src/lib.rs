//! Contracts for NATS applications: AsyncAPI 3.1.0 documents with the `x-nats-contract` extension
//! (the *profile*). They form a [`Bundle`], a directory with one contract for each application, the
//! files that they share, and a lock file of their digests. Its *model* is the contracts with their
//! references resolved, and a *finding* is a problem that a check reports.
//! `application-core/nats/src/lib.rs` defines interaction, pipeline, peer and branch, and
//! `docs/components/nats-operations.md` the executor.
//!
//! Invariant: this crate opens no connection and no file outside that directory. A property that it
//! reports as proved holds for every value that the contracts allow.
#![forbid(unsafe_code)]

mod application;
mod bundle;
pub mod code;
#[cfg(feature = "command")]
pub mod command;
mod diff;
mod documents;
mod edit;
mod files;
mod finding;
mod fit;
mod generate;
mod imports;
mod init;
mod lock;
mod model;
mod profile;
mod proof;
mod protocols;
mod resources;
mod rules;
pub mod runtime;
mod sarif;
mod schema;
mod size;
mod strict;
mod validate;
mod views;

pub use bundle::{Bundle, Locked, Options, Refused};
pub use diff::Change;
pub use finding::Finding;
pub use generate::{Generated, Language};
pub use imports::update_imports;
pub use init::init;
pub use proof::Proof;
pub use resources::{Resource, ResourcesError};
pub use sarif::sarif;
pub use views::Pair;
