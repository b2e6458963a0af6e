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
mod membership;
mod panics;
mod replaying;
mod scene;
mod security;
mod trouble;

#[path = "../../../../../adapters/outbound/messaging-kafka/tests/it/authority.rs"]
mod authority;
#[expect(dead_code, reason = "the producer's tests use more of it")]
#[path = "../../../../../adapters/outbound/messaging-kafka/tests/it/brokers.rs"]
mod brokers;
#[path = "../../../../../adapters/outbound/messaging-kafka/tests/it/kafka_process.rs"]
mod kafka_process;
#[expect(dead_code, reason = "the producer's tests use more of it")]
#[path = "../../../../../adapters/outbound/messaging-kafka/tests/it/log.rs"]
mod log;
#[path = "../../../../../adapters/outbound/messaging-kafka/tests/it/severing.rs"]
mod severing;
