//! The compatibility suite: data, programs and interfaces of every release against the current
//! code.
//!
//! Invariant: expectations come from a release, recorded in `fixtures/` or read from its commit.
//! They are never regenerated to make a test pass. See `docs/reference/compatibility.md`.
#![cfg(feature = "demo")]
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod api;
mod clients;
mod commands;
mod environment;
mod files;
mod interface;
mod jwt;
mod layout1;
mod libraries;
mod postgres;
mod programs;
mod record;
mod release;
mod release_tier;
mod rust;
mod service;
mod sqlite;
mod stored;

use testkit::service::app;
