//! The product as its users meet it: the binary, a folder, a real PostgreSQL and a real Kafka.
//! `cargo xtask test` starts both and sets the environment.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod commands;
mod debezium;
mod health;
mod help;
mod history;
mod inbox;
mod journal;
mod limits;
mod mistakes;
mod operator;
mod relay;
mod runtime;
mod status;
mod wire;

use testkit::line;
use testkit::service::{app, receiver, second_operator};
