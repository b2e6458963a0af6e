//! End-to-end tests of the binary, with a project folder, a real PostgreSQL and a real Kafka.
//! `cargo xtask test` starts both and sets the environment.
//!
//! `docs/guides/concepts.md` defines the terms that the modules share, such as lane and position.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod catalog;
mod commands;
mod debezium;
mod environment;
mod health;
mod help;
mod history;
mod inbox;
mod journal;
mod limits;
mod mistakes;
mod operator;
mod pem;
mod relay;
mod roles;
mod runtime;
mod status;
mod wire;

use testkit::service::{app, receiver, second_operator};
use testkit::tcp_proxy;

// The exit codes in `docs/reference/exit-codes.md`.
const EXIT_UNHEALTHY: i32 = 7;
const EXIT_NO_PROCESS: i32 = 8;
const EXIT_REJECTED: i32 = 10;
const EXIT_PARTIAL: i32 = 12;
