//! Adopting the outbox table of an application's own poller.
//! The tests that need Kafka Connect are in `tests/debezium`.

mod poller;
