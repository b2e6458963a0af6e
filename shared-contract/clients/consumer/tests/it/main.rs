//! The consumer on a real Kafka and a real PostgreSQL.
//!
//! Invariant: a service that is not there fails the case, never skips it. Every case has a database, a topic and
//! groups of its own, and judges by what is committed in them.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]
#![expect(
    clippy::disallowed_methods,
    reason = "there is a pause between two looks at a condition"
)]

mod applying;
mod by_key;
mod dead_letters;
mod errors;
mod membership;
mod misbehaviour;
mod moves;
mod panics;
mod pools;
mod replaying;
mod restores;
mod scene;
mod security;
mod shutdown;
mod testing;
mod trouble;

use testkit::kafka::{brokers, kafka_process};
use testkit::log;
