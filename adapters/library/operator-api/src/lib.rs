//! Request and response types of the operator API, shared by its server and the CLI.
//!
//! The doc comments of these types are the descriptions in the OpenAPI document.
#![forbid(unsafe_code)]

pub mod approvals;
pub mod attempts;
pub mod audit;
pub mod bulk;
pub mod bulk_records;
pub mod causes;
mod client;
pub mod erasure;
pub mod event_actions;
#[doc(hidden)]
pub mod export;
mod extended;
pub mod findings;
pub mod history;
pub mod inbox;
#[doc(hidden)]
pub mod listed;
pub mod payload;
#[doc(hidden)]
pub mod reconciliation;
#[doc(hidden)]
pub mod records;
pub mod replay;
pub mod republish;
#[doc(hidden)]
pub mod scheduled;
mod schema;
pub mod shell;
#[doc(hidden)]
pub mod status;
pub mod subscriptions;
pub mod throughput;
pub mod timestamp;
pub mod verification;
pub mod view;
pub mod wire;

pub use client::{CallError, Client, Request};

/// The prefix of every path.
pub const BASE: &str = "/internal/operations/messaging";
