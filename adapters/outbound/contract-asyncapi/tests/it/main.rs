//! Tests checking, code generation and loading of NATS contract bundles, mostly on edited copies of
//! the example bundle.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod codes;
mod diff;
mod examples;
mod folder;
mod generated;
mod init;
mod modes;
mod replies;
mod runtime;

use testkit::plant;
