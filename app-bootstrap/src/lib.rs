//! Composition root of countersign: one profile becomes one running relay.
//!
//! Invariant: only this crate knows adapters; no policy lives here, only wiring, loops and words.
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
