//! The outbox's values and rules: identifiers, hashes, envelopes, lanes and delivery states.
//! `docs/guides/concepts.md` defines these terms, and `inbox::schedule` those of its submodules.
//!
//! Invariant: no async, no I/O, no serialization library, no telemetry. Everything here is a value
//! or a pure function of values; time and randomness come in as arguments.
#![forbid(unsafe_code)]

pub mod audit;
pub mod authority;
pub mod bulk;
pub mod capacity;
pub mod cdc;
pub mod command;
pub mod consumption;
pub mod cutover;
pub mod delivery;
pub mod diagnosis;
pub mod duration;
pub mod envelope;
pub mod erasure;
pub mod failure;
pub mod hashing;
pub mod identity;
pub mod inbox;
pub mod instant;
pub mod lane;
pub mod permission;
pub mod severity;
pub mod tail;
pub mod topic;
pub mod trace;
pub mod verification;
