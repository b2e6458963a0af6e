//! Kafka clusters with special listeners, and the tools that administer them.

pub mod brokers;
pub mod gateway;
pub mod kafka_process;
pub mod rights;
mod severing;
pub mod topic;
