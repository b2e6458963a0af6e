//! Wires Kafka: the producer, the subscriptions and the jobs that read topics.

mod address;
pub(crate) mod cdc;
mod groups;
pub(crate) mod login;
pub(crate) mod partitions;
mod producer;
mod read_only;
pub(crate) mod sample;
mod subscriptions;
pub(crate) mod topics;

pub(crate) use groups::inspect_groups;
pub(crate) use producer::{KafkaBroker, configuration};
pub(crate) use read_only::ReadOnly;
pub(crate) use subscriptions::KafkaConsumers;
