//! A deterministic simulation of relays, writers, operators and faults, in virtual time on one
//! thread. One run is a *history*.
//!
//! Invariant: a seed always produces the same history.
//! Nothing here uses the real clock, threads or system randomness.

mod check;
mod executor;
mod history;
pub(crate) mod keyed;
pub(crate) mod liveness;
mod ports;
mod store_lock;

pub(crate) use history::{Bug, LEASE, Plan, play};
