//! The consumer against real Kafka and PostgreSQL servers.
//!
//! A missing server fails a test instead of skipping it. Each test has its own database, topic and
//! groups, and asserts on their committed state.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]
#![expect(clippy::disallowed_methods, reason = "polling needs a sleep")]

mod applying;
mod by_key;
mod dead_letters;
mod errors;
mod fixture;
mod hangs;
mod hints;
mod membership;
mod misbehaviour;
mod moves;
mod panics;
mod payloads;
mod poison;
mod pools;
mod replaying;
mod restores;
mod security;
mod shutdown;
mod testing;

use testkit::kafka::{brokers, kafka_process};
use testkit::log;
