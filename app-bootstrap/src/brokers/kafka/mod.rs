//! Wires Kafka: the producer, the subscriptions and the jobs that read topics.

pub(crate) mod cdc;
pub(crate) mod login;
pub(crate) mod subscriptions;
pub(crate) mod topics;
pub(crate) mod verification;
