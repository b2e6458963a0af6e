//! The compatibility suite: the stored data of every release, and the documented programs and
//! interface of the last one, against the current code.
//!
//! Invariant: expectations come from a release, recorded in `fixtures/` or read from its commit.
//! They are never regenerated to make a test pass. See `docs/reference/compatibility.md`.
#![cfg(feature = "demo")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod clients;
mod commands;
mod files;
mod interface;
mod jwt;
mod layout1;
mod libraries;
mod nameable;
mod postgres;
mod programs;
mod record;
mod release;
mod release_tier;
mod service;
mod sqlite;
mod stored;

use testkit::service::app;
