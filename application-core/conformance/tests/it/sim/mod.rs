//! One seeded history: relays, writers, operators and bad weather in virtual time, on one thread.
//!
//! Invariant: the same seed makes the same history, step by step. Nothing here asks the machine for its
//! time, its threads or chance.

mod check;
mod executor;
mod history;
pub(crate) mod keyed;
pub(crate) mod liveness;
mod ports;

pub(crate) use history::{Bug, Plan, play};
