//! The interfaces to replication slots and Kafka Connect.

pub mod cdc;
pub mod connect;
