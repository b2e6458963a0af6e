//! Composition root of countersign: one profile becomes one running relay.
//!
//! `docs/guides/concepts.md`, `docs/components/` and `application-core` define the shared terms.
//!
//! Invariant: this crate chooses the adapters. It holds no policy, only wiring, loops and messages.
#![forbid(unsafe_code)]

mod brokers;
pub mod commands;
pub mod config;
mod release;
mod runtime;

use application_core::error_chain as chain;
