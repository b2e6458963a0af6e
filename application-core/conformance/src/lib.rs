//! The specification of the store, broker and inbox ports. Each port has a simple in-memory fake
//! that serves as its reference, and a suite that both the fake and the real adapters must pass.
//!
//! `docs/guides/concepts.md` defines the terms that the modules share, such as lane and position.
//!
//! Invariant: this crate is not part of the product. Other crates use it only in tests.
#![forbid(unsafe_code)]

pub mod broker;
pub mod fixture;
pub mod inbox;
pub mod store;
pub mod suite;
pub mod time;
