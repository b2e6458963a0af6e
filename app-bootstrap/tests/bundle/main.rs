//! Tests `countersign bundle` and `countersign operation` on files and on real NATS servers.
//!
//! Invariant: servers are fetched once, by pinned hash, and started by the tests; without them the
//! tests fail.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod authoring;
mod commands;
mod credentials;
mod faults;
mod hostile;
mod issuer;
mod native;
mod operations;
mod provision;
mod starter;

use plant::Plant;
use std::process::Command;
use testkit::{nats as server, plant};

// See `docs/reference/exit-codes.md`.
const EXIT_PROBLEM_FOUND: i32 = 7;
const EXIT_REJECTED: i32 = 10;
const EXIT_INDETERMINATE: i32 = 11;

/// A command's exit code and output.
struct CommandOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

/// Runs `countersign bundle` in the folder above the bundle, which is called `plant` there.
fn bundle(plant: &Plant, arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
    command.arg("bundle").args(arguments);
    capture(command.current_dir(plant.folder().parent().unwrap()))
}

fn capture(command: &mut Command) -> CommandOutput {
    let output = command.output().unwrap();
    CommandOutput {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}
