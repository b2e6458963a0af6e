//! Kafka clusters with special listeners, and the tools that administer them.

pub mod acls;
pub mod brokers;
pub mod gateway;
pub mod kafka_process;
mod severing;
pub mod topic;
