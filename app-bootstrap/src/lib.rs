//! Composition root of countersign: one profile becomes one running relay.
//!
//! Invariant: this crate chooses the adapters. It holds no policy, only wiring, loops and messages.
#![forbid(unsafe_code)]

mod brokers;
#[doc(hidden)]
pub mod commands;
pub mod config;
mod deprecated;
mod release;
mod runtime;

pub use deprecated::{cards, cli, health};

use application_core::error_chain as chain;
