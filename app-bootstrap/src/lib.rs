//! Composition root of countersign: one profile becomes one running relay.
//!
//! Invariant: only this crate knows adapters; no policy lives here, only wiring, loops and words.
#![forbid(unsafe_code)]

mod ambient;
mod card_files;
pub mod cards;
mod cdc;
pub mod cli;
mod compose;
pub mod config;
#[cfg(feature = "demo")]
mod demo;
mod deprecated;
mod descriptor;
mod dev;
mod development_mark;
mod evidence;
mod operations;
mod operator_endpoint;
mod preflight;
mod publish;
mod renewal;
mod runtime;
mod serve;
mod signals;
mod status_endpoints;
mod subscriptions;
mod topics;
mod verification;

pub use deprecated::health;

use application_core::error_chain as chain;
