//! Tests the rules against bundles on disk.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod codes;
mod examples;
mod generated;
mod modes;
mod runtime;

use testkit::plant;
