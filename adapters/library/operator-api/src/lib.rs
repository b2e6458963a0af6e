//! Request and response types of the operator API, shared by its server and the CLI.
//!
//! The doc comments of these types are the descriptions in the OpenAPI document.
//! `docs/guides/concepts.md` and the modules of `application-core` define the shared terms.
#![forbid(unsafe_code)]

pub mod action_names;
pub mod approvals;
pub mod attempts;
pub mod audit;
pub mod bulk;
pub mod bulk_records;
pub mod causes;
mod client;
pub mod dead_letters;
pub mod erasure;
pub mod event_actions;
pub mod export;
pub mod findings;
pub mod history;
pub mod inbox;
pub mod listed;
pub mod payload;
pub mod reconciliation;
pub mod records;
pub mod replay;
pub mod republish;
pub mod scheduled;
mod schema;
pub mod status;
pub mod subscriptions;
pub mod target;
pub mod tenant;
pub mod throughput;
pub mod timestamp;
pub mod verification;
pub mod view;
pub mod wire;

pub use client::{CallError, Client, Request};

/// The prefix of every path.
pub const BASE: &str = "/internal/operations/messaging";
